import { useQuery } from "@tanstack/react-query";
import type { Schemas } from "quorate";
import { formatCount } from "../format";
import { REFRESH_MS } from "./queries";
import { useClient } from "./session";

export type Incident = Schemas["Incident"];
export type Cause = Schemas["IncidentCause"];

/** Reads the counts of all machines that have incidents or waiting work. */
export function useIncidentSummary() {
  const client = useClient();
  return useQuery({
    queryKey: ["incident-summary"],
    queryFn: ({ signal }) => client.incidents.summary({ signal, consistency: "stale" }),
    refetchInterval: REFRESH_MS,
  });
}

/** Reads the number of a machine's incidents, and their causes. */
export function useCauses(machine: string) {
  const client = useClient();
  return useQuery({
    queryKey: ["incident-causes", machine],
    queryFn: ({ signal }) =>
      client.incidents.listPage(machine, { pageSize: 1, signal, consistency: "stale" }),
    refetchInterval: REFRESH_MS,
  });
}

/** The filter for the incidents of a cause, in the API and in `routes.incidents`. */
export function filterOf({ kind, state, name, code }: Cause) {
  return { kind, state: state ?? undefined, name, code };
}

export const countIncidents = (causes: Cause[] = []) =>
  causes.reduce((sum, { count }) => sum + count, 0);

/** A cause as text, such as `450 × unauthorized`. */
export const describeCause = ({ count, code }: Cause) => `${formatCount(count)} × ${code}`;

/** A piece of work as text, such as `task charge in Charging`. */
export function describeWork({ kind, name, state }: Pick<Incident, "kind" | "name" | "state">) {
  const work = `${kind.replace("_", " ")} ${name}`;
  return state ? `${work} in ${state}` : work;
}
