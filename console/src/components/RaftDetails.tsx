// The one switch that shows terms, log positions and elections. The browser remembers it.

import { createContext, type ReactNode, useContext, useState } from "react";

const STORAGE_KEY = "quorate-raft-details";

const Context = createContext({ isOn: false, setOn: (_: boolean) => {} });

export function RaftDetailsProvider({ children }: { children: ReactNode }) {
  const [isOn, setState] = useState(() => localStorage.getItem(STORAGE_KEY) === "on");
  function setOn(next: boolean) {
    setState(next);
    localStorage.setItem(STORAGE_KEY, next ? "on" : "off");
  }
  return <Context value={{ isOn, setOn }}>{children}</Context>;
}

/** Whether the user has asked for the details of Raft. */
export const useRaftDetails = () => useContext(Context).isOn;

export function RaftDetailsSwitch() {
  const { isOn, setOn } = useContext(Context);
  return (
    <label className="inline switch" title="Show terms, log positions and elections">
      <input
        type="checkbox"
        role="switch"
        checked={isOn}
        aria-checked={isOn}
        onChange={() => setOn(!isOn)}
      />
      Raft details
    </label>
  );
}
