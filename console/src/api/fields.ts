// The typed fields of contexts and payloads: "Types" in docs/reference/expressions.md.

import type { JsonObject } from "quorate";
import { toChart } from "../map/chart";
import { parseJson } from "./json";

export interface Field {
  type: string;
  values?: string[];
  items?: Field | string;
  fields?: Fields;
  description?: string;
  optional?: boolean;
  internal?: boolean;
  default?: unknown;
  defaultExpr?: string;
}

export type Fields = Record<string, Field>;

export const contextFields = (definition: JsonObject) => (definition.context ?? {}) as Fields;

/** The parts of each declared index, such as `["ctx.customer", "created"]`. */
export const indexesOf = (definition: JsonObject) =>
  ((definition.indexes ?? []) as (string | string[])[]).map((index) => [index].flat());

/** The context fields that can be given at creation. */
export const creationFields = (definition: JsonObject): Fields =>
  Object.fromEntries(Object.entries(contextFields(definition)).filter(([, it]) => !it.internal));

/** The fields of an event's data, from its declaration or the longest wildcard that matches. */
export function payloadFields(definition: JsonObject, event: string): Fields {
  const events = new Map(Object.entries((definition.events ?? {}) as Record<string, JsonObject>));
  const parts = event.split(".");
  const wildcards = [...parts.keys(), parts.length].map((n) => [...parts.slice(0, n), "*"]);
  const names = [event, ...wildcards.reverse().map((name) => name.join("."))];
  return (names.map((name) => events.get(name)).find(Boolean)?.payload ?? {}) as Fields;
}

/** The declared fields of a task's output. */
export function outputFields(definition: JsonObject, task: string): Fields {
  return ((definition.tasks as Record<string, JsonObject> | undefined)?.[task]?.output ??
    {}) as Fields;
}

/**
 * The declared output of the invocation `name` in the state `path`. That is empty at the top level,
 * and for spawned work.
 */
export function invocationOutputFields(definition: JsonObject, path: string, name: string): Fields {
  type Invoke = { name?: string; task?: string; machine?: string; output?: Fields };
  type State = { states?: Record<string, State>; invoke?: Invoke | Invoke[] };
  let state: State | undefined = definition;
  for (const part of path.split(".").filter(Boolean)) state = state?.states?.[part];
  const invoke = [state?.invoke ?? [], path ? [] : toChart(definition).spawns]
    .flat()
    .find((it) => (it.name ?? it.task ?? it.machine) === name);
  return invoke?.machine
    ? ((invoke.output ?? {}) as Fields)
    : outputFields(definition, invoke?.task ?? name);
}

/** The events of a definition that can be proposed, in alphabetical order. */
export function eventNames(definition: JsonObject): string[] {
  const within = (state: JsonObject): string[] => [
    ...Object.keys(state.on ?? {}),
    ...Object.values((state.states ?? {}) as Record<string, JsonObject>).flatMap(within),
  ];
  return [...new Set(within(definition))].filter((name) => name !== "send.rejected").sort();
}

export const isRequired = (field: Field) =>
  !field.optional && field.default === undefined && field.defaultExpr === undefined;

/** A type with its parts, such as `list of {"cents": int, "note"?: string}`. */
export function typeOf(field: Field | string): string {
  if (typeof field === "string") return field;
  if (field.items) return `${field.type} of ${typeOf(field.items)}`;
  if (field.values) return field.values.map((it) => JSON.stringify(it)).join(" | ");
  if (!field.fields) return field.type;
  const parts = byImportance(field.fields).map(
    ([name, it]) => `"${name}"${isRequired(it) ? "" : "?"}: ${typeOf(it)}`,
  );
  return `{${parts.join(", ")}}`;
}

/** The fields, with the required ones first. Definitions list them alphabetically. */
export const byImportance = (fields: Fields) =>
  Object.entries(fields).sort(([, a], [, b]) => Number(isRequired(b)) - Number(isRequired(a)));

/** Whether values of a type are strings in JSON. */
export const isText = ({ type }: Field) =>
  ["string", "enum", "timestamp", "duration"].includes(type);

/**
 * Converts the texts of a form to data. An empty text leaves its field out, unless that is a
 * required string.
 *
 * @throws If the text of a field is not valid JSON.
 */
export function toData(fields: Fields, texts: Record<string, string>, prefix: string): JsonObject {
  const entries = Object.entries(fields).flatMap(([name, field]) => {
    const text = texts[prefix + name] ?? "";
    if (text === "" && !(field.type === "string" && isRequired(field))) return [];
    try {
      return [[name, isText(field) ? text : parseJson(text)]];
    } catch {
      throw new Error(`${name} is not a valid ${field.type}`);
    }
  });
  return Object.fromEntries(entries);
}
