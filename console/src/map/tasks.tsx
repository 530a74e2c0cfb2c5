// The tasks inside the states of the map.

import { CircleX, Cog, Hourglass, Pause, Play, RotateCw } from "lucide-react";
import { STATUSES } from "../api/tasks";
import { formatCount } from "../format";
import type { StateTasks } from "./figures";

/** A task that is being cancelled has no mark, because its instance has left the state. */
export const TASK_MARKS = [
  { status: "ready", label: "ready", Icon: Hourglass },
  { status: "running", label: "running", Icon: Play },
  { status: "scheduled", label: "to be retried", Icon: RotateCw },
  { status: "failed", label: "failed", Icon: CircleX },
] as const;

const compact = new Intl.NumberFormat("en", { notation: "compact" });

/** The tasks of a state as text, such as `charge: 2 running, 1 failed`. */
export function describeTasks(tasks: StateTasks[] = []): string {
  const described = tasks.map(({ name, counts, isPaused }) => {
    const parts = STATUSES.filter((it) => counts[it] > 0).map(
      (it) => `${formatCount(counts[it])} ${it}`,
    );
    return `${name}${isPaused ? " (paused)" : ""}: ${parts.join(", ") || "none open"}`;
  });
  return described.join("; ");
}

/** The task that a state invokes, with its counts if `tasks` are known. */
export function Invocation({ name, tasks }: { name: string; tasks?: StateTasks[] }) {
  const isPaused = tasks?.some((it) => it.isPaused);
  return (
    <span className="map-invocation" title={tasks && describeTasks(tasks)}>
      <span className={isPaused ? "is-paused" : undefined}>
        {isPaused ? <Pause /> : <Cog />}
        {name}
      </span>
      {tasks && (
        <span className="map-counts">
          {TASK_MARKS.map(({ status, Icon }) => {
            const count = tasks.reduce((sum, { counts }) => sum + counts[status], 0);
            return (
              <span key={status} className={count > 0 ? `has-${status}` : undefined}>
                <Icon />
                {compact.format(count)}
              </span>
            );
          })}
        </span>
      )}
    </span>
  );
}
