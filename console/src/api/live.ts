import { type Change, CompactedError } from "quorate";
import { useEffect, useEffectEvent, useState, useSyncExternalStore } from "react";
import { useOutage } from "./health";
import { useClient } from "./session";

/** Above this rate the page reads only samples of the feed, so that it costs the nodes little. */
const MAX_EVENTS_PER_SECOND = 50;
const SAMPLE_INTERVAL_MS = 3000;

export type LiveStatus = "connecting" | "live" | "sampling" | "paused" | "out of date";

export interface LiveOptions {
  machine?: string;
  id?: string;
  state?: string;
  /** The position at which to start; by default, now. */
  from?: string;
  enabled?: boolean;
}

function onVisibilityChange(listener: () => void) {
  document.addEventListener("visibilitychange", listener);
  return () => document.removeEventListener("visibilitychange", listener);
}

/** Whether the tab is visible. */
export const useVisible = () => useSyncExternalStore(onVisibilityChange, () => !document.hidden);

export const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));

/**
 * Calls `onEvent` for each event of the feed while the tab is visible. The status is `sampling`
 * while events are skipped; `afterGap` is true for the first event after skipped ones.
 */
export function useLiveEvents(
  { machine, id, state, from, enabled = true }: LiveOptions,
  onEvent: (event: Change, afterGap: boolean) => void,
): LiveStatus {
  const client = useClient();
  const outage = useOutage();
  const isActive = useVisible() && enabled;
  const [status, setStatus] = useState<LiveStatus>("connecting");
  const deliver = useEffectEvent(onEvent);

  useEffect(() => {
    if (!isActive) return;
    const abort = new AbortController();
    const { signal } = abort;
    async function follow() {
      let position = from;
      let afterGap = false;
      let calm: number | undefined;
      setStatus("connecting");
      while (!signal.aborted) {
        try {
          const watch = await client.watch({ machine, id, state, from: position, signal });
          if (afterGap) calm = window.setTimeout(() => signal.aborted || setStatus("live"), 3000);
          else setStatus("live");
          let second = performance.now();
          let count = 0;
          for await (const event of watch) {
            deliver(event, afterGap);
            position = event.position;
            afterGap = false;
            if (performance.now() - second > 1000) {
              second = performance.now();
              count = 0;
            }
            if (++count >= MAX_EVENTS_PER_SECOND) break;
          }
          clearTimeout(calm);
          position = undefined;
          afterGap = true;
          setStatus("sampling");
        } catch (error) {
          clearTimeout(calm);
          if (signal.aborted) return;
          if (error instanceof CompactedError) position = undefined;
          afterGap ||= position === undefined;
          setStatus("connecting");
        }
        await sleep(SAMPLE_INTERVAL_MS);
      }
    }
    void follow();
    return () => abort.abort();
  }, [client, isActive, machine, id, state, from]);

  // A watch stays open without a quorum, but nothing arrives.
  if (outage) return "out of date";
  return isActive ? status : "paused";
}
