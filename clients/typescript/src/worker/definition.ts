import { toError } from "../errors.js";
import type { JsonObject } from "../types.js";
import { isObject } from "../util.js";

/** Returns the keys of all `on` tables of a definition in canonical form, including wildcards. */
export function eventsOf(state: JsonObject, events = new Set<string>()): Set<string> {
  for (const event of Object.keys(state.on ?? {})) events.add(event);
  for (const child of Object.values(state.states ?? {})) {
    if (isObject(child)) eventsOf(child, events);
  }
  return events;
}

/** Throws unless some state handles `event`, which is the value of the worker's `option`. */
export function checkEvent(events: ReadonlySet<string>, option: string, event: string): void {
  const matches = (key: string) =>
    key === event ||
    key === "*" ||
    (key.endsWith(".*") && `${event}.`.startsWith(key.slice(0, -1)));
  if ([...events].some(matches)) return;
  const known = [...events].sort().join(", ");
  const detail = `unknown event "${event}" in the option \`${option}\`; the machine has: ${known}`;
  throw toError({ outcome: "rejected", code: "unknown_event", detail });
}
