import { useQuery } from "@tanstack/react-query";
import type { BulkJob, RepairOptions, Schemas } from "quorate";
import { invocationOutputFields } from "../../api/fields";
import { type Cause, describeWork, filterOf, type Incident } from "../../api/incidents";
import { useBulkJob } from "../../api/jobs";
import { useClient } from "../../api/session";
import { DialogButtons, FieldInputs, Form, readFields, SubmitButton } from "../../components/forms";
import { ErrorNotice, Loaded, Notice } from "../../components/Notice";
import { Dialog } from "../../components/parts";
import { formatCount, plural } from "../../format";
import { COMPENSATED } from "../../map";

type Action = Schemas["RepairAction"];
type Request = Omit<Schemas["RepairIncidents"], "action">;

const WORDS = {
  retry: {
    verb: "Retry",
    past: "Retried",
    effect: "The work is tried again.",
  },
  resolve: {
    verb: "Resolve",
    past: "Resolved",
    effect: "The work does not run again. The instance continues as if it had succeeded.",
  },
  discard: {
    verb: "Discard",
    past: "Discarded",
    effect:
      "The work is discarded permanently. This is refused if an instance would then wait forever.",
  },
};

/** What to do with one incident, or with all of one cause. */
export interface Repair {
  action: Action;
  subject: Incident | Cause;
}

const isSingle = (subject: Repair["subject"]): subject is Incident => "id" in subject;

const isItem = ({ kind }: Repair["subject"]) => kind === "task" || kind === "child";

/** The buttons that open the dialog. The view owns it, because a repair removes these buttons. */
export function RepairButtons(props: {
  subject: Repair["subject"];
  onChoose: (repair: Repair) => void;
}) {
  const { subject, onChoose } = props;
  // An `onDone` that fails on an output can be resolved with another output.
  const hasOutput =
    isItem(subject) || (subject.kind === "transition" && subject.name !== COMPENSATED);
  const actions: Action[] = hasOutput ? ["retry", "resolve"] : ["retry"];
  // Without its transition, a state would wait forever. Spawned work belongs to no state.
  const isAwaited = subject.kind === "transition" && Boolean(subject.state);
  const isTimeout = subject.kind === "timer" && subject.name === "timeout";
  if (!isAwaited && !isTimeout) actions.push("discard");
  return (
    <div className="row">
      {actions.map((action) => (
        <button key={action} type="button" onClick={() => onChoose({ action, subject })}>
          {WORDS[action].verb}
          {!isSingle(subject) && " all"}…
        </button>
      ))}
    </div>
  );
}

type Props = Repair & { machine: string; onClose: () => void };

/** Repairs incidents after a dry run. */
export function RepairDialog(props: Props) {
  const { machine, action, subject, onClose } = props;
  const client = useClient();
  const { preview, start, job, error, reset } = useBulkJob(
    ["repair", machine, action],
    (request: Request, options) =>
      client.incidents[action](machine, { ...request, ...options } as RepairOptions),
  );
  const { data: plan, variables: request } = preview;
  const onSuccess = (job: BulkJob) => isSingle(subject) && job.changed > 0 && onClose();

  const { verb, effect } = WORDS[action];
  const title = isSingle(subject)
    ? `${verb} ${subject.name} of ${subject.instance}?`
    : `${verb} all ${subject.code} incidents of the ${describeWork(subject)}?`;
  return (
    <Dialog title={title} onClose={onClose}>
      <p>{effect}</p>
      {/* The form stays mounted, so that it keeps its values when the user comes back to it. */}
      <div hidden={plan !== undefined}>
        <RepairForm {...props} isPending={preview.isPending} onSubmit={preview.mutate} />
      </div>
      {plan && <Result action={action} job={job ?? plan} />}
      <ErrorNotice error={error} />
      {plan && request && !job && (
        <Form label="Confirm" onSubmit={() => start.mutate(request, { onSuccess })}>
          <p className="hint">
            The dry run has changed nothing.
            {action === "retry" &&
              subject.kind === "task" &&
              " It runs no handler, so a task may still fail again."}
            {!isSingle(subject) && " Incidents that arise before you confirm are included."}
          </p>
          <DialogButtons onClose={onClose}>
            <button type="button" disabled={start.isPending} onClick={reset}>
              Back
            </button>
            {plan.changed > 0 && (
              <SubmitButton
                isPending={start.isPending}
                className={action === "discard" ? "destructive" : undefined}
              >
                {verb}
              </SubmitButton>
            )}
          </DialogButtons>
        </Form>
      )}
      {job && (
        <div className="row end">
          <button type="button" onClick={onClose}>
            Close
          </button>
        </div>
      )}
    </Dialog>
  );
}

function Result({ action, job }: { action: Action; job: BulkJob }) {
  const { id, status, changed, failed, failures } = job;
  const isDry = id === 0;
  return (
    <>
      <Notice tone={status !== "completed" || failed > 0 ? "warn" : "ok"}>
        {isDry ? `This would ${action}` : WORDS[action].past} {plural(changed, "incident")}
        {failed > 0 && ` and ${isDry ? "leave" : "left"} ${formatCount(failed)}`}.
        {status !== "completed" && ` Job ${id} is ${status}.`}
      </Notice>
      {failures.map(({ id, error }) => (
        <p key={id} className="break">
          Incident {id}: <code className="bad">{error.code}</code> {error.message}
        </p>
      ))}
    </>
  );
}

function RepairForm(props: Props & { isPending: boolean; onSubmit: (request: Request) => void }) {
  const { machine, action, subject } = props;
  const client = useClient();
  const id = isSingle(subject) ? subject.instance : undefined;
  const query = useQuery({
    queryKey: ["repair-fields", machine, action, subject.state, subject.name, id],
    async queryFn({ signal }) {
      if (action !== "resolve") return {};
      // An output must fit the version of its own instance.
      const version = id ? (await client.get(machine, id, { signal })).version : undefined;
      const { definition } = await client.machines.get(machine, { version, signal });
      return invocationOutputFields(definition, subject.state ?? "", subject.name);
    },
  });
  return (
    <Loaded query={query}>
      {(fields) => (
        <Form
          label={WORDS[action].verb}
          onSubmit={(values) =>
            props.onSubmit({
              ...(isSingle(subject) ? { ids: [subject.id] } : { filter: filterOf(subject) }),
              output: action === "resolve" ? readFields(fields, values) : undefined,
              rerun: "rerun" in values,
              input: values.input ? JSON.parse(values.input) : undefined,
            })
          }
        >
          {action === "retry" && isItem(subject) && (
            <label className="inline">
              <input type="checkbox" name="rerun" />
              {subject.kind === "task"
                ? "Run a handler again even if it has succeeded already"
                : "Create a child again if it has been deleted"}
            </label>
          )}
          {action === "retry" && isItem(subject) && isSingle(subject) && (
            <label>
              New input as JSON (optional)
              <input
                name="input"
                className="mono"
                autoComplete="off"
                placeholder={JSON.stringify(subject.input)}
              />
            </label>
          )}
          <FieldInputs fields={fields} />
          <DialogButtons onClose={props.onClose}>
            <SubmitButton isPending={props.isPending}>Dry run</SubmitButton>
          </DialogButtons>
        </Form>
      )}
    </Loaded>
  );
}
