// Whether the cluster can serve requests. The shell of the app watches this for all views.

import { type QueryClient, useQuery, useQueryClient } from "@tanstack/react-query";
import { type Schemas, UnavailableError } from "quorate";
import { createContext, useContext, useEffect, useRef } from "react";
import { useClient } from "./session";

type Status = Schemas["ClusterStatus"];

export type Outage =
  | { kind: "unreachable" }
  | { kind: "election" }
  | { kind: "no quorum"; up: number; voters: number; needed: number };

const STATUS_KEY = ["cluster"];

export function useClusterStatus(refetchInterval = 3000) {
  const client = useClient();
  return useQuery({
    queryKey: STATUS_KEY,
    queryFn: ({ signal }) => client.cluster.status({ signal, timeoutMs: 2000 }),
    refetchInterval,
    // One slow response is no outage.
    retry: (failures, error) => failures < 1 && error instanceof UnavailableError,
    retryDelay: 0,
  });
}

/** How many voters there are, how many of them can vote now, and how many make a quorum. */
export function countVoters(status: Status) {
  const voters = status.voters ?? status.members.length + status.failed.length;
  const up = status.members.filter((it) => it.voter && !it.catching_up).length;
  return { voters, up, needed: Math.floor(voters / 2) + 1 };
}

function outageOf(status: Status): Outage | undefined {
  // A leader without a quorum soon steps down, but a node that is cut off may still name one.
  if (status.members.some(({ id }) => id === status.leader)) return undefined;
  const count = countVoters(status);
  return count.up >= count.needed ? { kind: "election" } : { kind: "no quorum", ...count };
}

/** Polls the status, and makes the views read again when an outage begins or ends. */
export function useOutageMonitor(): Outage | undefined {
  const cache = useQueryClient();
  const { data, error } = useClusterStatus();
  const outage: Outage | undefined =
    error instanceof UnavailableError ? { kind: "unreachable" } : data && outageOf(data);
  const kind = outage?.kind;
  const previous = useRef(kind);
  useEffect(() => {
    if (previous.current !== kind && kind !== "unreachable") void readAgain(cache);
    previous.current = kind;
  }, [cache, kind]);
  return outage;
}

async function readAgain(cache: QueryClient) {
  const filter: Parameters<QueryClient["cancelQueries"]>[0] = {
    // A search that has its results keeps them, because it may have scanned millions of instances.
    predicate: ({ queryKey: [name], state }) =>
      name !== STATUS_KEY[0] && (name !== "instances" || state.status !== "success"),
  };
  // Reads that wait for a quorum would block their successors.
  await cache.cancelQueries(filter);
  await cache.invalidateQueries(filter);
}

export const OutageContext = createContext<Outage | undefined>(undefined);

/** The current outage. While there is one, whatever a view shows may be out of date. */
export const useOutage = () => useContext(OutageContext);

/** The options for a read in a query. Without a quorum, it settles for what the node has. */
export function readOptions({ signal, client }: { signal: AbortSignal; client: QueryClient }) {
  const status = client.getQueryData<Status>(STATUS_KEY);
  return { signal, consistency: status && outageOf(status) ? ("stale" as const) : undefined };
}
