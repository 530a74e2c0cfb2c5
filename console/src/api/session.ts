import type { Client, Schemas } from "quorate";
import { createContext, useContext } from "react";

/** The signed-in user, and a client that acts for them. */
export interface Session {
  client: Client;
  access: Schemas["Access"];
  /** Absent unless the user has signed in with a token. */
  signOut?: () => void;
}

export const SessionContext = createContext<Session | undefined>(undefined);

export function useSession(): Session {
  const session = useContext(SessionContext);
  if (!session) throw new Error("no session");
  return session;
}

export const useClient = () => useSession().client;

/** The built-in roles that can use the console. Each includes those before it. */
const ROLES = ["reader", "proposer", "definer", "operator"] as const;

/**
 * Whether the user has `role` for `machine`, or without one for the whole cluster. This only
 * decides which controls are shown; the server checks each request.
 */
export function useRole(role: (typeof ROLES)[number], machine = ""): boolean {
  return useSession().access.roles.some((grant) => {
    const [name, scope = "*"] = grant.split(":");
    const rank = (ROLES as readonly unknown[]).indexOf(name);
    const covers = scope.endsWith("*") ? machine.startsWith(scope.slice(0, -1)) : machine === scope;
    return rank >= ROLES.indexOf(role) && covers;
  });
}
