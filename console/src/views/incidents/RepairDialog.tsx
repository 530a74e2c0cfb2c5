import { useMutation, useQuery, useQueryClient } from "@tanstack/react-query";
import { CompactedError, type Schemas } from "quorate";
import { useEffect, useRef, useState } from "react";
import { invocationOutputFields } from "../../api/fields";
import { type Cause, describeWork, filterOf, type Incident } from "../../api/incidents";
import { useClient } from "../../api/session";
import { writeOnce } from "../../api/writes";
import { DialogButtons, FieldInputs, Form, readFields, SubmitButton } from "../../components/forms";
import { ErrorNotice, Loaded, Notice } from "../../components/Notice";
import { Dialog } from "../../components/parts";
import { formatCount, plural } from "../../format";
import { STOPPED } from "../../map";

type Action = Schemas["RepairAction"];
type Request = Schemas["RepairIncidents"];

const MAX_REASONS = 10;

const WORDS = {
  retry: {
    verb: "Retry",
    past: "Retried",
    effect: "The work is tried again, under the present version of its instance.",
  },
  resolve: {
    verb: "Resolve",
    past: "Resolved",
    effect: "The work does not run again. The instance goes on as if it had succeeded.",
  },
  discard: {
    verb: "Discard",
    past: "Discarded",
    effect:
      "The work is given up for good. This is refused if an instance would then wait for ever.",
  },
};

/** What to do with one incident, or with all of one cause. */
export interface Repair {
  action: Action;
  subject: Incident | Cause;
}

/** A repair or its dry run, as far as it has come. */
interface Run {
  /** The request of the first step. */
  request: Request;
  cursor?: string;
  isDone: boolean;
  repaired: number;
  failed: number;
  reasons: Schemas["FailedRepair"][];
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
  const hasOutput = isItem(subject) || (subject.kind === "transition" && subject.name !== STOPPED);
  const actions: Action[] = hasOutput ? ["retry", "resolve"] : ["retry"];
  // Without its transition, an instance would wait for ever.
  if (subject.kind !== "transition") actions.push("discard");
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

/** Repairs incidents after a dry run. Both go in steps, which stop if the dialog is closed. */
export function RepairDialog(props: Props) {
  const { machine, action, subject, onClose } = props;
  const client = useClient();
  const cache = useQueryClient();
  const [run, setRun] = useState<Run>();
  const isOpen = useRef(true);
  useEffect(() => {
    isOpen.current = true;
    return () => {
      isOpen.current = false;
    };
  }, []);

  const steps = useMutation({
    async mutationFn(start: Run) {
      for (let run = start; !run.isDone && isOpen.current; ) {
        const request = { ...run.request, cursor: run.cursor };
        const step = await writeOnce(JSON.stringify(["repair", machine, request]), (identity) =>
          client.incidents.repairStep(machine, { ...request, ...identity }),
        );
        run = {
          request: run.request,
          cursor: step.cursor ?? undefined,
          isDone: !step.cursor,
          repaired: run.repaired + step.repaired,
          failed: run.failed + step.failed.length,
          reasons: [...run.reasons, ...step.failed].slice(0, MAX_REASONS),
        };
        setRun(run);
        if (isSingle(subject) && !request.dry_run && run.repaired > 0 && isOpen.current) onClose();
      }
    },
    onSettled: () => void cache.invalidateQueries(),
  });
  const start = (request: Request) =>
    steps.mutate({
      request,
      isDone: false,
      repaired: 0,
      failed: 0,
      reasons: [],
    });

  const { verb, effect } = WORDS[action];
  const title = isSingle(subject)
    ? `${verb} ${subject.name} of ${subject.instance}?`
    : `${verb} all ${subject.code} incidents of the ${describeWork(subject)}?`;
  const isPreviewed = run?.isDone && run.request.dry_run;
  // After a restore, the cluster refuses the cursor, and the counts no longer hold.
  const isRefused = steps.error instanceof CompactedError;
  return (
    <Dialog title={title} onClose={onClose}>
      <p>{effect}</p>
      {/* The form stays mounted, so that it keeps its values when the user comes back to it. */}
      <div hidden={run !== undefined}>
        <RepairForm {...props} isPending={steps.isPending} onSubmit={start} />
      </div>
      {run && !isRefused && <Result run={run} />}
      <ErrorNotice error={steps.error} />
      {run && isPreviewed && (
        <Form label="Confirm" onSubmit={() => start({ ...run.request, dry_run: false })}>
          <p className="hint">
            The dry run has changed nothing.
            {action === "retry" &&
              subject.kind === "task" &&
              " It runs no handler, so a task may still fail again."}
            {!isSingle(subject) && " Incidents that arise before you confirm are included."}
          </p>
          <DialogButtons onClose={onClose}>
            <button type="button" disabled={steps.isPending} onClick={() => setRun(undefined)}>
              Back
            </button>
            {run.repaired > 0 && (
              <SubmitButton
                isPending={steps.isPending}
                className={action === "discard" ? "destructive" : undefined}
              >
                {verb}
              </SubmitButton>
            )}
          </DialogButtons>
        </Form>
      )}
      {run && !isPreviewed && (
        <div className="row end">
          {steps.isError && !isRefused && (
            <button type="button" onClick={() => steps.mutate(run)}>
              Continue
            </button>
          )}
          <button type="button" onClick={onClose}>
            {run.isDone || isRefused ? "Close" : "Stop"}
          </button>
        </div>
      )}
    </Dialog>
  );
}

function Result({ run: { request, isDone, repaired, failed, reasons } }: { run: Run }) {
  const { action, dry_run } = request;
  return (
    <>
      <Notice tone={!isDone || failed > 0 ? "warn" : "ok"}>
        {dry_run ? `This would ${action}` : WORDS[action].past} {plural(repaired, "incident")}
        {failed > 0 && ` and ${dry_run ? "leave" : "left"} ${formatCount(failed)}`}
        {!isDone && " so far"}.
      </Notice>
      {reasons.map(({ id, error }) => (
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
              action,
              ...(isSingle(subject) ? { ids: [subject.id] } : { filter: filterOf(subject) }),
              output: action === "resolve" ? readFields(fields, values) : undefined,
              rerun: "rerun" in values,
              dry_run: true,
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
          <FieldInputs fields={fields} />
          <DialogButtons onClose={props.onClose}>
            <SubmitButton isPending={props.isPending}>Dry run</SubmitButton>
          </DialogButtons>
        </Form>
      )}
    </Loaded>
  );
}
