// Reads the canonical form of a definition (docs/reference/machines.md, "Versions") into flat lists.

import { leavesOf, outerState } from "../api/states";

/** The path of the top level, whose transitions apply in every state. */
export const ROOT = "";

/** The event with which a `compensate` state takes its `onDone`. */
export const COMPENSATED = "(compensated)";

export interface State {
  /** The full path, such as `Billing.PastDue`. */
  path: string;
  name: string;
  parent: string;
  leaf: boolean;
  final: boolean;
  /** Whether its children are regions. */
  parallel?: boolean;
  /** The path of the region that is or contains it. */
  region?: string;
  /** The path of the child that is entered first. */
  initial?: string;
  description?: string;
  /** The name of the task that it invokes. With several invocations, or children, all their names. */
  task?: string;
  /** The names of the tasks that undo its invocations. */
  undo?: string;
  /** The undo tasks that it can start, if it is a `compensate` state. */
  compensate?: string[];
  /** Whether entering it empties the undo log. */
  commit?: boolean;
  /** The names of the work that its `entry` and its `exit` spawn. */
  spawns?: { entry: string[]; exit: string[] };
}

export interface Transition {
  /** The state that declares it, or one of those in its `from`. */
  source: string;
  /** Absent if the instance stays where it is. */
  target?: string;
  kind: "event" | "timer" | "task" | "always" | "done";
  /** The event or wildcard, the key of the timer, or the event of a task, such as `(done NAME)`. */
  key: string;
  /** The trigger as users read it, such as `pay` or `after 15m`. */
  label: string;
  guard?: string;
  roles: string[];
  /** The names of the work that it spawns. */
  spawns: string[];
}

export interface Chart {
  initial: string;
  /** Parents come before their children. */
  states: State[];
  byPath: Map<string, State>;
  /** Alternatives are in the order in which they are tried. */
  transitions: Transition[];
  /** All `spawn` actions. */
  spawns: RawInvocation[];
}

type Many<T> = T | T[] | undefined;

interface RawTransition {
  /** Always a full path in canonical form, sometimes with a leading `#`. */
  target?: string;
  from?: string[];
  guard?: string;
  roles?: string[];
  spawn?: Many<RawInvocation>;
}

/** A table of `entry` or `exit`. A string under `spawn` is an assignment to a field of that name. */
interface RawActions {
  spawn?: Many<RawInvocation> | string;
}

interface RawTimer {
  delay?: string | number;
  at?: string;
  every?: string | number;
  cron?: string;
  zone?: string;
  transitions: Many<RawTransition>;
}

interface RawInvocation {
  name?: string;
  task?: string;
  machine?: string;
  undo?: string;
  output?: object;
  onDone?: Many<RawTransition>;
  onError?: Many<RawTransition>;
}

const invocationsOf = (state: RawState) => [state.invoke ?? []].flat();
const workOf = ({ task, machine }: RawInvocation) => task ?? machine;
const nameOf = (invocation: RawInvocation) => invocation.name ?? workOf(invocation) ?? "";
const undoTasksOf = (all: RawInvocation[]) => [...new Set(all.flatMap(({ undo }) => undo ?? []))];

const invocationsWithin = (state: RawState): RawInvocation[] => [
  ...invocationsOf(state),
  ...Object.values(state.states ?? {}).flatMap(invocationsWithin),
];

interface RawState {
  type?: string;
  description?: string;
  initial?: string;
  states?: Record<string, RawState>;
  on?: Record<string, Many<RawTransition | "ignore"> | "defer">;
  entry?: Many<RawActions>;
  exit?: Many<RawActions>;
  invoke?: Many<RawInvocation>;
  compensate?: true | string[];
  commit?: boolean;
  always?: Many<RawTransition>;
  onDone?: Many<RawTransition>;
  after?: Record<string, Many<RawTransition> | RawTimer>;
  timeout?: string | number;
  onTimeout?: Many<RawTransition>;
}

/** Converts the `definition` of `GET /v1/machines/{machine}`. */
export function toChart(definition: object): Chart {
  const states: State[] = [];
  const transitions: Transition[] = [];
  const spawns: RawInvocation[] = [];
  const root = definition as RawState;
  const selectedBy = (names: true | string[]) =>
    invocationsWithin(root).filter((it) => names === true || names.includes(nameOf(it)));

  function addTo(
    path: string,
    all: Many<RawTransition>,
    kind: Transition["kind"],
    key: string,
    label = key,
  ) {
    for (const raw of [all ?? []].flat()) {
      const { target, from = [path], guard, roles = [] } = raw;
      const spawns = readSpawns(raw);
      const rest = { target: target?.replace(/^#/, ""), kind, key, label, guard, roles, spawns };
      transitions.push(...from.map((source) => ({ source, ...rest })));
    }
  }

  function addHandlers(path: string, invocation: RawInvocation) {
    const name = nameOf(invocation);
    addTo(path, invocation.onDone, "task", `(done ${name})`, `done ${name}`);
    addTo(path, invocation.onError, "task", `(error ${name})`, `error ${name}`);
  }

  /** Returns the names of the spawned work, and adds its handlers to the top level. */
  function readSpawns(actions: Many<RawActions>): string[] {
    const tables = [actions ?? []].flat();
    const own = tables.flatMap(({ spawn = [] }) => (typeof spawn === "string" ? [] : spawn));
    spawns.push(...own);
    for (const spawn of own) addHandlers(ROOT, spawn);
    return own.map(nameOf);
  }

  function read(raw: RawState, path: string, outerRegion?: string) {
    const add = addTo.bind(null, path);
    for (const [name, child] of Object.entries(raw.states ?? {})) {
      const childPath = path === ROOT ? name : `${path}.${name}`;
      const region = raw.type === "parallel" ? childPath : outerRegion;
      states.push({
        path: childPath,
        name,
        parent: path,
        leaf: !child.states,
        final: child.type === "final",
        parallel: child.type === "parallel",
        region,
        initial: child.initial && `${childPath}.${child.initial}`,
        description: child.description,
        task: invocationsOf(child).map(workOf).join(", ") || undefined,
        undo: undoTasksOf(invocationsOf(child)).join(", ") || undefined,
        compensate: child.compensate && undoTasksOf(selectedBy(child.compensate)),
        commit: child.commit,
        spawns: { entry: readSpawns(child.entry), exit: readSpawns(child.exit) },
      });
      read(child, childPath, region);
    }
    for (const [event, handler] of Object.entries(raw.on ?? {})) {
      const alternatives = [handler ?? []].flat().filter((it) => typeof it !== "string");
      add(alternatives, "event", event);
    }
    for (const invocation of invocationsOf(raw)) addHandlers(path, invocation);
    for (const [key, timer] of Object.entries(raw.after ?? {})) {
      if (timer && "transitions" in timer) {
        add(timer.transitions, "timer", key, timerLabel(key, timer));
      } else {
        add(timer, "timer", key, `after ${fixed(key) ?? key}`);
      }
    }
    add(raw.onTimeout, "timer", "timeout", `timeout ${fixed(raw.timeout) ?? ""}`.trim());
    add(raw.always, "always", "always");
    if (raw.compensate) add(raw.onDone, "task", COMPENSATED, "compensated");
    else add(raw.onDone, "done", "done");
  }

  read(root, ROOT);
  readSpawns([root.entry ?? [], root.exit ?? []].flat());
  const byPath = new Map(states.map((state) => [state.path, state]));
  return { initial: root.initial ?? ROOT, states, byPath, transitions, spawns };
}

function timerLabel(key: string, { at, delay, every, cron, zone }: RawTimer): string {
  if (cron) return zone ? `cron ${cron} (${zone})` : `cron ${cron}`;
  if (every) return `every ${fixed(every) ?? `${key} interval`}`;
  return at ? `at ${key}` : `after ${fixed(delay) ?? `${key} delay`}`;
}

/** The title of the tasks in the box of a state. */
export const workIn = ({ task, compensate }: State) => (compensate ? "compensate" : task);

/** What the box of a state says about the undo log. A state cannot have both `undo` and `commit`. */
export const noteIn = ({ undo, commit }: State) => (commit ? "commit" : undo && `undo: ${undo}`);

/** Whether a transition is the `onError` of an invocation. */
export const isFailure = ({ kind, key }: Transition) =>
  kind === "task" && key.startsWith("(error ");

/** The parallel state that is or contains `path`. */
export const parallelOf = (chart: Chart, path: string) =>
  lineage(path).find((it) => chart.byPath.get(it)?.parallel);

/** The states that are active after entering `target` from outside, parents first. */
export function enteredStates(chart: Chart, target: string): State[] {
  const entered = new Set([ROOT]);
  return chart.states.filter(({ path, parent }) => {
    const { parallel, initial } = chart.byPath.get(parent) ?? { initial: chart.initial };
    const isChosen = isWithin(target, parent) && target !== parent;
    const isActive = parallel || (isChosen ? isWithin(target, path) : path === initial);
    return entered.has(parent) && isActive && entered.add(path);
  });
}

/** The tasks that a state invokes together with the states that are entered with it. */
export const tasksOnEntry = (chart: Chart, path: string) =>
  enteredStates(chart, path).flatMap(({ task }) => task ?? []);

/**
 * The part of `state` that matters to `event`: the leaves of the regions that can handle it, or else
 * the parallel state itself. Outside a parallel state, that is the leaf.
 */
export function relevantState(chart: Chart, state: string, event: string): string {
  const handlers = chart.transitions.filter(
    ({ kind, key }) => kind === "event" && matchesEvent(key, event),
  );
  const regions = new Set(handlers.flatMap(({ source }) => chart.byPath.get(source)?.region ?? []));
  const leaves = leavesOf(state).filter((it) => regions.has(chart.byPath.get(it)?.region ?? ROOT));
  return leaves.join(",") || outerState(state);
}

/** The text of a constant duration; nothing for an expression. */
function fixed(duration: string | number | undefined): string | undefined {
  const text = String(duration);
  if (/^\d+$/.test(text)) return `${text}ms`;
  return /^(\d+(ms|s|m|h|d))+$/.test(text) ? text : undefined;
}

/** `path` and its ancestors, innermost first, ending with the top level. */
export function lineage(path: string): string[] {
  const names = path === ROOT ? [] : path.split(".");
  return [...names.map((_, index) => names.slice(0, names.length - index).join(".")), ROOT];
}

/** The parents in the chart that contain `path`, innermost first. It may be of another version. */
export const parentsOf = (chart: Chart, path: string) =>
  lineage(path)
    .slice(1)
    .filter((it) => chart.byPath.get(it)?.leaf === false);

/** Whether `path` is `ancestor` or one of its descendants. */
export function isWithin(path: string, ancestor: string): boolean {
  return ancestor === ROOT || path === ancestor || path.startsWith(`${ancestor}.`);
}

/** Whether a key under `on`, which may be a wildcard, matches an event. */
export function matchesEvent(key: string, event: string): boolean {
  return key === event || key === "*" || (key.endsWith(".*") && isWithin(event, key.slice(0, -2)));
}
