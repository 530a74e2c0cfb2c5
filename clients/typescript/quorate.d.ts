/** The result of a write. The other fields depend on `outcome`. */
export interface Outcome {
  outcome: "created" | "committed" | "ignored" | "rejected" | "deleted";
  machine?: string;
  id?: string;
  event?: string;
  from?: string;
  to?: string;
  state?: string;
  revision?: number;
  version?: number;
  index?: number;
  term?: number;
  etag?: string;
  code?: string;
  detail?: string;
  allowed?: string[];
}

/** An instance that `take` has claimed. Pass `lease` with every later proposal. */
export interface Taken {
  id: string;
  lease: string;
  event: string;
  from: string;
  to: string;
  revision: number;
  version: number;
  index: number;
  term: number;
  etag: string;
  context: Record<string, unknown>;
}

/** The current state of an instance. */
export interface Instance {
  machine: string;
  id: string;
  state: string;
  revision: number;
  version: number;
  allowed: string[];
  final: boolean;
  context: Record<string, unknown>;
  deadline_ms?: number;
  /** The running timers, in the order in which they fire. */
  timers?: { name: string; state?: string; deadline_ms: number }[];
  created_ms: number;
  since_ms: number;
  changed_ms: number;
  index: number;
  etag: string;
}

/** A summary of one instance, as returned by `Client.list`. */
export interface Row {
  id: string;
  state: string;
  revision: number;
  version: number;
  since_ms: number;
  changed_ms: number;
  etag: string;
}

/** A change in the feed, such as a creation, transition or deletion. */
export interface Event {
  position: string;
  machine: string;
  id?: string;
  outcome: "created" | "committed" | "timed_out" | "forced" | "migrated" | "deleted" | "defined";
  event?: string;
  /** For `timed_out`: the key of the timer under `after`, or `timeout`. */
  timer?: string;
  from?: string;
  to?: string;
  revision: number;
  version: number;
  index: number;
  term: number;
  time_ms: number;
  /** If the change was imported, when it happened in the system that it came from. */
  original_time_ms?: number;
  actor?: string;
  data?: Record<string, unknown>;
  /** The context after the change. */
  context?: Record<string, unknown>;
}

/** One request in a batch for `proposeAll`. If `event` or `to` is set, the request is a proposal. Otherwise it creates the instance. */
export interface Line {
  machine: string;
  id: string;
  event?: string;
  to?: string;
  context?: Record<string, unknown>;
  data?: Record<string, unknown>;
  expect?: { revision?: number; state?: string; etag?: string; lease?: string };
  key?: string;
}

/** A line of `proposeAll` that has no outcome. `applied` says whether the cluster applied any attempt. */
export interface LineError {
  outcome?: undefined;
  code: string;
  detail: string;
  hint: string;
  applied: "no" | "unknown" | "yes";
}

/** The error that a failed call throws. `applied` says whether the cluster applied any attempt. */
export class QuorateError extends Error {
  code: string;
  detail: string;
  hint: string;
  applied: "no" | "unknown" | "yes";
  /** The diagnostics for an invalid definition. */
  errors: { line?: number; column?: number; message: string; rendered: string }[];
}

export class Client {
  /** `endpoints`: comma-separated node addresses; defaults to QUORATE_ENDPOINTS or 127.0.0.1:7480. */
  constructor(endpoints?: string, options?: { token?: string; timeoutMs?: number });
  apply(machine: string, definition: string): Promise<{ machine: string; version: number; created: boolean }>;
  create(machine: string, options?: { id?: string; context?: Record<string, unknown>; key?: string }): Promise<Outcome>;
  propose(
    machine: string,
    id: string,
    event?: string | null,
    options?: { data?: Record<string, unknown>; to?: string; revision?: number; etag?: string; lease?: string; key?: string },
  ): Promise<Outcome>;
  /** Returns exactly one result for each line, in the same order. Throws only if no line has received a response. */
  proposeAll(lines: Line[]): Promise<(Outcome | LineError)[]>;
  get(machine: string, id: string): Promise<Instance>;
  list(machine: string, options?: { state?: string; where?: string; olderThan?: string }): AsyncGenerator<Row>;
  count(machine: string): Promise<Record<string, number>>;
  /** The current position of the feed. Get it before `list` and pass it to `watch`, to miss no change. */
  position(machine: string): Promise<string>;
  take(
    machine: string,
    state: string,
    event: string,
    options?: { max?: number; waitMs?: number; where?: string; data?: Record<string, unknown> },
  ): Promise<Taken[]>;
  /** `position` may also be "oldest" or a UTC time. Continues on another node if one fails. Throws `no_response` if no node has served the feed for `timeoutMs`. */
  watch(options?: { machine?: string; id?: string; state?: string; position?: string }): AsyncGenerator<Event>;
}
