// The top of the timeline: when the instance was in which state, and when its tasks ran.

import type { HistoryRecord, Schemas } from "quorate";
import { type ReactNode, useState } from "react";
import { outerState, regionsOf } from "../../api/states";
import { Age, waitingSince } from "../../components/Age";
import { formatDuration, plural } from "../../format";

type Current = Schemas["Instance"];
type Move = Extract<HistoryRecord, { to: string }>;

/** The number of tasks that have a lane at first. */
const TASKS = 10;

export const isMove = (record: HistoryRecord): record is Move =>
  record.outcome !== "rejected" && "to" in record;

/** The time from one transition to the next. A parallel state counts as one state. */
export interface Stay {
  move: Move;
  start: number;
  ms: number;
  isOpen: boolean;
}

/** Leaves out the stay in a final state, which never ends. */
export function staysOf(records: HistoryRecord[], instance: Current, now: number): Stay[] {
  const since = waitingSince(instance);
  const moves = records.filter(isMove).filter((it, index, all) => {
    const previous = all[index - 1];
    if (!previous || outerState(it.to) !== outerState(previous.to)) return true;
    if (instance.final && it.to === instance.state) return false;
    // A move within a region continues the stay. So does a migration that keeps the state, and
    // all that has happened within the last stay.
    if (it.to !== outerState(it.to)) return it.time_ms === since && previous.time_ms < since;
    return it.time_ms <= since && (it.outcome !== "migrated" || it.time_ms === since);
  });
  return moves.slice(0, instance.final ? -1 : undefined).map((move, index) => {
    const next = moves[index + 1];
    const [start, end] = next ? [move.time_ms, next.time_ms] : [since, now];
    return { move, start, ms: Math.max(0, end - start), isOpen: !next };
  });
}

export function Length({ stay: { start, ms, isOpen } }: { stay: Omit<Stay, "move"> }) {
  return isOpen ? <Age since={start} now={start + ms} /> : formatDuration(ms);
}

interface Bar {
  start: number;
  end: number;
  className?: string;
  title?: string;
  text?: string;
}

interface Lane {
  key: string;
  kind: "state" | "region" | "task";
  name: string;
  bars: Bar[];
  summary: ReactNode;
}

/** One lane for each state, with a bar for each stay in it. Adjacent past stays share a bar. */
function stateLanes(stays: Stay[]): Lane[] {
  return [...Map.groupBy(stays, ({ move }) => outerState(move.to))].map(([name, own]) => {
    const ended = own.filter((it) => !it.isOpen);
    const open = own.find((it) => it.isOpen);
    const bars: Bar[] = [];
    for (const { start, ms, isOpen } of own) {
      const last = bars.at(-1);
      if (last?.end === start && !isOpen) last.end += ms;
      else bars.push({ start, end: start + ms, className: isOpen ? "open" : undefined });
    }
    // The current stay is not added to earlier ones, so that it is the age.
    const summary = (
      <>
        {ended.length > 0 && formatDuration(ended.reduce((sum, { ms }) => sum + ms, 0))}
        {ended.length > 0 && open && " + "}
        {open && <Length stay={open} />}
      </>
    );
    return { key: name, kind: "state", name, bars, summary };
  });
}

/** One lane for each region of the state `parallel`, with a bar for each stay in a leaf. */
function regionLanes(parallel: string, moves: Move[], instance: Current, now: number): Lane[] {
  const lanes = new Map<string, Bar[]>();
  for (const [index, { to, time_ms: start }] of moves.entries()) {
    if (outerState(to) !== parallel) continue;
    const next = moves[index + 1];
    const end = next?.time_ms ?? now;
    for (const { name, leaf } of regionsOf(to)) {
      const bars = lanes.get(name) ?? [];
      const last = bars.at(-1);
      const continued = last?.text === leaf && last.end === start ? bars.pop() : undefined;
      const bar = { start: continued?.start ?? start, end, text: leaf };
      const title = `${leaf} for ${formatDuration(end - bar.start)}`;
      bars.push({ ...bar, title, className: next ? undefined : "open" });
      lanes.set(name, bars);
    }
  }
  const current = outerState(instance.state) === parallel ? instance.regions : undefined;
  return [...lanes].map(([name, bars]) => {
    const since = current?.find((it) => it.name === name)?.since_ms;
    const summary = since !== undefined && (
      <>
        {bars.at(-1)?.text} for <Age since={since} now={now} />
      </>
    );
    return { key: `${parallel}.${name}`, kind: "region", name, bars, summary };
  });
}

/** One lane for each task, oldest first. Its attempts lie on a bar that begins at its creation. */
function taskLanes(records: HistoryRecord[], instance: Current, now: number): Lane[] {
  const ended = records.flatMap(({ tasks = [], time_ms: end }) =>
    tasks.map((task) => ({ ...task, status: task.outcome, end, running: undefined })),
  );
  const open = (instance.tasks ?? []).map((it) => ({ ...it, end: now, running: it.started_ms }));
  // A cancelled task is in both lists until its worker has stopped.
  const tasks = [...new Map([...ended, ...open].map((task) => [task.id, task])).values()];
  return tasks
    .sort((a, b) => a.created_ms - b.created_ms)
    .map(({ id, task, status, created_ms: start, end, attempts, running }) => {
      const bars: Bar[] = [
        { start, end, className: "waiting" },
        ...attempts.map(({ attempt, started_ms, ended_ms, outcome }) => ({
          start: started_ms,
          end: ended_ms,
          className: outcome,
          title: `Attempt ${attempt} ${outcome} after ${formatDuration(ended_ms - started_ms)}`,
        })),
        ...(running == null ? [] : [{ start: running, end, className: "open", title: "Running" }]),
      ];
      const stay = { start, ms: end - start, isOpen: open.some((it) => it.id === id) };
      const summary = (
        <>
          {status}, <Length stay={stay} />
        </>
      );
      return { key: id, kind: "task", name: task, bars, summary };
    });
}

export function Lanes(props: {
  instance: Current;
  records: HistoryRecord[];
  stays: Stay[];
  now: number;
}) {
  const { instance, records, stays, now } = props;
  const [showsAll, setShowsAll] = useState(false);
  const moves = records.filter(isMove);
  const tasks = taskLanes(records, instance, now);
  const shownTasks = showsAll ? tasks : tasks.slice(-TASKS);
  const lanes = [
    ...stateLanes(stays).flatMap((it) => [it, ...regionLanes(it.name, moves, instance, now)]),
    ...shownTasks,
  ];
  if (lanes.length === 0) return null;

  const all = lanes.flatMap(({ bars }) => bars);
  const origin = Math.min(...all.map(({ start }) => start));
  const span = Math.max(1, ...all.map(({ end }) => end - origin));
  const percent = (ms: number) => `${(100 * Math.max(0, ms)) / span}%`;
  return (
    <>
      <ul className="lanes" aria-label="Time in each state and task">
        {lanes.map(({ key, kind, name, bars, summary }) => (
          <li key={`${kind} ${key}`} className={`lane-${kind}`}>
            <span className="break">{kind === "task" ? `Task ${name}` : name}</span>
            <span className="bar">
              {bars.map(({ start, end, text, ...rest }, index) => (
                <span
                  key={index}
                  {...rest}
                  style={{ left: percent(start - origin), width: percent(end - start) }}
                >
                  {text && <span>{text}</span>}
                </span>
              ))}
            </span>
            <span className="number">{summary}</span>
          </li>
        ))}
      </ul>
      {tasks.length > shownTasks.length && (
        <button type="button" onClick={() => setShowsAll(true)}>
          Show {plural(tasks.length - shownTasks.length, "earlier task")}
        </button>
      )}
    </>
  );
}
