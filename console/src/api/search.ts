// Finds instances by the start of their id. The API lists one machine at a time, so this asks each.

import type { Client, Schemas } from "quorate";
import { useEffect, useEffectEvent, useState } from "react";
import { useMachines } from "./queries";
import { useClient } from "./session";

const DEBOUNCE_MS = 200;
/** A browser has six connections to a node, and the open view needs some of them. */
const PARALLEL_REQUESTS = 3;
export const MATCHES_PER_MACHINE = 5;

export interface Match {
  machine: string;
  instance: Schemas["InstanceSummary"];
  isExact: boolean;
}

interface Search {
  text: string;
  matches: Match[];
  /** The number of requests that have not ended. */
  pending?: number;
  failures: { machine: string; error: unknown }[];
}

/** Where to look, the most likely first. Ids may contain `/`, so `a/b` is also an id as a whole. */
function lookups(text: string, machines: Schemas["MachineSummary"][]) {
  const named = machines.filter(({ machine }) => text.startsWith(`${machine}/`));
  return [
    ...named.map(({ machine }) => ({ machine, prefix: text.slice(machine.length + 1) })),
    ...machines
      .toSorted((one, other) => other.instances - one.instances)
      .map(({ machine }) => ({ machine, prefix: text })),
  ];
}

async function lookUp(client: Client, machine: string, prefix: string, signal: AbortSignal) {
  // In the order of ids, an exact match is the first. Stale reads also work without a quorum.
  const options = { prefix, pageSize: MATCHES_PER_MACHINE, consistency: "stale", signal } as const;
  const { instances } = await client.listPage(machine, options);
  return instances.map((instance) => ({ machine, instance, isExact: instance.id === prefix }));
}

/** Searches the machines that the user may read. Matches are returned as they arrive. */
export function useInstanceSearch(text: string) {
  const client = useClient();
  const machines = useMachines();
  const [search, setSearch] = useState<Search>();
  // New counts of instances must not restart the search.
  const plan = useEffectEvent(() => lookups(text, machines.data ?? []));
  const machineCount = machines.data?.length;

  useEffect(() => {
    if (!text || machineCount === undefined) return;
    const abort = new AbortController();
    const { signal } = abort;
    const queue = plan();
    const found: Search = { text, matches: [], failures: [] };
    let pending = queue.length;
    const publish = () => signal.aborted || setSearch({ ...found, pending });
    async function work() {
      for (let next = queue.shift(); next && !signal.aborted; next = queue.shift()) {
        const { machine, prefix } = next;
        try {
          const matches = await lookUp(client, machine, prefix, signal);
          found.matches = [...found.matches, ...matches];
        } catch (error) {
          found.failures = [...found.failures, { machine, error }];
        }
        pending--;
        publish();
      }
    }
    const timer = setTimeout(() => {
      publish();
      for (let worker = 0; worker < PARALLEL_REQUESTS; worker++) void work();
    }, DEBOUNCE_MS);
    return () => {
      clearTimeout(timer);
      abort.abort();
      setSearch(undefined);
    };
  }, [client, text, machineCount]);

  const current = search?.text === text ? search : undefined;
  const { matches = [], failures = [], pending } = current ?? {};
  return { matches, failures, isDone: pending === 0, error: machines.data ? null : machines.error };
}
