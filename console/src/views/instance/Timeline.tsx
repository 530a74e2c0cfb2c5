import type { HistoryRecord, JsonObject, Schemas } from "quorate";
import { Link } from "react-router";
import { outerState } from "../../api/states";
import { Change } from "../../components/Change";
import { InstanceLink } from "../../components/InstanceLink";
import { Badge, Time } from "../../components/parts";
import { Values } from "../../components/Values";
import { formatBytes, formatDuration, formatValue, plural } from "../../format";
import { routes } from "../../routes";
import { Attempts } from "../tasks/TaskDetails";
import { isMove, Lanes, Length, type Stay, staysOf } from "./Lanes";

type Current = Schemas["Instance"];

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

/** The data of a message or the input of a task. The history keeps only the size of a large one. */
function recorded(values?: JsonObject | null, omittedBytes?: number | null) {
  if (omittedBytes)
    return <p className="hint">{formatBytes(omittedBytes)} of data, not recorded</p>;
  return values && Object.keys(values).length > 0 && <Values values={values} />;
}

function EndedTask({ task, outcome, attempts, input, omitted_bytes }: Schemas["EndedTask"]) {
  const last = attempts.at(-1);
  const text = `Task ${task} ${outcome === "resolved" ? "resolved by an operator" : outcome}`;
  const shownInput = recorded(input, omitted_bytes);
  if (!last && !shownInput) return <p className="hint">{text}</p>;
  const summary = last ? `${text} after ${plural(last.attempt, "attempt")}` : text;
  return (
    <Attempts summary={summary} attempts={attempts}>
      {shownInput && <div className="effect">Input {shownInput}</div>}
    </Attempts>
  );
}

/** The messages that a change of an instance of `machine` has sent, and the work that it has spawned. */
function Effects({ machine, record }: { machine: string; record: HistoryRecord }) {
  return (
    <>
      {record.sent?.map((message, index) => (
        <div key={index} className="effect">
          Sent <Badge>{message.event}</Badge> to <InstanceLink {...message} />
          {recorded(message.data, message.omitted_bytes)}
        </div>
      ))}
      {record.spawned?.map(({ invocation, name, task, machine: child, id }) => (
        <p key={invocation} className="effect">
          Spawned {task ? "task" : "child"}{" "}
          {task && <Link to={routes.tasks(machine, { task })}>{task}</Link>}
          {child && (id ? <InstanceLink machine={child} id={id} /> : child)}
          {name !== (task ?? child) && ` as ${name}`}
        </p>
      ))}
    </>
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
              <Length stay={stay} /> in {outerState(stay.move.to)}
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
        <Effects machine={instance.machine} record={record} />
      </li>
    );
  });

  return (
    <>
      <Lanes {...{ instance, records, stays, now }} />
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
