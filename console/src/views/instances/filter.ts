/** The parameters of a search. They have the same names in the URL and in the API. */
export const FILTERS = ["prefix", "state", "older_than", "where"] as const;

export type Filter = { [name in (typeof FILTERS)[number]]?: string };

export const readFilter = (url: Record<string, string | undefined>): Filter =>
  Object.fromEntries(FILTERS.flatMap((name) => (url[name] ? [[name, url[name]]] : [])));

/** Completes the phrase "all instances …". */
export function describeFilter({ prefix, state, older_than, where }: Filter): string {
  const parts = [
    prefix && `whose id starts with “${prefix}”`,
    state && `in ${state}`,
    older_than && `that have been in their state for ${older_than}`,
    where && `where ${where}`,
  ];
  return parts.filter(Boolean).join(", ");
}
