import type { JsonObject } from "quorate";
import { parse, stringify } from "smol-toml";

export type Syntax = "toml" | "json";

/** The order in which users write these keys. The cluster stores all keys sorted. */
const ORDER = [
  "format",
  "machine",
  "version",
  "description",
  "initial",
  "context",
  "events",
  "tasks",
];

/** Writes a definition as text. TOML has no null, so a definition with one is written as JSON. */
export function toSource(definition: JsonObject, syntax: Syntax): string {
  const first = ORDER.filter((key) => key in definition).map((key) => [key, definition[key]]);
  const ordered = { ...Object.fromEntries(first), ...definition };
  const json = JSON.stringify(ordered, null, 2);
  if (syntax === "json") return `${json}\n`;
  try {
    const toml = stringify(ordered);
    if (isSame(parse(toml), ordered)) return toml;
  } catch {
    // A null in a list.
  }
  return `${json}\n`;
}

/** Compares JSON values, whatever the order of their keys. */
function isSame(one: unknown, other: unknown): boolean {
  const sorted = (_key: string, value: unknown) =>
    value && typeof value === "object" && !Array.isArray(value) && !("rawJSON" in value)
      ? Object.fromEntries(Object.entries(value).sort(([a], [b]) => (a < b ? -1 : 1)))
      : value;
  return JSON.stringify(one, sorted) === JSON.stringify(other, sorted);
}
