// All views use the origin, clock and rounding defined here, so that they show the same age.

import type { Schemas } from "quorate";
import { useNow } from "../api/clock";
import { formatDuration, formatTime } from "../format";

/**
 * When an instance began to wait: the time at which it entered its state. An event that it handles
 * without leaving the state does not restart the wait, but an import does, as it does for timers.
 * The statistics report the same time for the oldest instance of a state.
 */
export const waitingSince = (instance: Pick<Schemas["Instance"], "since_ms" | "changed_ms">) =>
  instance.since_ms || instance.changed_ms;

/** The text of `Age`, for where only a string will do. */
export function formatAge(since: number, now: number): string {
  const seconds = Math.floor((now - since) / 1000);
  return seconds < 1 ? "< 1 s" : formatDuration(1000 * seconds);
}

/** The time that has passed since `since`. Only the simulator has a `now` of its own. */
export function Age({ since, now }: { since: number; now?: number }) {
  const clock = useNow();
  return (
    <span className="age" title={`Since ${formatTime(since)}`}>
      {formatAge(since, now ?? clock)}
    </span>
  );
}
