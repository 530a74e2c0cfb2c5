import type { JsonObject, Schemas } from "quorate";
import { useState } from "react";
import { outputFields } from "../../api/fields";
import type { Task } from "../../api/tasks";
import { FieldInputs, Form, readFields, SubmitButton } from "../../components/forms";

/** Lets the user of the simulator be the worker of a task. */
export function SimulatedTask(props: {
  task: Task;
  definition: JsonObject;
  isPending: boolean;
  onStep: (step: Schemas["SimulationStep"]) => void;
}) {
  const { task: name, status } = props.task;
  const [chosen, choose] = useState<"Complete" | "Fail">();
  const fields = outputFields(props.definition, name);
  if (status === "failed") return null;
  const toStep = (values: Record<string, string>) =>
    chosen === "Complete"
      ? { complete: name, output: readFields(fields, values) }
      : {
          fail: name,
          code: values.code,
          message: values.message,
          permanent: "permanent" in values,
        };
  return (
    <>
      <div className="row">
        {(status === "ready" || status === "scheduled") && (
          <button type="button" onClick={() => props.onStep({ start: name })}>
            Start
          </button>
        )}
        {(["Complete", "Fail"] as const).map((verb) => (
          <button
            key={verb}
            type="button"
            aria-pressed={verb === chosen}
            onClick={() => choose(verb === chosen ? undefined : verb)}
          >
            {verb}…
          </button>
        ))}
      </div>
      {chosen && (
        <Form
          key={chosen}
          label={`${chosen} ${name}`}
          onSubmit={(values) => props.onStep(toStep(values))}
        >
          {chosen === "Complete" ? <FieldInputs fields={fields} /> : <ErrorInputs />}
          <div className="row">
            <SubmitButton isPending={props.isPending}>
              {chosen} {name}
            </SubmitButton>
          </div>
        </Form>
      )}
    </>
  );
}

function ErrorInputs() {
  return (
    <>
      <div className="row fields">
        <label>
          Error code
          <input name="code" defaultValue="error" required autoComplete="off" />
        </label>
        <label className="wide">
          Message
          <input name="message" autoComplete="off" />
        </label>
      </div>
      <label className="inline">
        <input type="checkbox" name="permanent" />
        Permanent: do not retry
      </label>
    </>
  );
}
