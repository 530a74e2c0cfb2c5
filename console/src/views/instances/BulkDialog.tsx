import { useMutation } from "@tanstack/react-query";
import { CompactedError, type JsonObject, type Schemas } from "quorate";
import { useEffect, useRef, useState } from "react";
import { Link } from "react-router";
import { eventNames } from "../../api/fields";
import { useClient, useRole } from "../../api/session";
import { writeOnce } from "../../api/writes";
import { DialogButtons, EventInputs, Form, readEvent, SubmitButton } from "../../components/forms";
import { ErrorNotice, Notice } from "../../components/Notice";
import { Dialog } from "../../components/parts";
import { formatCount, plural } from "../../format";
import { tasksOnEntry, toChart } from "../../map";
import { routes } from "../../routes";
import { describeFilter, type Filter } from "./filter";

const MAX_REJECTIONS = 10;
/** These cannot be event names. */
const FORCE = ":force";
const DELETE = ":delete";

/** A dry run or a run, as far as it has come. */
interface Run {
  request: Schemas["Bulk"];
  /**
   * The cursor at which the run starts. It is taken before the dry run, so the run leaves out
   * instances that were created or changed after that began.
   */
  start?: string;
  /** The cursor of the next step, unless all are done. */
  cursor?: string;
  isDry: boolean;
  /** Whether a restore has taken the run back to its start. The counts begin there. */
  hasRestarted?: boolean;
  counts: Schemas["BulkCounts"];
  rejections: Schemas["BulkRejection"][];
}

const NO_PROGRESS = {
  counts: {
    scanned: 0,
    matched: 0,
    committed: 0,
    ignored: 0,
    deferred: 0,
    rejected: 0,
    skipped: 0,
  },
  rejections: [],
};

/** Applies one action to all instances that match a filter, after a dry run and a confirmation. */
export function BulkDialog(props: {
  machine: string;
  definition: JsonObject;
  filter: Filter;
  onClose: () => void;
}) {
  const { machine, filter, onClose } = props;
  const client = useClient();
  const [run, setRun] = useState<Run>();
  const stop = useRef(false);
  useEffect(() => {
    stop.current = false;
    return () => {
      stop.current = true;
    };
  }, []);

  async function beginDryRun(request: Schemas["Bulk"]): Promise<Run> {
    const begin = async (dry_run: boolean) =>
      (await client.bulkStep(machine, { ...request, dry_run, limit: 0 })).cursor ?? undefined;
    const start = await begin(false);
    return { ...NO_PROGRESS, request, start, cursor: await begin(true), isDry: true };
  }

  async function advance(run: Run): Promise<Run> {
    const request = { ...run.request, dry_run: run.isDry, cursor: run.cursor };
    // The cursor makes it safe to repeat a step. With the same key, its counts are the same too.
    const step = await writeOnce(JSON.stringify(["bulk", machine, request]), (identity) =>
      client.bulkStep(machine, { ...request, ...identity }),
    );
    const earlier = step.restarted ? { ...run, ...NO_PROGRESS, hasRestarted: true } : run;
    const counts = { ...earlier.counts };
    for (const name of Object.keys(counts) as (keyof typeof counts)[]) counts[name] += step[name];
    const rejections = [...earlier.rejections, ...step.rejections].slice(0, MAX_REJECTIONS);
    return { ...earlier, cursor: step.cursor ?? undefined, counts, rejections };
  }

  const steps = useMutation({
    async mutationFn(first: Run | Promise<Run>) {
      stop.current = false;
      for (let run = await first; ; run = await advance(run)) {
        setRun(run);
        if (!run.cursor || stop.current) return;
      }
    },
  });

  function back() {
    steps.reset();
    setRun(undefined);
  }

  const scope = describeFilter(filter);
  const affected = run ? run.counts.committed + run.counts.deferred : 0;
  const isConfirming = run?.isDry && !run.cursor && affected > 0;
  // After a restore, the cluster may refuse the cursor. Then the counts no longer hold either.
  const isRefused = steps.error instanceof CompactedError;
  return (
    <Dialog title="Bulk action" onClose={onClose}>
      <p className="break">
        Applies to <b>all</b> instances of {machine}
        {scope && ` ${scope}`}, also those that are not shown.
      </p>
      <div hidden={run !== undefined}>
        <ActionForm
          {...props}
          isPending={steps.isPending}
          onSubmit={(action) => steps.mutate(beginDryRun({ ...filter, ...action, all: !scope }))}
        />
      </div>
      {run?.isDry && run.request.to && (
        <StartedTasks definition={props.definition} state={run.request.to} />
      )}
      {run && !isRefused && <Progress machine={machine} run={run} isRunning={steps.isPending} />}
      <ErrorNotice error={steps.error} />
      {isRefused && run && !run.isDry && (
        <p>
          Some changes of this run may have survived. To finish, start a new bulk action, with a
          filter that excludes the instances that are done.
        </p>
      )}
      {run && (
        <Form
          label="Confirm"
          className="row end"
          onSubmit={() =>
            steps.isPending ||
            steps.mutate(
              isConfirming ? { ...run, ...NO_PROGRESS, cursor: run.start, isDry: false } : run,
            )
          }
        >
          <button
            type="button"
            // biome-ignore lint/a11y/noAutofocus: the focused form has just been hidden
            autoFocus
            onClick={() => {
              if (steps.isPending) stop.current = true;
              else if (run.isDry) back();
              else onClose();
            }}
          >
            {steps.isPending ? "Stop" : run.isDry ? "Back" : "Close"}
          </button>
          {run.cursor && !isRefused && !steps.isPending && (
            <SubmitButton isPending={false}>Continue</SubmitButton>
          )}
          {isConfirming && (
            <SubmitButton isPending={steps.isPending} className="destructive">
              {run.request.delete ? "Delete" : "Change"} {plural(affected, "instance")}
            </SubmitButton>
          )}
        </Form>
      )}
    </Dialog>
  );
}

function ActionForm(props: {
  machine: string;
  definition: JsonObject;
  isPending: boolean;
  onSubmit: (action: Schemas["Bulk"]) => void;
  onClose: () => void;
}) {
  const { definition } = props;
  const isOperator = useRole("operator", props.machine);
  const [action, setAction] = useState("");
  function read(values: Record<string, string>): Schemas["Bulk"] {
    const force = values.reason || undefined;
    if (action === DELETE) return { delete: true, force };
    return action === FORCE ? { to: values.to, force } : readEvent(definition, values);
  }
  return (
    <Form label="Action" onSubmit={(values) => props.onSubmit(read(values))}>
      <label>
        Action
        <select required value={action} onChange={(event) => setAction(event.target.value)}>
          <option value="" />
          {eventNames(definition).map((event) => (
            <option key={event} value={event}>
              Propose {event}
            </option>
          ))}
          {isOperator && <option value={FORCE}>Force a state</option>}
          <option value={DELETE}>Delete</option>
        </select>
      </label>
      {action && !action.startsWith(":") && (
        <EventInputs key={action} definition={definition} event={action} />
      )}
      {action === FORCE && (
        <label>
          Target state
          <select name="to">
            {toChart(definition).states.map(({ path }) => (
              <option key={path}>{path}</option>
            ))}
          </select>
        </label>
      )}
      {isOperator && action.startsWith(":") && (
        <label>
          Reason{action === DELETE && " (only to delete instances that are not in a final state)"}
          <input name="reason" required={action === FORCE} autoComplete="off" />
        </label>
      )}
      <DialogButtons onClose={props.onClose}>
        <SubmitButton isPending={props.isPending}>Dry run</SubmitButton>
      </DialogButtons>
    </Form>
  );
}

/** A forced state starts work outside the cluster, which must not come as a surprise. */
function StartedTasks({ definition, state }: { definition: JsonObject; state: string }) {
  const tasks = tasksOnEntry(toChart(definition), state);
  if (tasks.length === 0) return null;
  return (
    <Notice tone="warn">
      Forcing an instance into {state} starts its {tasks.length === 1 ? "task" : "tasks"}{" "}
      <b>{tasks.join(", ")}</b>, which a worker will run.
    </Notice>
  );
}

function Progress({ machine, run, isRunning }: { machine: string; run: Run; isRunning: boolean }) {
  const { request, isDry, counts } = run;
  const isDone = !run.cursor;
  const action = request.delete ? "delete" : request.to ? `force ${request.to}` : request.event;
  const hasSkipped = !isDry && counts.skipped > 0;
  const end = hasSkipped ? "may be incomplete" : "finished";
  const stage = isDone ? end : isRunning ? "running" : "stopped before the end";
  const be = isDry ? "would be " : "";
  return (
    <>
      <Notice tone={isDry ? "accent" : isDone && !hasSkipped ? "ok" : "warn"}>
        <b>
          {isDry ? "Dry run" : "Run"} of “{action}” {stage}.
        </b>{" "}
        {formatCount(counts.matched)} matched: {formatCount(counts.committed)} {be}
        {request.delete ? "deleted" : "changed"}, {formatCount(counts.ignored)} {be}ignored,{" "}
        {counts.deferred > 0 && `${formatCount(counts.deferred)} ${be}deferred, `}
        {formatCount(counts.rejected)} {be}rejected.
        {!isDone && ` ${formatCount(counts.scanned)} examined.`}
      </Notice>
      {run.hasRestarted && (
        <p>
          The cluster was restored, so the run has gone back to its start. The changes that survived
          are neither repeated nor counted.
        </p>
      )}
      {hasSkipped && (
        <p>
          The run may have left out {plural(counts.skipped, "matching instance")} that changed after
          the dry run began. To finish, start a new bulk action, with a filter that excludes the
          instances that are done.
        </p>
      )}
      {run.rejections.length > 0 && (
        <>
          <h3>{counts.rejected > run.rejections.length ? "Some rejections" : "Rejections"}</h3>
          <ul className="plain">
            {run.rejections.map(({ id, detail }) => (
              <li key={id}>
                <Link to={routes.instance(machine, id)}>{id}</Link>: {detail}
              </li>
            ))}
          </ul>
        </>
      )}
      {!isDry && !isDone && !isRunning && (
        <p className="hint">
          These counts cover only the confirmed steps. Continuing changes no instance twice, but a
          new bulk action might.
        </p>
      )}
      {isDry && isDone && counts.committed + counts.deferred > 0 && (
        <p className="hint">
          This cannot be undone. Instances that have changed since the dry run are left out.
        </p>
      )}
    </>
  );
}
