// What the map says about each state: how many instances are in it, and whether they are stuck.

import type { Client, Schemas } from "quorate";
import { type Chart, isWithin, lineage, parentsOf, ROOT } from "./chart";

export type Statistics = Awaited<ReturnType<Client["machines"]["statistics"]>>;

export interface Figures {
  instances: number;
  /** Those in a parent itself, because it is a leaf in their version. */
  direct?: number;
  /** When the longest-waiting instance entered its leaf. */
  oldestSince?: number;
  /** See `usualWaits`. */
  usualMs?: number;
  stuck: boolean;
  /** Whether only another version has the state. */
  former?: boolean;
  /** The instances relative to those of the fullest state that is not final, from 0 to 1. */
  load: number;
  /** One entry for each task name. Several occur in a `compensate` state, or if versions differ. */
  tasks?: StateTasks[];
  /** The causes of the incidents of the state's own work, the most frequent first. */
  causes?: Schemas["IncidentCause"][];
}

/** The open tasks of one name that a state has invoked. */
export interface StateTasks {
  name: string;
  counts: Schemas["TaskCounts"];
  isPaused: boolean;
}

const NO_TASKS = { scheduled: 0, ready: 0, running: 0, failed: 0, cancelling: 0 };

/** A leaf is stuck if its oldest instance has waited this many times longer than is usual. */
export const STUCK_FACTOR = 5;
const MIN_STUCK_MS = 30_000;

/**
 * For each leaf, the 90th percentile of the time in it before its slowest common way out. Entering
 * the leaf again is such a way, because it restarts an instance's age. Rare and forced ways are left
 * out, or the repair of one stuck instance would make the wait of the others look usual.
 */
function usualWaits(edges: Statistics["edges"]) {
  const exits = edges.flatMap(({ from, count, triggers, p90_ms: ms }) =>
    from && ms != null && triggers["(force)"] !== count ? { from, count, ms } : [],
  );
  const usual = new Map<string, number>();
  for (const [state, ways] of Map.groupBy(exits, (it) => it.from)) {
    let rare = ways.reduce((sum, it) => sum + it.count, 0) / 10;
    for (const { count, ms } of ways.sort((a, b) => b.ms - a.ms)) {
      if (rare > 0) usual.set(state, ms);
      rare -= count;
    }
  }
  return usual;
}

/**
 * The leaves whose instances another region of their parallel state counts too, each with its region.
 * The fullest region does the counting, because an older version may lack the others.
 */
function repeatedLeaves(charts: Chart[], states: Statistics["states"]) {
  const leaves = states.flatMap(({ state, instances }) => {
    const region = charts.find((it) => it.byPath.has(state))?.byPath.get(state)?.region;
    return region ? { state, instances, region } : [];
  });
  const size = (region: string) =>
    leaves.reduce((sum, it) => sum + (it.region === region ? it.instances : 0), 0);
  const regions = [...new Set(leaves.map((it) => it.region))].sort((a, b) => size(a) - size(b));
  const fullest = [...new Map(regions.map((it) => [lineage(it)[1], it])).values()];
  const repeated = leaves.filter((it) => !fullest.includes(it.region));
  return new Map(repeated.map((it) => [it.state, it.region]));
}

/**
 * The figures by path. A parent or the top level has the number of instances in its leaves, and the
 * oldest of them.
 * `versions` has the charts of the oldest instances, as far as they are loaded.
 */
export function toFigures(
  chart: Chart,
  versions: Map<number, Chart>,
  { time_ms, states, edges }: Statistics,
  queues: Schemas["TaskQueue"][] = [],
  causes: Schemas["IncidentCause"][] = [],
) {
  const usual = usualWaits(edges);
  const slowest = usual.size > 0 ? Math.max(...usual.values()) : Number.POSITIVE_INFINITY;
  // Final states have no oldest instance, which also tells those of other versions.
  const waiting = states.filter((it) => it.oldest_since_ms != null);
  const fullest = Math.max(1, ...waiting.map((it) => it.instances));
  const repeated = repeatedLeaves([chart, ...versions.values()], states);

  const figures = new Map<string, Figures>();
  for (const { state, instances, oldest_since_ms, oldest_version } of states) {
    const oldestSince = oldest_since_ms ?? undefined;
    const waitedMs = time_ms - (oldestSince ?? time_ms);
    const usualMs = usual.get(state);
    // If nothing has left the state yet, the slowest step of the machine is the measure.
    const late = waitedMs > Math.max(MIN_STUCK_MS, STUCK_FACTOR * (usualMs ?? slowest));
    const own = versions.get(oldest_version ?? 0);
    const stuck = late && own !== undefined && waitsForEvent(own, state);
    const former = !chart.byPath.has(state);
    const load = oldestSince === undefined ? 0 : instances / fullest;
    const isParent = chart.byPath.get(state)?.leaf === false;
    if (!isParent) figures.set(state, { instances, oldestSince, usualMs, stuck, former, load });
    for (const parent of [...(isParent ? [state] : []), ...parentsOf(chart, state), ROOT]) {
      const sum = figures.get(parent) ?? { instances: 0, stuck: false, load: 0 };
      if (isWithin(parent, repeated.get(state) ?? ROOT)) sum.instances += instances;
      if (parent === state) sum.direct = instances;
      if (oldestSince) sum.oldestSince = Math.min(sum.oldestSince ?? oldestSince, oldestSince);
      figures.set(parent, sum);
    }
  }
  for (const queue of queues) {
    const invoking = chart.states.filter(
      ({ task, compensate }) => task === queue.task || compensate?.includes(queue.task),
    );
    const byState = new Map([
      ...invoking.map(({ path }) => [path, NO_TASKS] as const),
      ...Object.entries(queue.states),
    ]);
    for (const [state, counts] of byState) {
      const own = figures.get(state) ?? NO_FIGURES;
      const tasks = { name: queue.task, counts, isPaused: queue.paused === true };
      figures.set(state, { ...own, tasks: [...(own.tasks ?? []), tasks] });
    }
  }
  for (const [state, own] of Map.groupBy(causes, (it) => it.state)) {
    if (state) figures.set(state, { ...(figures.get(state) ?? NO_FIGURES), causes: own });
  }
  return figures;
}

export const NO_FIGURES: Figures = { instances: 0, stuck: false, load: 0 };

/** Whether an instance can leave the leaf, but no timer is sure to move it on. */
function waitsForEvent(chart: Chart, leaf: string): boolean {
  // A region that is done waits for the other regions, whose leaves show the delay.
  const state = chart.byPath.get(leaf);
  if (state?.final && state.parent === state.region) return false;
  const exits = chart.transitions.filter(
    ({ source, target = ROOT }) => isWithin(leaf, source) && target !== ROOT && target !== leaf,
  );
  return exits.length > 0 && !exits.some((it) => it.kind === "timer" && !it.guard);
}
