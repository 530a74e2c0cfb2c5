import { Navigate } from "react-router";
import { useMachines } from "../api/queries";
import { Loaded } from "../components/Notice";
import { routes } from "../routes";

/** Opens the map of the machine that has the most instances. */
export function Home() {
  return (
    <Loaded query={useMachines()}>
      {(machines) => {
        const [largest] = machines.toSorted((one, other) => other.instances - one.instances);
        const to = largest?.instances ? routes.machine(largest.machine) : routes.machines;
        return <Navigate replace to={to} />;
      }}
    </Loaded>
  );
}
