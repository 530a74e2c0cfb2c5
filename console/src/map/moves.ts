// Splits a change of an instance into moves that the map can trace, one for each region involved.

import type { Change, HistoryRecord } from "quorate";
import { leavesOf, outerState } from "../api/states";
import { type Chart, isWithin, ROOT } from "./chart";
import { isCause } from "./graph";

export interface Move {
  /** Absent for a creation. It has all leaves if the move exits a parallel state. */
  from?: string;
  to: string;
  trigger: string;
}

/** The trigger of a change as the statistics name it; nothing if it is not a transition. */
function triggerOf(change: Change | HistoryRecord): string | undefined {
  switch (change.outcome) {
    case "committed":
      return change.event;
    case "timed_out":
      return change.timer === "timeout" ? "(timeout)" : `(after ${change.timer})`;
    case "created":
      return "(create)";
    case "forced":
      return "(force)";
  }
}

export function movesOf(chart: Chart, change: Change | HistoryRecord): Move[] {
  const trigger = triggerOf(change);
  if (!trigger || !("to" in change) || !change.to) return [];
  const from = "from" in change ? change.from : undefined;
  const outer = outerState(change.to);
  const leaves = leavesOf(change.to);
  if (!from || outerState(from) !== outer) return leaves.map((to) => ({ from, to, trigger }));

  /** Whether the trigger has a transition in `path`, or in one of its ancestors up to `top`. */
  const isHandled = (path: string, top: string) =>
    chart.transitions.some(
      (it) => isWithin(path, it.source) && isWithin(it.source, top) && isCause(it, trigger),
    );
  const before = leavesOf(from);
  const moves = leaves.flatMap((to, index) => {
    const region = chart.byPath.get(to)?.region;
    const hasMoved = to !== before[index] || (region && isHandled(to, region));
    return hasMoved ? { from: before[index], to, trigger } : [];
  });
  if (moves.length > 0) return moves;
  // An undone run or an outcome of spawned work can be recorded without any transition.
  const isTransition = trigger === "(force)" || isHandled(outer, ROOT);
  return isTransition ? [{ from: outer, to: outer, trigger }] : [];
}
