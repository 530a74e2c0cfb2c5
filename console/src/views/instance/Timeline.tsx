import type { HistoryRecord, JsonObject, Schemas } from "quorate";
import { Age, waitingSince } from "../../components/Age";
import { Change } from "../../components/Change";
import { InstanceLink } from "../../components/InstanceLink";
import { Badge, Time } from "../../components/parts";
import { Values } from "../../components/Values";
import { formatDuration, formatValue, plural } from "../../format";
import { UNDONE } from "../../map";
import { Attempts } from "../tasks/TaskDetails";

type Current = Schemas["Instance"];
type Move = Extract<HistoryRecord, { to: string }>;

const isMove = (record: HistoryRecord): record is Move =>
  record.outcome !== "rejected" && "to" in record;

/** The transitions of a history, for the diagram. */
export const pathOf = (records: HistoryRecord[]) =>
  records
    .filter(isMove)
    .filter((it) => it.outcome !== "migrated" && !("event" in it && it.event === UNDONE))
    .map((record) => ({ from: "from" in record ? record.from : undefined, to: record.to }));

/** The time from one transition to the next. */
interface Stay {
  move: Move;
  start: number;
  ms: number;
  isOpen: boolean;
}

/** Leaves out the stay in a final state, which never ends. */
function staysOf(records: HistoryRecord[], instance: Current, now: number): Stay[] {
  const since = waitingSince(instance);
  // Neither a migration that keeps the state ends a stay, nor what has happened within the last one.
  const moves = records.filter(isMove).filter((it, index, all) => {
    const stays = it.to === all[index - 1]?.to;
    return !stays || (it.time_ms <= since && (it.outcome !== "migrated" || it.time_ms === since));
  });
  return moves.slice(0, instance.final ? -1 : undefined).map((move, index) => {
    const next = moves[index + 1];
    const [start, end] = next ? [move.time_ms, next.time_ms] : [since, now];
    return { move, start, ms: Math.max(0, end - start), isOpen: !next };
  });
}

function Length({ stay: { start, ms, isOpen } }: { stay: Stay }) {
  return isOpen ? <Age since={start} now={start + ms} /> : formatDuration(ms);
}

/** The time in one state. The current stay is not added to earlier ones, so that it is the age. */
function Total({ stays }: { stays: Stay[] }) {
  const ended = stays.filter((it) => !it.isOpen);
  const open = stays.find((it) => it.isOpen);
  return (
    <span className="number">
      {ended.length > 0 && formatDuration(ended.reduce((sum, { ms }) => sum + ms, 0))}
      {ended.length > 0 && open && " + "}
      {open && <Length stay={open} />}
    </span>
  );
}

/** One lane for each state, with a bar for each stay in it. */
function Lanes({ stays }: { stays: Stay[] }) {
  const start = Math.min(...stays.map((stay) => stay.start));
  const span = Math.max(1, ...stays.map((stay) => stay.start + stay.ms - start));
  const percent = (ms: number) => `${(100 * ms) / span}%`;
  return (
    <ul className="lanes" aria-label="Time in each state">
      {[...Map.groupBy(stays, ({ move }) => move.to)].map(([state, own]) => (
        <li key={state}>
          <span className="break">{state}</span>
          <span className="bar">
            {own.map((stay) => (
              <span
                key={stay.move.revision}
                className={stay.isOpen ? "open" : undefined}
                style={{ left: percent(stay.start - start), width: percent(stay.ms) }}
              />
            ))}
          </span>
          <Total stays={own} />
        </li>
      ))}
    </ul>
  );
}

function ContextChanges({ before, after }: { before: JsonObject; after: JsonObject }) {
  const old = new Map(Object.entries(before));
  const current = new Map(Object.entries(after));
  const changed = [...new Set([...old.keys(), ...current.keys()])].filter(
    (name) => JSON.stringify(old.get(name)) !== JSON.stringify(current.get(name)),
  );
  return (
    <dl className="values">
      {changed.map((name) => (
        <div key={name}>
          <dt>ctx.{name}</dt>
          <dd>
            {old.has(name) && <del>{formatValue(old.get(name))}</del>}{" "}
            {current.has(name) && <ins>{formatValue(current.get(name))}</ins>}
          </dd>
        </div>
      ))}
    </dl>
  );
}

function EndedTask({ task, outcome, attempts }: Schemas["EndedTask"]) {
  const last = attempts.at(-1);
  const text = `Task ${task} ${outcome === "resolved" ? "resolved by an operator" : outcome}`;
  if (!last) return <p className="hint">{text}</p>;
  return (
    <Attempts summary={`${text} after ${plural(last.attempt, "attempt")}`} attempts={attempts} />
  );
}

/** A history, newest first, below the timers that are pending at `now`. */
export function Timeline(props: { instance: Current; records: HistoryRecord[]; now: number }) {
  const { instance, records, now } = props;
  const stays = staysOf(records, instance, now);
  const stayAfter = new Map<HistoryRecord, Stay>(stays.map((stay) => [stay.move, stay]));
  const timers = (instance.timers ?? []).toSorted((a, b) => b.deadline_ms - a.deadline_ms);

  // Unknown before the first record, unless that is the creation.
  let context: JsonObject | undefined = records[0]?.outcome === "created" ? {} : undefined;
  const items = records.map((record, index) => {
    const before = context;
    const stay = stayAfter.get(record);
    context = record.context ?? context;
    return (
      <li key={index} className={record.outcome}>
        <div className="row spread">
          <span className="break">
            <Change record={record} />
          </span>
          <span className="hint">
            <Time ms={record.time_ms} />
          </span>
        </div>
        <p className="hint">
          {[
            record.actor && `by ${record.actor}`,
            record.signed && "signed",
            record.deferred_ms != null && "deferred",
            record.created_ms != null && "imported",
            record.outcome === "incident" && `incident ${record.incident}`,
            isMove(record) && `revision ${record.revision}`,
          ]
            .filter(Boolean)
            .join(" · ")}
          {stay && (
            <>
              {" · "}
              <Length stay={stay} /> in {stay.move.to}
              {stay.isOpen && " so far"}
            </>
          )}
        </p>
        {record.cause && (
          <p className="hint break">
            Caused by {record.cause.kind === "parent" ? "its parent" : "a message from"}{" "}
            <InstanceLink {...record.cause} />, revision {record.cause.revision}
          </p>
        )}
        {record.data && <Values values={record.data} />}
        {before && record.context && <ContextChanges before={before} after={record.context} />}
        {record.tasks?.map((task) => (
          <EndedTask key={task.id} {...task} />
        ))}
      </li>
    );
  });

  return (
    <>
      {stays.length > 0 && <Lanes stays={stays} />}
      <ol className="timeline" aria-label="History">
        {timers.map(({ name, state, deadline_ms }) => (
          <li key={`${state} ${name}`} className="pending">
            <div className="row spread">
              <span className="break">
                <Badge tone="warn">timer {name}</Badge>{" "}
                {deadline_ms > now ? `fires in ${formatDuration(deadline_ms - now)}` : "is due"}
              </span>
              <span className="hint">
                <Time ms={deadline_ms} />
              </span>
            </div>
          </li>
        ))}
        {items.reverse()}
      </ol>
    </>
  );
}
