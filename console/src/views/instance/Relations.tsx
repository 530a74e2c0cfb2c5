import { keepPreviousData, useQuery } from "@tanstack/react-query";
import type { Schemas } from "quorate";
import { useState } from "react";
import { readOptions } from "../../api/health";
import { REFRESH_MS } from "../../api/queries";
import { useClient, useRole } from "../../api/session";
import { describeState } from "../../api/states";
import { useWrite } from "../../api/writes";
import { InstanceLink } from "../../components/InstanceLink";
import { ErrorNotice, Loaded } from "../../components/Notice";
import { Badge, Card, Time } from "../../components/parts";
import { formatCount, plural } from "../../format";
import { TaskError } from "../tasks/TaskDetails";

type Instance = Schemas["Instance"];
type Invocation = Schemas["Invocation"];
type Item = Schemas["InvocationItem"];

/** The number of items that an invocation shows at first. */
const ITEMS = 20;

/** The invocations of an instance, running ones first. A single task is shown as a task instead. */
export const invocationsOf = ({ invocations = [] }: Instance) =>
  invocations.filter(({ machine, total }) => machine || total !== 1);

/** The parent, the invocations, the undo log and the deferred events of an instance, if it has any. */
export function Relations({ instance }: { instance: Instance }) {
  const { parent, deferred = [] } = instance;
  // `Work` shows the spawned children.
  const invoked = invocationsOf(instance).filter(({ spawned }) => !spawned);
  const moreDeferred = (instance.deferred_count ?? 0) - deferred.length;
  return (
    <>
      {parent && (
        <Card title="Parent">
          <p className="break">
            <InstanceLink {...parent} />{" "}
            {parent.waiting ? "waits for this instance." : "no longer waits for this instance."}
          </p>
        </Card>
      )}
      {invoked.length > 0 && (
        <Card title="Invocations">
          <Invocations instance={instance} invocations={invoked} />
        </Card>
      )}
      <UndoLog instance={instance} />
      {deferred.length > 0 && (
        <Card title="Deferred events">
          {deferred.map(({ event, time_ms, actor }, index) => (
            <p key={index}>
              <Badge>{event}</Badge> since <Time ms={time_ms} /> {actor && `by ${actor}`}
            </p>
          ))}
          {moreDeferred > 0 && <p className="hint">And {formatCount(moreDeferred)} more.</p>}
        </Card>
      )}
    </>
  );
}

/** The runs that a `compensate` state would undo, in the order in which it would undo them. */
export function UndoLog({ instance: { undo_log: runs = [] } }: { instance: Instance }) {
  if (runs.length === 0) return null;
  return (
    <Card title="Undo log">
      <ol className="plain">
        {runs.map(({ invocation, name, undo, entries, open_items }) => (
          <li key={invocation} className="break">
            <b>{name}</b>: {formatCount(entries)} to undo with <code>{undo}</code>
            {open_items > 0 && `, ${formatCount(open_items)} still open`}
          </li>
        ))}
      </ol>
    </Card>
  );
}

export function Progress({ invocation }: { invocation: Invocation }) {
  const { name, state, status, total, running, completed, failed, incidents, error } = invocation;
  const title = state ? `${name} in ${state}` : name;
  const parts = [
    `${formatCount(completed)} of ${formatCount(total)} completed`,
    running > 0 && `${formatCount(running)} running`,
    failed > 0 && `${formatCount(failed)} failed or cancelled`,
    incidents > 0 && plural(incidents, "incident"),
    status !== "running" && status,
  ];
  return (
    <>
      <div className="row spread">
        <span className="break">
          <b>{title}</b>: {parts.filter(Boolean).join(", ")}
        </span>
        {status !== "ended" && (
          <progress aria-label={title} max={total || 1} value={completed + failed} />
        )}
      </div>
      {error && <TaskError error={error} />}
    </>
  );
}

function Invocations({ instance, invocations }: { instance: Instance; invocations: Invocation[] }) {
  return invocations.map((invocation) => (
    <InvocationDetails key={invocation.number} instance={instance} invocation={invocation} />
  ));
}

function InvocationDetails(props: { instance: Instance; invocation: Invocation }) {
  const { invocation } = props;
  const [isOpen, setOpen] = useState(invocation.status !== "ended");
  return (
    <div>
      <Progress invocation={invocation} />
      <details open={isOpen} onToggle={(event) => setOpen(event.currentTarget.open)}>
        <summary>{invocation.machine ? "Children" : "Tasks"}</summary>
        {isOpen && <Items {...props} />}
      </details>
    </div>
  );
}

export function Items({
  instance: { machine, id },
  invocation,
}: {
  instance: Instance;
  invocation: Invocation;
}) {
  const client = useClient();
  const [limit, setLimit] = useState(ITEMS);
  const query = useQuery({
    // The counts are part of the key, so that the list is read again as soon as they change.
    queryKey: ["children", machine, id, limit, invocation],
    async queryFn(context) {
      const options = { ...readOptions(context), invocation: invocation.number };
      const items: Item[] = [];
      for await (const item of client.children(machine, id, options)) {
        // One more than is shown tells whether there are more.
        if (items.push(item) > limit) break;
      }
      return items;
    },
    refetchInterval: REFRESH_MS,
    placeholderData: keepPreviousData,
  });
  return (
    <Loaded query={query}>
      {(items) => (
        <>
          <ul className="tree">
            {items.slice(0, limit).map((item) => (
              <Child key={item.index} item={item} />
            ))}
          </ul>
          {items.length > limit && (
            <button type="button" onClick={() => setLimit(4 * limit)}>
              Show more
            </button>
          )}
        </>
      )}
    </Loaded>
  );
}

const TONES = {
  running: "accent",
  cancelling: "warn",
  cancelled: undefined,
  completed: undefined,
  failed: "danger",
  not_started: undefined,
  unknown: "warn",
  incident: "danger",
} as const;

function Child({ item }: { item: Item }) {
  const { machine, task, id, index, status, error } = item;
  const [isOpen, setOpen] = useState(false);
  const child = machine && id ? { machine, id } : undefined;
  return (
    <li>
      <div className="row">
        <span className="break">
          {child ? <InstanceLink {...child} /> : `${machine ?? task} ${index}`}
        </span>
        <Badge tone={TONES[status]}>{status.replace("_", " ")}</Badge>
        {child && (
          <button type="button" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
            Details
          </button>
        )}
        {child && status === "cancelling" && <Abandon {...child} />}
      </div>
      {error && <p className="hint">{[error.code, error.message].filter(Boolean).join(": ")}</p>}
      {child && isOpen && <Subtree {...child} />}
    </li>
  );
}

function Subtree({ machine, id }: { machine: string; id: string }) {
  const client = useClient();
  const query = useQuery({
    queryKey: ["subtree", machine, id],
    queryFn: (context) => client.get(machine, id, readOptions(context)),
    refetchInterval: REFRESH_MS,
  });
  return (
    <Loaded query={query}>
      {(instance) => (
        <>
          <p className="hint">In {describeState(instance.state)}.</p>
          <Invocations instance={instance} invocations={invocationsOf(instance)} />
        </>
      )}
    </Loaded>
  );
}

function Abandon({ machine, id }: { machine: string; id: string }) {
  const client = useClient();
  const abandon = useWrite(["abandon", machine, id], (_: undefined, identity) =>
    client.abandon(machine, id, identity),
  );
  if (!useRole("operator", machine)) return null;
  return (
    <>
      <button type="button" disabled={abandon.isPending} onClick={() => abandon.mutate(undefined)}>
        Abandon
      </button>
      <ErrorNotice error={abandon.error} />
    </>
  );
}
