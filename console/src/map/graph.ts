// Joins a chart with the observed transitions into the arrows of the map.
//
// The server counts per pair of leaf states, while transitions are declared on any level and may be
// followed by `always` and `onDone`. So each pair is traced along the arrows that explain it.
// Entering and leaving a parallel state is counted for that state instead of its leaves.

import { leavesOf, outerState } from "../api/states";
import {
  type Chart,
  enteredStates,
  isFailure,
  isWithin,
  lineage,
  matchesEvent,
  parallelOf,
  parentsOf,
  ROOT,
  type State,
  type Transition,
} from "./chart";

/** An edge of `GET /v1/machines/{machine}/statistics`. */
export interface Pair {
  from?: string | null;
  to: string;
  count: number;
  /** Absent if unknown. */
  triggers?: Record<string, number>;
  median_ms?: number | null;
  p90_ms?: number | null;
}

export interface Arrow {
  id: string;
  from: string;
  to: string;
  /** Empty for initial and undeclared arrows. */
  transitions: Transition[];
  /** False for what only force, an import or another version of the machine explains. */
  declared: boolean;
  /** What the statistics give as the causes of an undeclared arrow, such as `(force)`. */
  causes: string[];
  count: number;
  /** The pairs that add to `count`, each with its share. */
  pairs: Map<Pair, number>;
  /** Only if the arrow is exactly one pair: medians cannot be combined. */
  medianMs?: number;
}

export interface Graph {
  /** The states of the chart, and those that only other versions have. */
  states: State[];
  arrows: Arrow[];
  /** Whether there are so many arrows per state that their triggers would crowd the map. */
  dense: boolean;
  /** The arrows that an instance followed from one leaf or parallel state to another. */
  route(from: string | null | undefined, to: string, trigger?: string): Arrow[];
}

/** The node that stands for the top level. No state has such a name. */
export const ANY = "*";

/** The node that points at the initial child of `parent`. */
export const startOf = (parent: string) => (parent === ROOT ? "^" : `${parent}.^`);
/** The node that points at a state into which instances were imported. */
const importOf = (state: string) => `${state} ^`;
/** The node at which the arrow of a move starts if no transition explains that move. */
const sourceOf = ({ from, to }: Pick<Pair, "from" | "to">) =>
  from ? outerState(from) : importOf(to);
export const isStart = (node: string) => node.endsWith("^");
/** Whether a node is the start within a parent state, and so stands for no creation. */
export const isInnerStart = (node: string) => node.endsWith(".^");

/** Whether only the failure of a task or a child leads along an arrow. */
export const isErrorArrow = ({ transitions }: Arrow) =>
  transitions.length > 0 && transitions.every(isFailure);

/** A node as users read it. */
export function nodeName(node: string): string {
  if (node === ANY) return "any state";
  return isStart(node) ? "start" : node;
}

/** With more targets, arrows from "any state" say nothing about the flow; observed ones do. */
const MAX_ANY_TARGETS = 3;
/** Bounds the search through `always` and `onDone` for one pair. */
const MAX_SEARCH_STEPS = 200;

/** Builds the graph. `others` are states that hold instances, which the chart may lack. */
export function toGraph(chart: Chart, pairs: Pair[] = [], others: string[] = []): Graph {
  const arrows = new Map<string, Arrow>();
  const arrow = (from: string, to: string, declared = true) => {
    const id = `${from}>${to}`;
    const found: Arrow = arrows.get(id) ?? {
      ...{ id, from, to, declared, count: 0 },
      transitions: [],
      causes: [],
      pairs: new Map(),
    };
    arrows.set(id, found);
    return found;
  };
  const bySource = new Map<string, Transition[]>();
  for (const it of chart.transitions) {
    bySource.set(it.source, [...(bySource.get(it.source) ?? []), it]);
  }
  const applicable = (leaf: string) => lineage(leaf).flatMap((path) => bySource.get(path) ?? []);
  const regionOf = (path: string) => chart.byPath.get(path)?.region;

  /** The transitions with which a move can begin, in the order in which they are tried. */
  function firstTransitions(from: string, to: string, trigger?: string) {
    const leaves = leavesOf(from);
    const isLeft = chart.byPath.get(from)?.parallel && from !== to;
    // The statistics do not say from which leaves a parallel state was left.
    const sources = isLeft ? [...bySource.keys()].filter((it) => isWithin(it, from)) : leaves;
    const known = [...sources, from].filter((it) => chart.byPath.has(it));
    const all = [...new Set(known.flatMap(applicable))];
    const direct = all.filter((it) => isCause(it, trigger));
    // A step in one region can enable an `always` in another.
    const isIndirect = trigger !== "(force)" && (isLeft || leaves.some(regionOf));
    return isIndirect && direct.length === 0 ? all.filter((it) => it.kind === "always") : direct;
  }
  const globalTargets = new Set(bySource.get(ROOT)?.flatMap((it) => it.target ?? []));
  const spread = globalTargets.size > MAX_ANY_TARGETS && pairs.some((pair) => pair.from);
  const ends = (it: Transition, leaf: string): [string, string] => {
    const from = it.source !== ROOT ? it.source : spread ? leaf : ANY;
    return [from, it.target ?? from];
  };

  arrow(startOf(ROOT), chart.initial);
  for (const { path, initial } of chart.states) if (initial) arrow(startOf(path), initial);
  for (const it of chart.transitions) {
    if (!spread || it.source !== ROOT) arrow(...ends(it, ANY)).transitions.push(it);
  }

  /** The steps that all explanations of a pair share; nothing if there is no explanation. */
  function trace(from: string | null | undefined, to: string, trigger?: string) {
    type Step = { ends: [string, string]; transition?: Transition };
    const same = (a: Step, b: Step) => a.ends[0] === b.ends[0] && a.ends[1] === b.ends[1];
    const ways: Step[][] = [];
    let budget = MAX_SEARCH_STEPS;
    const enter = (path: string, way: Step[]) => {
      const state = chart.byPath.get(path);
      if (!state || budget-- <= 0) return;
      const parallel = parallelOf(chart, path);
      if (parallel === to) {
        const starts = enteredStates(chart, path).flatMap((it): Step[] => {
          const isDefault = it.region && (it.path === path || !isWithin(path, it.path));
          return isDefault && it.initial ? [{ ends: [startOf(it.path), it.initial] }] : [];
        });
        ways.push([...way, ...starts]);
        return;
      }
      const region = regionOf(to);
      if (parallel && region && isWithin(region, parallel) && !isWithin(path, region)) {
        enter(region, way);
        return;
      }
      if (state.initial) {
        enter(state.initial, [...way, { ends: [startOf(path), state.initial] }]);
        return;
      }
      if (path === to) ways.push(way);
      if (path === to || (state.final && state.parent === ROOT)) return;
      const completed = [state.parent, state.parent === state.region && parallel];
      for (const it of applicable(path)) {
        const done = it.kind === "done" && state.final && completed.includes(it.source);
        if (it.target && (it.kind === "always" || done)) follow(it, path, way);
      }
    };
    const follow = (transition: Transition, leaf: string, way: Step[]) => {
      const step = { ends: ends(transition, leaf), transition };
      if (way.some((it) => same(it, step))) return;
      if (!transition.target && leaf === to) ways.push([...way, step]);
      else enter(transition.target ?? leaf, [...way, step]);
    };
    if (!from) {
      enter(chart.initial, [{ ends: [startOf(ROOT), chart.initial] }]);
    } else {
      for (const it of firstTransitions(from, to, trigger)) follow(it, outerState(from), []);
    }
    const [first] = ways;
    if (!first) return [];
    // If the first steps differ, the innermost is the one that is tried first.
    const rivals = ways.filter((way) => way[0] && first[0] && same(way[0], first[0]));
    const shared = (all: Step[][]) =>
      first.filter((step) => all.every((way) => way.some((it) => same(it, step))));
    const isAmbiguous = ways.some(([step]) => step && regionOf(step.ends[0]));
    if (!from || !chart.byPath.get(from)?.parallel || !isAmbiguous) return shared(rivals);
    // If several leaves could have exited a parallel state, the arrow starts at its border.
    const fallback: Step = { ends: [from, to], transition: first[0]?.transition };
    return shared(ways).length > 0 ? shared(ways) : [fallback];
  }

  const firstSteps = new Map<Pair, Set<Arrow>>();
  for (const pair of pairs) {
    const triggers = pair.triggers
      ? Object.entries(pair.triggers)
      : [[undefined, pair.count] as const];
    for (const [trigger, count] of triggers) {
      const way = trace(pair.from, pair.to, trigger).map(({ ends, transition }) => {
        const found = arrow(...ends);
        found.declared = true;
        if (transition && !found.transitions.includes(transition))
          found.transitions.push(transition);
        return found;
      });
      const first = way[0] ?? arrow(sourceOf(pair), pair.to, false);
      if (way.length === 0 && trigger) first.causes.push(trigger);
      firstSteps.set(pair, (firstSteps.get(pair) ?? new Set<Arrow>()).add(first));
      for (const it of [first, ...way.slice(1)]) {
        it.count += count;
        it.pairs.set(pair, (it.pairs.get(pair) ?? 0) + count);
      }
    }
  }
  for (const [pair, [only, ...more]] of firstSteps) {
    if (only?.pairs.size === 1 && more.length === 0) only.medianMs = pair.median_ms ?? undefined;
  }

  const mentioned = new Set([
    ...others,
    ...pairs.flatMap((it) => [outerState(it.from ?? it.to), it.to]),
  ]);
  const former = [...mentioned].filter((path) => !chart.byPath.has(path)).sort();
  return {
    states: [
      ...chart.states,
      ...former.map((path) => {
        const [parent = ROOT] = parentsOf(chart, path);
        const name = parent === ROOT ? path : path.slice(parent.length + 1);
        return { path, name, parent, leaf: true, final: false };
      }),
    ],
    arrows: [...arrows.values()].sort((a, b) => (a.id < b.id ? -1 : 1)),
    dense: arrows.size > Math.max(30, 2 * chart.states.length),
    route(from, to, trigger) {
      const way = trace(from, to, trigger).map((step) => step.ends);
      const all = way.length > 0 ? way : [[sourceOf({ from, to }), to]];
      return all.flatMap(([from, to]) => arrows.get(`${from}>${to}`) ?? []);
    },
  };
}

/** Whether a trigger, as the statistics name it (docs/reference/statistics.md), can fire a transition. */
export function isCause({ kind, key }: Transition, trigger?: string): boolean {
  if (kind === "done") return false;
  if (trigger === undefined || trigger === "(other)") return true;
  if (kind === "always") return trigger === "(always)";
  if (kind === "timer") return trigger === `(after ${key})` || trigger === `(${key})`;
  if (kind === "task") return trigger === key;
  return !trigger.startsWith("(") && matchesEvent(key, trigger);
}

/**
 * The ids of the arrows outside the most frequent `percent`. As in Disco, each state keeps its
 * busiest way in, so that the map stays connected.
 */
export function rareArrows(arrows: Arrow[], percent: number): Set<string> {
  const reached = new Set<string>();
  const optional = [...arrows]
    .sort((a, b) => b.count - a.count)
    .filter(({ from, to }) => {
      const needed = from !== to && !reached.has(to);
      if (needed) reached.add(to);
      return !needed;
    });
  return new Set(optional.slice(Math.round((optional.length * percent) / 100)).map((it) => it.id));
}
