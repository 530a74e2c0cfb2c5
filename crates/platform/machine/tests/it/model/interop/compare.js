// Reads one run per line from stdin: a config, steps, and what Quorate showed at the start and after
// each step. Repeats it in XState, and fails at the first difference. Prints how often each feature
// was used. `machineFrom`, `and` and `stateIn` come from docs/guides/xstate.md.
import { createInterface } from "node:readline";
import { isDeepStrictEqual } from "node:util";
import { createActor } from "xstate";

const MAX_MICROSTEPS = 100;
let counts = {};
const count = (name) => void (counts[name] = (counts[name] ?? 0) + 1);

// In Quorate, `*` matches only proposed events.
function isProposed({ event }) {
  if (!event.type.startsWith("xstate.")) return true;
  count("difference: * sees an internal event");
  return false;
}

// Stands in for a promise, but ends as soon as a step tells it to.
const task = {
  getInitialSnapshot: (_, input) => ({ status: "active", input }),
  transition: (snapshot, { type, output, error }) =>
    type === "end" ? { status: error ? "error" : "done", output, error } : { status: "stopped" },
};
const actors = {};

function runningTasks(actor) {
  // A machine that is done from the start still lists its actors as active.
  const children = actor.getSnapshot().status === "done" ? [] : Object.values(actor.getSnapshot().children);
  return children.filter((it) => it?.getSnapshot().status === "active").sort((a, b) => (a.src < b.src ? -1 : 1));
}

function prepare(node) {
  if (node.invoke) actors[node.invoke.src] = task;
  for (const key of ["entry", "exit"]) {
    if (node[key]) node[key] = [node[key], () => count(key)].flat();
  }
  Object.values(node.states ?? {}).forEach(prepare);
}

// Hides XState's own events from `*`, and adds each `always` whose guard is true to `enabled`.
function instrument(node, enabled) {
  for (const transition of [...node.transitions.values(), node.always ?? []].flat()) {
    const guard = (transition.written = transition.guard) ?? (() => true);
    if (transition.eventType === "*") transition.guard = and([isProposed, guard]);
    if (transition.eventType === "") transition.guard = and([guard, () => !!enabled.add(transition)]);
  }
  Object.values(node.states).forEach((child) => instrument(child, enabled));
}

// Timers that are due together have no defined order in JavaScript. This clock fires them in the order
// of their states, as Quorate does.
class Clock {
  now = 0;
  timers = new Set();

  setTimeout(fire, delay) {
    const { event } = Object.values(this.actor.system.getSnapshot()._scheduledEvents).at(-1);
    const state = this.actor.logic.getStateNodeById(event.type.split(".").slice(3).join("."));
    const timer = { fire, state, due: this.now + delay };
    this.timers.add(timer);
    return timer;
  }

  clearTimeout(timer) {
    this.timers.delete(timer);
  }

  advance(ms) {
    const end = this.now + ms;
    for (;;) {
      const [first, second] = [...this.timers].sort((a, b) => a.due - b.due || a.state.order - b.state.order);
      if (!first || first.due > end) break;
      if (first.due === second?.due && areInSeveralRegions([first.state, second.state])) {
        count("timers due in several regions");
      }
      this.now = first.due;
      this.timers.delete(first);
      first.fire();
    }
    this.now = end;
  }
}

const regionOf = (node) => (node.parent?.type === "parallel" ? node : node.parent && regionOf(node.parent));
const areInSeveralRegions = (nodes) => new Set(nodes.map(regionOf).filter(Boolean)).size > 1;
// `{}` is Quorate's "ignore".
const isIgnored = ({ target, actions, delay }) => !target && !actions.length && delay === undefined;

function countMicrostep({ transitions, hasConflict }) {
  transitions.forEach(countFeatures);
  const moves = transitions.filter((it) => it.target);
  const inSeveral = (all) => areInSeveralRegions(all.map((it) => it.source));
  const isAlways = transitions[0].eventType === "";
  const features = {
    "event in several regions": !isAlways && inSeveral(moves),
    "guard after another region's actions": transitions[0].actions.length && transitions[1]?.written,
    "exit and entry in several regions":
      inSeveral(moves) && moves[0].target[0].entry.length > 1 && moves[1].source.exit.length > 1,
    "always in several regions": isAlways && inSeveral(transitions),
    "always in conflict": hasConflict,
  };
  for (const name in features) if (features[name]) count(name);
}

function countFeatures(transition) {
  const { eventType, source, target, reenter, written: guard, delay, meta } = transition;
  const isEvent = eventType !== "" && !eventType.startsWith("xstate.");
  const isDone = eventType.startsWith("xstate.done.state");
  const [region, targetRegion] = [regionOf(source), target && regionOf(target[0])];
  const features = {
    stateIn: guard?.check,
    "onDone of a region": isDone && region === source,
    "onDone of a parallel state": isDone && source.type === "parallel",
    "event leaves from a region": isEvent && region && target && !targetRegion,
    "other transition leaves from a region": !isEvent && region && target && !targetRegion,
    "parallel state into a region": source.type === "parallel" && targetRegion,
    "root into a region": !source.parent && targetRegion,
    "leaf region": region?.type === "atomic",
    "ignore in a region": isEvent && region && isIgnored(transition),
    always: eventType === "",
    onDone: isDone,
    "task done": eventType.startsWith("xstate.done.actor"),
    "task error": eventType.startsWith("xstate.error.actor"),
    "task of a parent": eventType.includes(".actor.") && source.type === "compound",
    after: delay !== undefined,
    "after of a parent": delay !== undefined && source.type === "compound",
    "computed delay": delay === "slow",
    timeout: delay !== undefined && source.meta?.quorate?.timeout === String(delay),
    "prefix.*": eventType.endsWith(".*"),
    "*": eventType === "*",
    guard: guard?.type === "cel",
    targetless: !target,
    "reenter itself": reenter && target?.[0] === source,
    "stay in itself": !reenter && target?.[0] === source,
    "parent to child": source.parent && target?.[0].parent === source,
    "child to parent": target && target[0] === source.parent,
    "root handler": !source.parent,
    "depth 3": target?.[0].path.length === 3,
    from: meta?.quorate?.from,
  };
  for (const name in features) if (features[name]) count(name);
}

// Returns the `state` that Quorate shows. The converter wraps the regions of a parallel machine.
function stateOf({ machine, status, _nodes: nodes }) {
  const isWrapped = machine.root.type === "parallel";
  if (isWrapped && status === "done") return "done";
  const leaves = nodes.filter(({ type }) => type === "atomic" || type === "final");
  return leaves.map(({ path }) => (isWrapped ? "active." : "") + path.join(".")).sort().join();
}
const areRegionsFinal = (nodes) => nodes.every((it) => !regionOf(it.parent ?? it) || it.type === "final");
const withoutNulls = (object) => Object.fromEntries(Object.entries(object).filter(([, it]) => it !== null));

// Returns the first difference that is not documented. `sortsRegions` makes XState try the `always` of
// regions in their order, and not in the order in which they last moved.
function compare(line, sortsRegions) {
  const revive = (_, it) => (it?.type === "stateIn" ? stateIn(it.params.stateValue) : it);
  const { config, steps, seen } = JSON.parse(line, revive);
  prepare(config);
  let microsteps = 0;
  let isUnhandled = false;
  let loops = false;
  let retriedAlways = false;
  let previous;
  let onlyRestartsTask = false;
  let isDoneOutdated = false;
  const enabled = new Set();
  // Only steps that were compared count.
  const taken = [];
  const inspect = ({ type, actorRef, snapshot, _transitions: transitions }) => {
    if (actorRef.logic === task) return;
    if (type === "@xstate.event") {
      microsteps = 0;
      isUnhandled = false;
    }
    if (type !== "@xstate.microstep") return;
    if (sortsRegions) snapshot._nodes.sort((a, b) => a.order - b.order);
    const [transition] = transitions;
    retriedAlways ||= isUnhandled && transition?.eventType === "";
    isUnhandled = !transition || (microsteps === 0 && transition.eventType !== "" && transitions.every(isIgnored));
    if (!transition) return;
    taken.push({ transitions, hasConflict: enabled.size > transitions.length });
    enabled.clear();
    if (transition.source.type === "parallel" && transition.eventType.startsWith("xstate.done.state")) {
      isDoneOutdated ||= previous && !areRegionsFinal(previous._nodes);
    }
    onlyRestartsTask =
      transition.eventType === "" &&
      snapshot.context === previous?.context &&
      stateOf(snapshot) === stateOf(previous) &&
      snapshot.children !== previous.children;
    previous = snapshot;
    loops ||= ++microsteps >= MAX_MICROSTEPS;
  };
  const clock = new Clock();
  const machine = machineFrom({ ...config, options: { maxIterations: 6 * MAX_MICROSTEPS } }, actors);
  instrument(machine.root, enabled);
  const actor = createActor(machine, { clock, inspect });
  clock.actor = actor;
  actor.subscribe({ error() {} });
  actor.start();
  for (const [index, step] of [{}, ...steps].entries()) {
    if (step.event && actor.getSnapshot().status === "active") actor.send({ type: step.event, ...step.data });
    const tasks = runningTasks(actor);
    tasks[step.task % tasks.length]?.send({ type: "end", ...step });
    clock.advance(step.wait ?? 0);
    const { context, status, error, _nodes: nodes } = actor.getSnapshot();
    const isUnchanged = isDeepStrictEqual(seen[index]?.slice(0, 2), seen[index - 1]?.slice(0, 2));
    if (loops) {
      if (onlyRestartsTask) return count("difference: always restarts a task");
      // Quorate refuses a creation or an event that loops. It shows nothing of a timer that does.
      if (step.wait || isUnchanged) return count("difference: loop");
      if (isDoneOutdated) return count("difference: regions are no longer final");
      return retriedAlways ? count("difference: always without a transition") : `step ${index}: XState loops`;
    }
    if (status === "error") return `step ${index}: ${error}`;
    const inputs = runningTasks(actor).map((it) => [it.src, it.getSnapshot().input]);
    const theirs = [stateOf(actor.getSnapshot()), withoutNulls(context), Object.fromEntries(inputs)];
    const ours = seen[index];
    if (!ours || !isDeepStrictEqual(theirs, [ours[0], withoutNulls(ours[1]), ours[2]])) {
      if (retriedAlways) return count("difference: always without a transition");
      if (isDoneOutdated) return count("difference: regions are no longer final");
      if (isUnchanged && microsteps > MAX_MICROSTEPS / 2) return count("difference: a chain exceeds its budget");
      const canContinue = nodes.some((it) => it.always || it.config.onDone);
      if (status === "done" && config.type === "parallel" && canContinue) {
        return count("difference: a parallel machine ends first");
      }
      return `step ${index}: XState has ${JSON.stringify(theirs)}, Quorate ${JSON.stringify(ours)}`;
    }
    taken.splice(0).forEach(countMicrostep);
    if (areInSeveralRegions(nodes.filter((it) => it.invoke.length)) && "task" in step) count("tasks in several regions");
    isDoneOutdated = false;
    count("steps");
  }
  if (actor.getSnapshot().status === "done") count(config.type === "parallel" ? "parallel machine finished" : "finished");
  count("complete runs");
  actor.stop();
}

let failures = 0;
for await (const line of createInterface({ input: process.stdin })) {
  const before = { ...counts };
  let difference = compare(line, false);
  if (difference) {
    counts = before;
    count("difference: order of always");
    difference = compare(line, true);
  }
  if (difference && ++failures <= 3) console.error(`${difference}\n${line}\n`);
  count(difference ? "failures" : "runs");
}
console.log(JSON.stringify(counts));
