import { useQuery } from "@tanstack/react-query";
import type { Schemas } from "quorate";
import { REFRESH_MS } from "./queries";
import { useClient } from "./session";

export type Task = Schemas["Task"];
export type TaskQueue = Schemas["TaskQueue"];

/** In the order of a task's life. */
export const STATUSES = ["ready", "running", "scheduled", "failed", "cancelling"] as const;

/** A worker that restarts is back within this time. `quorate doctor` has the same rule. */
const MIN_UNPOLLED_MS = 10_000;

/** Reads the task queues of one machine, or of all that the user may read. */
export function useTaskQueues(machine?: string) {
  const client = useClient();
  return useQuery({
    queryKey: ["task-queues", machine],
    queryFn: ({ signal }) => client.tasks.queues({ machine, signal, consistency: "stale" }),
    refetchInterval: REFRESH_MS,
  });
}

/** Whether tasks could start, but no worker asks for them. */
export function isUnpolled(queue: TaskQueue, now: number): boolean {
  const hasWaited = now - (queue.oldest_ready_ms ?? now) >= MIN_UNPOLLED_MS;
  return hasWaited && !queue.paused && queue.workers === 0 && queue.counts.running === 0;
}
