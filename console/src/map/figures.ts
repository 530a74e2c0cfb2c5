// What the map says about each state: how many instances are in it, and whether they are stuck.

import type { Client } from "quorate";
import { type Chart, isWithin, parentsOf, ROOT } from "./chart";

export type Statistics = Awaited<ReturnType<Client["machines"]["statistics"]>>;

export interface Figures {
  instances: number;
  /** Those in a parent itself, because it is a leaf in their version. */
  direct?: number;
  /** How long the longest-waiting instance has been in its leaf. */
  oldestMs?: number;
  /** Nine in ten instances leave within this time, on the slowest way out. */
  usualMs?: number;
  stuck: boolean;
  /** Whether only another version has the state, so that its timers are unknown. */
  former?: boolean;
  /** The instances relative to those of the fullest state that is not final, from 0 to 1. */
  load: number;
}

/** A leaf is stuck if its oldest instance has waited this many times longer than is usual. */
export const STUCK_FACTOR = 5;
const MIN_STUCK_MS = 30_000;

/** The figures by path. A parent has the sum of its leaves, and the oldest of their instances. */
export function toFigures(chart: Chart, { time_ms, states, edges }: Statistics) {
  const usual = new Map<string, number>();
  for (const { from, to, p90_ms } of edges) {
    if (from && from !== to && p90_ms != null)
      usual.set(from, Math.max(usual.get(from) ?? 0, p90_ms));
  }
  const timed = new Set(
    edges.flatMap(({ from, triggers }) => (Object.keys(triggers).some(isTimer) ? from : [])),
  );
  const slowest = usual.size > 0 ? Math.max(...usual.values()) : Number.POSITIVE_INFINITY;
  // Final states have no oldest instance, which also tells those of other versions.
  const waiting = states.filter((it) => it.oldest_since_ms != null);
  const fullest = Math.max(1, ...waiting.map((it) => it.instances));

  const figures = new Map<string, Figures>();
  for (const { state, instances, oldest_since_ms } of states) {
    const oldestMs = oldest_since_ms == null ? undefined : Math.max(0, time_ms - oldest_since_ms);
    const usualMs = usual.get(state);
    // If nothing has left the state yet, the slowest step of the machine is the measure.
    const late = (oldestMs ?? 0) > Math.max(MIN_STUCK_MS, STUCK_FACTOR * (usualMs ?? slowest));
    // For a state of another version, only the statistics tell whether it has a timer.
    const former = !chart.byPath.has(state);
    const stuck = late && (former ? !timed.has(state) : waitsForEvent(chart, state));
    const load = oldestMs === undefined ? 0 : instances / fullest;
    const isParent = chart.byPath.get(state)?.leaf === false;
    if (!isParent) figures.set(state, { instances, oldestMs, usualMs, stuck, former, load });
    for (const parent of [...(isParent ? [state] : []), ...parentsOf(chart, state)]) {
      const sum = figures.get(parent) ?? { instances: 0, stuck: false, load: 0 };
      sum.instances += instances;
      if (parent === state) sum.direct = instances;
      if (oldestMs !== undefined) sum.oldestMs = Math.max(sum.oldestMs ?? 0, oldestMs);
      figures.set(parent, sum);
    }
  }
  return figures;
}

export const NO_FIGURES: Figures = { instances: 0, stuck: false, load: 0 };

const isTimer = (trigger: string) => /^\((after |timeout)/.test(trigger);

/** Whether an instance can leave the leaf, but no timer is sure to move it on. */
function waitsForEvent(chart: Chart, leaf: string): boolean {
  const exits = chart.transitions.filter(
    ({ source, target = ROOT }) => isWithin(leaf, source) && target !== ROOT && target !== leaf,
  );
  return exits.length > 0 && !exits.some((it) => it.kind === "timer" && !it.guard);
}
