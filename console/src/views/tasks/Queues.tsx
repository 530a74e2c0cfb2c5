// The task queues of a machine, with the controls of an operator.

import type { Schemas } from "quorate";
import { useState } from "react";
import { Link } from "react-router";
import { useClient, useRole } from "../../api/session";
import { isUnpolled, STATUSES, type TaskQueue } from "../../api/tasks";
import { useWrite } from "../../api/writes";
import { DialogButtons, Form, SubmitButton } from "../../components/forms";
import { ErrorNotice } from "../../components/Notice";
import { Badge, Card, Dialog, Table } from "../../components/parts";
import { formatCount, formatDuration } from "../../format";
import { routes } from "../../routes";

const COLUMNS = [
  "Task",
  "#Ready",
  "#Running",
  "#Scheduled",
  "#Failed",
  "#Cancelling",
  "#Completed",
  "#Wait",
  "#Run",
  "#Workers",
];

function useQueueUpdate(machine: string) {
  const client = useClient();
  type Update = Schemas["UpdateTaskQueue"] & { task: string };
  return useWrite(["update-queue", machine], ({ task, ...change }: Update, identity) =>
    client.tasks.updateQueue(machine, task, { ...change, ...identity }),
  );
}

export function Queues(props: { machine: string; queues: TaskQueue[]; now: number }) {
  const { machine, queues, now } = props;
  const isOperator = useRole("operator", machine);
  const update = useQueueUpdate(machine);
  const client = useClient();
  const isPaused = queues.some((queue) => queue.machine_paused);
  const pause = useWrite(["pause-tasks", machine], (paused: boolean, identity) =>
    paused ? client.tasks.pause(machine, identity) : client.tasks.resume(machine, identity),
  );
  const [toLimit, setToLimit] = useState<TaskQueue>();
  return (
    <Card
      title="Queues"
      actions={
        isOperator && (
          <button type="button" onClick={({ detail }) => detail > 1 || pause.mutate(!isPaused)}>
            {isPaused ? "Resume all" : "Pause all"}
          </button>
        )
      }
    >
      <Table label="Task queues" columns={isOperator ? [...COLUMNS, "Actions"] : COLUMNS}>
        {queues.map((queue) => (
          <tr key={queue.task}>
            <QueueCells queue={queue} now={now} />
            {isOperator && (
              <td>
                <div className="row">
                  <button
                    type="button"
                    // The second click of a double click would undo the first.
                    onClick={({ detail }) =>
                      detail > 1 || update.mutate({ task: queue.task, paused: !queue.paused })
                    }
                  >
                    {queue.paused ? "Resume" : "Pause"}
                  </button>
                  <button type="button" onClick={() => setToLimit(queue)}>
                    Limits…
                  </button>
                </div>
              </td>
            )}
          </tr>
        ))}
      </Table>
      <p className="hint">
        A scheduled task waits for its next attempt. Wait and run are the median times until an
        attempt starts, and until it ends.
        {isPaused && " The machine is paused, so the tasks of later versions will be too."}
      </p>
      <ErrorNotice error={update.error ?? pause.error} />
      {toLimit && <LimitsDialog queue={toLimit} onClose={() => setToLimit(undefined)} />}
    </Card>
  );
}

function QueueCells({ queue, now }: { queue: TaskQueue; now: number }) {
  const { machine, task, counts, overrides } = queue;
  return (
    <>
      <td className="wrap">
        <Link to={routes.tasks(machine, { task })}>{task}</Link>{" "}
        {queue.paused && <Badge tone="warn">paused</Badge>}
        {queue.has_suspects && <Badge tone="warn">suspects run one per worker</Badge>}
        {isUnpolled(queue, now) && <Badge tone="warn">no worker</Badge>}
        <p className="hint">
          {describeLimits(queue)}
          {(overrides.concurrency || overrides.rate) && " (overridden)"}
        </p>
      </td>
      {STATUSES.map((status) => (
        <td key={status} className="number">
          {counts[status] > 0 ? (
            <Link
              className={status === "failed" ? "bad" : undefined}
              to={routes.tasks(machine, { task, status })}
            >
              {formatCount(counts[status])}
            </Link>
          ) : (
            0
          )}
        </td>
      ))}
      <td className="number">{formatCount(queue.completed)}</td>
      <Median durations={queue.wait} />
      <Median durations={queue.run} />
      <td className="number">
        <Link to={routes.workers({ machine })}>{formatCount(queue.workers)}</Link>
      </td>
    </>
  );
}

function Median({ durations: { median_ms, p90_ms } }: { durations: Schemas["TaskDurations"] }) {
  return (
    <td
      className="number"
      title={p90_ms == null ? undefined : `90th percentile: ${formatDuration(p90_ms)}`}
    >
      {median_ms == null ? "–" : formatDuration(median_ms)}
    </td>
  );
}

function describeLimits({ limits: { concurrency, rate }, ordered }: TaskQueue): string {
  const parts = [
    concurrency?.max && `${formatCount(concurrency.max)} concurrent`,
    concurrency?.per_key && `${formatCount(concurrency.per_key)} concurrent per key`,
    rate?.max && `${formatCount(rate.max)} in ${formatDuration(rate.per_ms)}`,
    rate?.per_key && `${formatCount(rate.per_key)} in ${formatDuration(rate.per_ms)} per key`,
    ordered && "ordered",
  ];
  return parts.filter(Boolean).join(", ");
}

function readLimits(values: Record<string, string>): Schemas["TaskLimits"] {
  const limit = (name: string) => {
    const max = Number(values[name]) || undefined;
    const per_key = Number(values[`${name}_per_key`]) || undefined;
    return max || per_key ? { max, per_key } : undefined;
  };
  const rate = limit("rate");
  const per_ms = Math.round(1000 * Number(values.seconds));
  return { concurrency: limit("concurrency"), rate: rate && { ...rate, per_ms } };
}

function LimitsDialog({ queue, onClose }: { queue: TaskQueue; onClose: () => void }) {
  const { machine, task } = queue;
  const { concurrency, rate } = queue.overrides;
  const update = useQueueUpdate(machine);
  const count = (label: string, name: string, value: number | null | undefined) => (
    <label>
      {label}
      <input type="number" name={name} min={1} defaultValue={value ?? undefined} />
    </label>
  );
  return (
    <Dialog title={`Override the limits of ${task}`} onClose={onClose}>
      <Form
        label="Limits"
        onSubmit={(values) =>
          update.mutate({ task, overrides: readLimits(values) }, { onSuccess: onClose })
        }
      >
        <p>
          In effect: {describeLimits(queue) || "no limits"}. An empty field keeps the limit of the
          definition, but the two limits on starts are replaced together.
        </p>
        <div className="row fields">
          {count("Concurrent tasks", "concurrency", concurrency?.max)}
          {count("Running per key", "concurrency_per_key", concurrency?.per_key)}
        </div>
        <div className="row fields">
          {count("Starts in total", "rate", rate?.max)}
          {count("Starts per key", "rate_per_key", rate?.per_key)}
          <label>
            Within seconds
            <input
              type="number"
              name="seconds"
              required
              min={0.001}
              step="any"
              defaultValue={(queue.limits.rate?.per_ms ?? 1000) / 1000}
            />
          </label>
        </div>
        <ErrorNotice error={update.error} />
        <DialogButtons onClose={onClose}>
          <SubmitButton isPending={update.isPending}>Save</SubmitButton>
        </DialogButtons>
      </Form>
    </Dialog>
  );
}
