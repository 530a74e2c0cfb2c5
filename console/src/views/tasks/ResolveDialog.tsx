import { useMutation, useQuery, useQueryClient } from "@tanstack/react-query";
import type { Schemas } from "quorate";
import { useEffect, useRef, useState } from "react";
import { outputFields } from "../../api/fields";
import { useClient } from "../../api/session";
import type { Task } from "../../api/tasks";
import { writeOnce } from "../../api/writes";
import { DialogButtons, FieldInputs, Form, readFields, SubmitButton } from "../../components/forms";
import { ErrorNotice, Loaded, Notice } from "../../components/Notice";
import { Dialog } from "../../components/parts";
import { formatCount, plural } from "../../format";

const MAX_REASONS = 10;
const VERBS = { retry: "Retry", complete: "Complete" };

/** What to do with one failed task, or with all of one name. */
export interface Resolution {
  action: Schemas["ResolveAction"];
  name: string;
  only?: Task;
}

/** An operation, as far as it has come. */
interface Run {
  /** The request of the next step, unless all are done. */
  next?: Schemas["Resolve"];
  resolved: number;
  skipped: number;
  reasons: Schemas["SkippedTask"][];
}

/** The buttons that open the dialog. The view owns it, because a resolved task loses its buttons. */
export function ResolveButtons(
  props: Omit<Resolution, "action"> & { onChoose: (resolution: Resolution) => void },
) {
  const { name, only } = props;
  return (
    <div className="row">
      {(["retry", "complete"] as const).map((action) => (
        <button key={action} type="button" onClick={() => props.onChoose({ action, name, only })}>
          {VERBS[action]}
          {!only && " all"}…
        </button>
      ))}
    </div>
  );
}

type Props = Resolution & { machine: string; onClose: () => void };

/** Retries or completes failed tasks, in steps. It stops if it is closed. */
export function ResolveDialog(props: Props) {
  const { machine, action, name, only, onClose } = props;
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
      for (let run = start; run.next && isOpen.current; ) {
        const request = run.next;
        const step = await writeOnce(JSON.stringify(["resolve", machine, request]), (identity) =>
          client.tasks.resolveStep(machine, { ...request, ...identity }),
        );
        run = {
          next: step.cursor ? { ...request, cursor: step.cursor } : undefined,
          resolved: run.resolved + step.resolved,
          skipped: run.skipped + step.skipped.length,
          reasons: [...run.reasons, ...step.skipped].slice(0, MAX_REASONS),
        };
        setRun(run);
        if (only && run.resolved > 0 && isOpen.current) onClose();
      }
    },
    onSettled: () => void cache.invalidateQueries(),
  });

  const subject = only ? `${name} of ${only.instance}` : `all failed ${name} tasks`;
  return (
    <Dialog title={`${VERBS[action]} ${subject}?`} onClose={onClose}>
      <ErrorNotice error={steps.error} />
      {run ? (
        <>
          <Notice tone={run.next || run.skipped > 0 ? "warn" : "ok"}>
            {action === "retry" ? "Retried" : "Completed"} {plural(run.resolved, "task")}
            {run.skipped > 0 && ` and skipped ${formatCount(run.skipped)}`}
            {run.next && " so far"}.
          </Notice>
          {run.reasons.map(({ id, error }) => (
            <p key={id} className="break">
              <code>{id}</code>: {error.message} ({error.code})
            </p>
          ))}
          <div className="row end">
            {steps.isError && (
              <button type="button" onClick={() => steps.mutate(run)}>
                Continue
              </button>
            )}
            <button type="button" onClick={onClose}>
              {run.next ? "Stop" : "Close"}
            </button>
          </div>
        </>
      ) : (
        <ResolveForm
          {...props}
          isPending={steps.isPending}
          onSubmit={(next) => steps.mutate({ next, resolved: 0, skipped: 0, reasons: [] })}
        />
      )}
    </Dialog>
  );
}

function ResolveForm(
  props: Props & { isPending: boolean; onSubmit: (request: Schemas["Resolve"]) => void },
) {
  const { machine, action, name, only } = props;
  const client = useClient();
  const [usesReported, setUsesReported] = useState(only?.output != null);
  const query = useQuery({
    queryKey: ["output-fields", machine, name, only?.instance],
    async queryFn({ signal }) {
      // An output must fit the version of its own instance.
      const version = only && (await client.get(machine, only.instance, { signal })).version;
      return outputFields(
        (await client.machines.get(machine, { version, signal })).definition,
        name,
      );
    },
  });
  const needsOutput = action === "complete" && !usesReported;
  return (
    <Loaded query={query}>
      {(fields) => (
        <Form
          label={VERBS[action]}
          onSubmit={(values) =>
            props.onSubmit({
              action,
              ...(only ? { ids: [only.id] } : { task: name, code: values.code || undefined }),
              output: needsOutput ? readFields(fields, values) : undefined,
            })
          }
        >
          <p>
            {action === "retry"
              ? "A worker does the work again, with a fresh set of attempts."
              : "No worker runs. The instance goes on as if its task had succeeded."}
          </p>
          {action === "retry" && only?.attempts.at(-1)?.outcome === "completed" && (
            <Notice tone="warn">
              The handler has succeeded already. To go on without repeating its work, complete the
              task.
            </Notice>
          )}
          {!only && (
            <label>
              Only those with this error code (optional)
              <input name="code" autoComplete="off" />
            </label>
          )}
          {action === "complete" && (!only || only.output != null) && (
            <label className="inline">
              <input
                type="checkbox"
                checked={usesReported}
                onChange={() => setUsesReported(!usesReported)}
              />
              Use the output that the handler has reported
            </label>
          )}
          {needsOutput && <FieldInputs fields={fields} />}
          <DialogButtons onClose={props.onClose}>
            <SubmitButton isPending={props.isPending}>{VERBS[action]}</SubmitButton>
          </DialogButtons>
        </Form>
      )}
    </Loaded>
  );
}
