// The clock by which all views tell ages. The cluster stamps changes with its log time, so this
// follows that, and not the browser's clock, which may be wrong.

import { useQuery } from "@tanstack/react-query";
import { useSyncExternalStore } from "react";
import { useClient } from "./session";

const SYNC_INTERVAL_MS = 30_000;

/** How far log time is ahead of the browser's clock. */
let offsetMs = 0;
let now = Date.now();
const listeners = new Set<() => void>();

function tick() {
  now = Date.now() + offsetMs;
  for (const listener of listeners) listener();
}

function subscribe(listener: () => void) {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

setInterval(tick, 1000);

/** The cluster's time in milliseconds. It advances once a second, for all components together. */
export const useNow = () => useSyncExternalStore(subscribe, () => now);

/** Keeps the clock in step with the cluster. */
export function useClockSync() {
  const client = useClient();
  useQuery({
    queryKey: ["clock"],
    async queryFn({ signal }) {
      const sent = Date.now();
      // Every reader may ask for this, whichever machines their roles cover.
      const { time_ms } = await client.tasks.queues({ signal, consistency: "stale" });
      // The node read its clock at some point during the request. Any offset that agrees with that
      // is kept, so that a slow response does not make the ages jump.
      offsetMs = Math.max(time_ms - Date.now(), Math.min(time_ms - sent, offsetMs));
      tick();
      return offsetMs;
    },
    refetchInterval: SYNC_INTERVAL_MS,
  });
}
