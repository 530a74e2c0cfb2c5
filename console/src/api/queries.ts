// Reads that several views share. They are repeated only while the tab is visible.

import { queryOptions, type UseQueryResult, useQueries, useQuery } from "@tanstack/react-query";
import type { Client, Schemas } from "quorate";
import { readOptions } from "./health";
import { useClient } from "./session";

/** The interval at which views read their figures again, in milliseconds. */
export const REFRESH_MS = 3000;

/** Collects the first `limit` items of a paged list. */
export async function collect<T>(items: AsyncIterable<T>, limit = Number.POSITIVE_INFINITY) {
  const all: T[] = [];
  for await (const item of items) if (all.push(item) >= limit) break;
  return all;
}

function useSummaries<T>(select: (all: Schemas["MachineSummary"][]) => T) {
  const client = useClient();
  return useQuery({
    queryKey: ["machines"],
    queryFn: ({ signal }) => collect(client.machines.list({ signal, consistency: "stale" })),
    select,
    refetchInterval: 2 * REFRESH_MS,
  });
}

/** Lists the machines. The built-in one is left out while it has no instances. */
export const useMachines = () =>
  useSummaries((all) => all.filter(({ built_in, instances }) => !built_in || instances > 0));

export const useSummary = (machine: string) =>
  useSummaries((all) => all.find((one) => one.machine === machine)).data;

export const definitionQuery = (client: Client, machine: string, version?: number) =>
  queryOptions({
    queryKey: ["definition", machine, version],
    queryFn: (context) => client.machines.get(machine, { ...readOptions(context), version }),
    refetchInterval: ({ state }) =>
      state.error ? REFRESH_MS : version === undefined && 5 * REFRESH_MS,
  });

/** Reads one version of a definition, by default the newest. */
export function useDefinition(machine: string, version?: number) {
  return useQuery(definitionQuery(useClient(), machine, version));
}

const loaded = (results: UseQueryResult<Schemas["MachineDefinition"]>[]) =>
  results.flatMap(({ data }) => data ?? []);

/** Reads several versions of a definition, and returns those that have arrived. */
export function useDefinitions(machine: string, versions: number[]) {
  const client = useClient();
  const queries = [...new Set(versions)].map((it) => definitionQuery(client, machine, it));
  return useQueries({ queries, combine: loaded });
}

export function useStatistics(machine: string) {
  const client = useClient();
  return useQuery({
    queryKey: ["statistics", machine],
    queryFn: ({ signal }) => client.machines.statistics(machine, { signal, consistency: "stale" }),
    refetchInterval: REFRESH_MS,
  });
}
