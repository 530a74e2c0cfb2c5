import type { Params } from "quorate";
import { parseJson } from "../../api/json";

/** The parameters of a search. They have the same names in the URL and in the API. */
export const FILTERS = ["prefix", "state", "older_than", "where", "params"] as const;

export type Filter = { [name in (typeof FILTERS)[number]]?: string };

export const readFilter = (url: Record<string, string | undefined>): Filter =>
  Object.fromEntries(FILTERS.flatMap((name) => (url[name] ? [[name, url[name]]] : [])));

/**
 * Converts a filter to the options of the client.
 *
 * @throws If `params` is not JSON. The client and the server check its values.
 */
export function toOptions({ params, ...filter }: Filter) {
  try {
    return { ...filter, params: params ? (parseJson(params) as Params) : undefined };
  } catch {
    throw new Error('The parameters must be a JSON object, such as {"name": "value"}');
  }
}

/** Completes the phrase "all instances …". */
export function describeFilter({ prefix, state, older_than, where, params }: Filter): string {
  const parts = [
    prefix && `whose id starts with “${prefix}”`,
    state && `in ${state}`,
    older_than && `that have been in their state for ${older_than}`,
    where && `where ${where}`,
    params && `with ${params}`,
  ];
  return parts.filter(Boolean).join(", ");
}
