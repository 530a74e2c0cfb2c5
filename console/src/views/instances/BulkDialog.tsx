import type { BulkJob, BulkOptions, JsonObject, Schemas } from "quorate";
import { useState } from "react";
import { Link } from "react-router";
import { eventNames } from "../../api/fields";
import { useBulkJob } from "../../api/jobs";
import { useClient, useRole } from "../../api/session";
import {
  DialogButtons,
  EventInputs,
  Form,
  readEvent,
  SkipUndo,
  SubmitButton,
} from "../../components/forms";
import { ErrorNotice, Notice } from "../../components/Notice";
import { Dialog } from "../../components/parts";
import { formatCount, plural } from "../../format";
import { tasksOnEntry, toChart } from "../../map";
import { routes } from "../../routes";
import { describeFilter, type Filter, toOptions } from "./filter";

/** These cannot be event names. */
const FORCE = ":force";
const DELETE = ":delete";

/** Applies one action to all instances that match a filter, after a dry run and a confirmation. */
export function BulkDialog(props: {
  machine: string;
  definition: JsonObject;
  filter: Filter;
  onClose: () => void;
}) {
  const { machine, filter, onClose } = props;
  const client = useClient();
  const { preview, start, job, error, reset } = useBulkJob(
    ["bulk", machine],
    (request: Schemas["Bulk"], options) =>
      client.bulk(machine, { ...request, ...options } as BulkOptions),
  );
  const { data: plan, variables: request } = preview;
  const scope = describeFilter(filter);
  const affected = plan && !job ? plan.changed + plan.deferred : 0;
  return (
    <Dialog title="Bulk action" onClose={onClose}>
      <p className="break">
        Applies to <b>all</b> instances of {machine}
        {scope && ` ${scope}`}, also those that are not shown.
      </p>
      <div hidden={plan !== undefined}>
        <ActionForm
          {...props}
          isPending={preview.isPending}
          onSubmit={(action) => preview.mutate({ ...toOptions(filter), ...action, all: !scope })}
        />
      </div>
      {plan && !job && request?.to && (
        <ForcedState definition={props.definition} state={request.to} />
      )}
      {plan && <Progress job={job ?? plan} />}
      {affected > 0 && (
        <p className="hint">
          This cannot be undone. The job applies the filter again, so it includes instances that
          have come to match since the dry run.
        </p>
      )}
      <ErrorNotice error={error} />
      {plan && request && (
        <Form label="Confirm" className="row end" onSubmit={() => start.mutate(request)}>
          <button
            type="button"
            // biome-ignore lint/a11y/noAutofocus: the focused form has just been hidden
            autoFocus
            onClick={start.isIdle ? reset : onClose}
          >
            {start.isIdle ? "Back" : "Close"}
          </button>
          {affected > 0 && (
            <SubmitButton isPending={start.isPending} className="destructive">
              {request.delete ? "Delete" : "Change"} {plural(affected, "instance")}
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
    const skip_undo = values.skipUndo ? true : undefined;
    if (action === DELETE) return { delete: true, force, skip_undo };
    return action === FORCE ? { to: values.to, force, skip_undo } : readEvent(definition, values);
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
      {isOperator && action.startsWith(":") && <SkipUndo />}
      <DialogButtons onClose={props.onClose}>
        <SubmitButton isPending={props.isPending}>Dry run</SubmitButton>
      </DialogButtons>
    </Form>
  );
}

/** The effects of forcing that must not come as a surprise, such as work outside the cluster. */
function ForcedState({ definition, state }: { definition: JsonObject; state: string }) {
  const chart = toChart(definition);
  const tasks = tasksOnEntry(chart, state);
  const region = chart.byPath.get(chart.byPath.get(state)?.region ?? "");
  return (
    <>
      {region && (
        <Notice>
          An instance in {region.parent} moves only in the region <b>{region.name}</b>. Any other
          instance also enters the initial states of the remaining regions.
        </Notice>
      )}
      {tasks.length > 0 && (
        <Notice tone="warn">
          Forcing an instance into {state} {region ? "can start the" : "starts its"}{" "}
          {tasks.length === 1 ? "task" : "tasks"} <b>{tasks.join(", ")}</b>, which a worker will
          run.
        </Notice>
      )}
    </>
  );
}

function Progress({ job }: { job: BulkJob }) {
  const isDry = job.id === 0;
  const be = isDry ? "would be " : "";
  return (
    <>
      <Notice tone={isDry ? "accent" : job.status === "completed" ? "ok" : "warn"}>
        <b>{isDry ? `Dry run of “${job.action}”:` : `Job ${job.id} is ${job.status}:`}</b>{" "}
        {formatCount(job.changed)} {be}
        {job.kind === "delete" ? "deleted" : "changed"}, {formatCount(job.ignored)} {be}ignored,{" "}
        {job.deferred > 0 && `${formatCount(job.deferred)} ${be}deferred, `}
        {formatCount(job.failed)} {be}rejected.
        {job.status === "running" && " It continues if you close this dialog."}
      </Notice>
      {job.failures.length > 0 && (
        <>
          <h3>{job.failed > job.failures.length ? "Some rejections" : "Rejections"}</h3>
          <ul className="plain">
            {job.failures.map(({ id, error }) => (
              <li key={id}>
                <Link to={routes.instance(job.machine, id)}>{id}</Link>: {error.message}
              </li>
            ))}
          </ul>
        </>
      )}
    </>
  );
}
