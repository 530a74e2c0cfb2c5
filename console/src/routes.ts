// The addresses of the views. They are in the URL's fragment, so a node serves one page.

type Parameters = Record<string, string | undefined>;

function query(parameters: Parameters): string {
  const given = Object.entries(parameters).filter((entry): entry is [string, string] => !!entry[1]);
  return given.length ? `?${new URLSearchParams(given)}` : "";
}

const machine = (name: string) => `/machines/${encodeURIComponent(name)}`;

export const routes = {
  overview: "/",
  machines: "/machines",
  /** The map. `view` may `select` a state. */
  machine: (name: string, view: Parameters = {}) => machine(name) + query(view),
  /** `filter` may have `task` and `status`. */
  tasks: (name: string, filter: Parameters = {}) => `${machine(name)}/tasks${query(filter)}`,
  /** `filter` may have `instance`, `kind`, `state`, `name` and `code`. */
  incidents: (name: string, filter: Parameters = {}) =>
    `${machine(name)}/incidents${query(filter)}`,
  /** `filter` may have `state`, `prefix`, `older_than`, `where`, `params` and `order_by`. */
  instances: (name: string, filter: Parameters = {}) =>
    `${machine(name)}/instances${query(filter)}`,
  // The id is a query parameter, because the router decodes `%2F` in a path twice.
  instance: (name: string, id: string) => `${machine(name)}/instance${query({ id })}`,
  definition: (name: string) => `${machine(name)}/definition`,
  simulator: (name: string) => `${machine(name)}/simulator`,
  workers: (filter: Parameters = {}) => `/workers${query(filter)}`,
  cluster: "/cluster",
  feed: (filter: Parameters = {}) => `/feed${query(filter)}`,
};
