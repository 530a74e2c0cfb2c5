import type { JsonObject } from "quorate";
import { type ReactNode, useState } from "react";
import {
  byImportance,
  type Field,
  type Fields,
  isRequired,
  isText,
  payloadFields,
  toData,
  typeOf,
} from "../api/fields";
import { formatValue } from "../format";
import { formValues } from "./hooks";
import { ErrorNotice } from "./Notice";

/** A form that passes the texts of its fields to `onSubmit`, and shows what that throws. */
export function Form(props: {
  label: string;
  className?: string;
  onSubmit: (values: Record<string, string>) => void;
  children: ReactNode;
}) {
  const [error, setError] = useState<unknown>();
  return (
    <form
      aria-label={props.label}
      className={props.className ?? "stack"}
      onSubmit={(event) => {
        event.preventDefault();
        try {
          setError(undefined);
          props.onSubmit(formValues(event.currentTarget));
        } catch (error) {
          setError(error);
        }
      }}
    >
      {props.children}
      <ErrorNotice error={error} />
    </form>
  );
}

const PREFIX = "field.";

/** Reads the data of `FieldInputs` from the values of their form. */
export const readFields = (fields: Fields, values: Record<string, string>) =>
  toData(fields, values, PREFIX);

const EXAMPLES: Record<string, string> = {
  timestamp: "2027-01-31T09:00:00Z",
  duration: "15m",
  list: "[]",
  map: "{}",
  object: "{}",
};

/** One input for each field. */
export function FieldInputs({ fields }: { fields: Fields }) {
  return byImportance(fields).map(([name, field]) => (
    <FieldInput key={name} name={name} field={field} />
  ));
}

function FieldInput({ name, field }: { name: string; field: Field }) {
  const choices = field.type === "bool" ? ["true", "false"] : field.values;
  const fallback = field.defaultExpr ?? formatValue(field.default);
  const input = { name: PREFIX + name, required: isRequired(field) && field.type !== "string" };
  return (
    // biome-ignore lint/a11y/noLabelWithoutControl: both branches are controls
    <label>
      <span className="break">
        <b>{name}</b> {choices ? field.type : typeOf(field)}
        {!isRequired(field) && ", optional"}
        {field.description && ` · ${field.description}`}
      </span>
      {choices ? (
        <select {...input}>
          <option value="">{fallback && `default: ${fallback}`}</option>
          {choices.map((choice) => (
            <option key={choice}>{choice}</option>
          ))}
        </select>
      ) : (
        <input
          {...input}
          className={isText(field) ? undefined : "mono"}
          autoComplete="off"
          placeholder={fallback ? `default: ${fallback}` : EXAMPLES[field.type]}
        />
      )}
    </label>
  );
}

/** The inputs of one event: its name if `event` is a wildcard, and its payload. */
export function EventInputs({ definition, event }: { definition: JsonObject; event: string }) {
  const [name, setName] = useState(event.replace(/\*$/, ""));
  return (
    <>
      {event.endsWith("*") ? (
        <label>
          Event name
          <input name="event" value={name} onChange={(e) => setName(e.target.value)} required />
        </label>
      ) : (
        <input type="hidden" name="event" value={event} />
      )}
      <FieldInputs fields={payloadFields(definition, name)} />
    </>
  );
}

export interface Proposal {
  event: string;
  data?: JsonObject;
}

/** Reads the event and the data of `EventInputs` from the values of their form. */
export function readEvent(definition: JsonObject, values: Record<string, string>): Proposal {
  const event = values.event ?? "";
  const data = readFields(payloadFields(definition, event), values);
  return Object.keys(data).length ? { event, data } : { event };
}

/** A button for each allowed event, and the form of the chosen one. */
export function EventForm(props: {
  definition: JsonObject;
  allowed: string[];
  verb: string;
  isPending: boolean;
  onChoose?: () => void;
  onSubmit: (proposal: Proposal) => void;
}) {
  const [chosen, choose] = useState<string>();
  return (
    <>
      <fieldset className="row" aria-label="Allowed events">
        {props.allowed.map((event) => (
          <button
            key={event}
            type="button"
            aria-pressed={event === chosen}
            onClick={() => {
              choose(event === chosen ? undefined : event);
              props.onChoose?.();
            }}
          >
            {event}
          </button>
        ))}
      </fieldset>
      {chosen !== undefined && props.allowed.includes(chosen) && (
        <Form
          key={chosen}
          label={`${props.verb} ${chosen}`}
          onSubmit={(values) => props.onSubmit(readEvent(props.definition, values))}
        >
          <EventInputs definition={props.definition} event={chosen} />
          <div className="row">
            <SubmitButton isPending={props.isPending}>
              {props.verb} {chosen}
            </SubmitButton>
          </div>
        </Form>
      )}
    </>
  );
}

/** Keeps the focus while it is pending, and ignores the second click of a double click. */
export function SubmitButton(props: {
  isPending: boolean;
  className?: string;
  children: ReactNode;
}) {
  return (
    <button
      type="submit"
      className={props.className ?? "primary"}
      aria-disabled={props.isPending}
      onClick={(event) => (props.isPending || event.detail > 1) && event.preventDefault()}
    >
      {props.children}
    </button>
  );
}

/** The last row of a dialog. */
export function DialogButtons({ onClose, children }: { onClose: () => void; children: ReactNode }) {
  return (
    <div className="row end">
      <button type="button" onClick={onClose}>
        Cancel
      </button>
      {children}
    </div>
  );
}

/** The override for forcing or deleting an instance whose undo log is not empty. */
export function SkipUndo() {
  return (
    <label className="inline">
      <input type="checkbox" name="skipUndo" />
      Skip undo: proceed even if logged steps are then never undone
    </label>
  );
}
