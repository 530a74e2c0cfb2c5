import type { EventName, MachineTypes, StateName } from "../types.js";

/** A job, as a handler gets it. */
export interface Job<T extends MachineTypes = MachineTypes> {
  readonly id: string;
  /** The context after the event `start`. */
  readonly context: T["context"];
  /** Pass this as `expect.lease` if the handler proposes events of its own to the job. */
  readonly lease: string;
  /**
   * Is aborted when the lease is lost, or when the worker stops and its grace period ends. The
   * handler should then return; its result is discarded.
   */
  readonly signal: AbortSignal;
}

/** What a handler returns: the data of the event `done`, or nothing if that needs none. */
// biome-ignore lint/suspicious/noConfusingVoidType: a function without `return` must be accepted
type Result<Data> = Record<never, never> extends Data ? Data | void : Data;

/** The options of `client.worker`. */
export interface WorkerOptions<
  T extends MachineTypes = MachineTypes,
  Done extends EventName<T> = EventName<T>,
> {
  /** The state in which jobs wait. */
  state: StateName<T>;
  /** The event that takes a job. */
  start: EventName<T>;
  /** The event for a handler that returns. The return value is its data. */
  done: Done;
  /**
   * The event for a handler that throws, with the data `{ error: message }` if the machine accepts
   * that. The message is cut to 1,000 characters. Without this event, a failed job returns when its
   * lease ends.
   */
  error?: EventName<T> | undefined;
  /** Does the work. A job can start more than once, so this should be idempotent. */
  handler: (
    job: Job<T>,
  ) => NoInfer<Result<T["events"][Done]> | PromiseLike<Result<T["events"][Done]>>>;
  /** The most jobs that the worker holds at a time. Defaults to 1. */
  concurrency?: number | undefined;
  /** Only jobs that match this expression, such as `ctx.tenant == "acme"`. */
  where?: string | undefined;
  /**
   * The event that renews a lease, which is proposed three times per lease. Defaults to `heartbeat`
   * if the job's version has it; `false` sends none.
   */
  heartbeat?: EventName<T> | false | undefined;
  /** The event that returns a job which `stop` has cancelled. Without it, its lease does. */
  release?: EventName<T> | undefined;
  /** How long `stop` lets handlers finish, in milliseconds. Defaults to 30 s. */
  graceMs?: number | undefined;
  /**
   * Is told about failed handlers, lost leases and outages, none of which stop the worker. Defaults
   * to `console.error`.
   */
  onError?: ((error: unknown, job?: Job<T>) => void) | undefined;
}
