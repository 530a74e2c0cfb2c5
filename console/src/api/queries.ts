// Reads that several views share. They are repeated only while the tab is visible.

import { useQuery } from "@tanstack/react-query";
import { useClient } from "./session";

/** The interval at which views read their figures again, in milliseconds. */
export const REFRESH_MS = 3000;

/** Collects the first `limit` items of a paged list. */
export async function collect<T>(items: AsyncIterable<T>, limit = Number.POSITIVE_INFINITY) {
  const all: T[] = [];
  for await (const item of items) if (all.push(item) >= limit) break;
  return all;
}

export function useMachines() {
  const client = useClient();
  return useQuery({
    queryKey: ["machines"],
    queryFn: ({ signal }) => collect(client.machines.list({ signal, consistency: "stale" })),
    refetchInterval: 2 * REFRESH_MS,
  });
}

/** Reads one version of a definition, by default the newest. */
export function useDefinition(machine: string, version?: number) {
  const client = useClient();
  return useQuery({
    queryKey: ["definition", machine, version],
    queryFn: ({ signal }) => client.machines.get(machine, { signal, version }),
    refetchInterval: version === undefined && 5 * REFRESH_MS,
  });
}

export function useStatistics(machine: string) {
  const client = useClient();
  return useQuery({
    queryKey: ["statistics", machine],
    queryFn: ({ signal }) => client.machines.statistics(machine, { signal, consistency: "stale" }),
    refetchInterval: REFRESH_MS,
  });
}
