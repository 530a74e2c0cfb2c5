import { keepPreviousData, useQuery } from "@tanstack/react-query";
import type { Schemas } from "quorate";
import { useState } from "react";
import { Link } from "react-router";
import { readOptions } from "../../api/health";
import { collect, REFRESH_MS } from "../../api/queries";
import { useClient, useRole } from "../../api/session";
import { useWrite } from "../../api/writes";
import { ErrorNotice, Loaded, Notice } from "../../components/Notice";
import { Badge, Card, Time } from "../../components/parts";
import { formatCount } from "../../format";
import { routes } from "../../routes";

type Instance = Schemas["Instance"];
type Item = Schemas["FanOutItem"];

/** The number of children that an instance shows at first. */
const CHILDREN = 20;

export function InstanceLink({ machine, id }: { machine: string; id: string }) {
  return <Link to={routes.instance(machine, id)}>{`${machine}/${id}`}</Link>;
}

/** The parent, the children and the deferred events of an instance, if it has any. */
export function Relations({ instance }: { instance: Instance }) {
  const { parent, fan_outs = [], deferred = [] } = instance;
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
      {fan_outs.length > 0 && (
        <Card title="Children">
          <Children instance={instance} />
        </Card>
      )}
      {deferred.length > 0 && (
        <Card title="Deferred events">
          {deferred.map(({ event, time_ms, actor }, index) => (
            <p key={index}>
              <Badge>{event}</Badge> since <Time ms={time_ms} /> {actor && `by ${actor}`}
            </p>
          ))}
        </Card>
      )}
    </>
  );
}

export function Progress({ fanOut }: { fanOut: Schemas["FanOut"] }) {
  const { machine, task, state, status, total, running, completed, failed, problem } = fanOut;
  const name = `${machine ?? task} in ${state}`;
  const parts = [
    `${formatCount(completed)} of ${formatCount(total)} completed`,
    running > 0 && `${formatCount(running)} running`,
    failed > 0 && `${formatCount(failed)} failed`,
    status === "stopping" && "stopping",
  ];
  return (
    <>
      <div className="row spread">
        <span className="break">
          <b>{name}</b>: {parts.filter(Boolean).join(", ")}
        </span>
        <progress aria-label={name} max={total || 1} value={total ? completed + failed : 1} />
      </div>
      {problem && <Notice tone="danger">It cannot go on: {problem}.</Notice>}
    </>
  );
}

function Children({ instance: { machine, id, fan_outs = [] } }: { instance: Instance }) {
  const client = useClient();
  const [limit, setLimit] = useState(CHILDREN);
  const query = useQuery({
    // The counts are part of the key, so that the list is read again as soon as they change.
    queryKey: ["children", machine, id, limit, fan_outs],
    queryFn: (context) => collect(client.children(machine, id, readOptions(context)), limit + 1),
    refetchInterval: REFRESH_MS,
    placeholderData: keepPreviousData,
  });
  return (
    <Loaded query={query}>
      {(items) => (
        <>
          {fan_outs.map((fanOut) => (
            <div key={fanOut.number}>
              <Progress fanOut={fanOut} />
              <ul className="tree">
                {items
                  .slice(0, limit)
                  .filter((item) => item.fan_out === fanOut.number)
                  .map((item) => (
                    <Child key={item.index} item={item} />
                  ))}
              </ul>
            </div>
          ))}
          {items.length > limit && (
            <button type="button" onClick={() => setLimit(4 * limit)}>
              Show more children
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
  cancel_rejected: "danger",
  completed: undefined,
  failed: "danger",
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
        {child && status === "cancel_rejected" && <Abandon {...child} />}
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
          <p className="hint">In {instance.state}.</p>
          {instance.fan_outs && <Children instance={instance} />}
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
