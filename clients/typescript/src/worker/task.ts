// What a handler receives, returns and throws.

import type { JsonObject, StreamTypes, TaskTypes } from "../types.js";
import { refuseUnknown } from "../util.js";

/** One attempt of a task, as its handler sees it. */
export interface Task<Input = JsonObject, Streams extends StreamTypes = StreamTypes> {
  /** The same in all attempts, and never used again: pass it on as an idempotency key. */
  readonly id: string;
  /** The task's name in the definition. */
  readonly name: string;
  /** The name of its machine. */
  readonly machine: string;
  /** The version of the machine to which the input belongs. */
  readonly version: number;
  /** The id of the instance that has invoked the task. */
  readonly instance: string;
  /** The value of the task's `key` expression, if it has one. */
  readonly key: string | undefined;
  readonly input: Input;
  /** The number of this attempt, from 1 to `maxAttempts`. */
  readonly attempt: number;
  readonly maxAttempts: number;
  /** Identifies this attempt, for example to complete the task in a transaction. */
  readonly lease: string;
  /** The last progress of an earlier attempt, from which this one can continue. */
  readonly lastProgress: unknown;
  /**
   * The W3C trace context of the request that caused the task, if that was sampled. With
   * OpenTelemetry, the handler's spans already have it as their parent.
   */
  readonly traceparent?: string | undefined;
  /**
   * Whether the handler should abort: the instance has left the state, the lease is lost, the
   * attempt has timed out, or the worker's stop timeout has passed.
   */
  readonly cancelled: boolean;
  /** Is aborted when `cancelled` becomes true. Pass it on to `fetch` and the like. */
  readonly signal: AbortSignal;
  /**
   * Reports progress, for operators and for the next attempt. The newest value is sent within a
   * second. Throws `TypeError` unless it is JSON of at most 4 KiB.
   */
  progress(value: unknown): void;
  /**
   * Appends items to a stream of the instance. They are tagged with this attempt, and readers see
   * its outcome. Resolves to the offset of the first once a quorum has them on disk, also after an
   * outage.
   *
   * A call stores all its items or none: up to 1,000, of at most 256 KiB of JSON each, and 512 KiB
   * together. With an empty array, it does nothing and resolves to nothing.
   *
   * Appends are stored in the order of the calls, and before the outcome, even if the handler does
   * not await them. If the items are dropped because the attempt is `cancelled`, the call resolves
   * to nothing, so the handler can still return its output. A handler that ignores an error can
   * continue and succeed too. Its records then end as `incomplete`.
   *
   * Rejects with `LeaseLostError` once the lease has ended, and with `RejectedError` if an item
   * does not match the schema, or the storage quota is exceeded. Throws `TypeError` unless `items`
   * is an array of JSON.
   */
  append<S extends keyof Streams & string>(
    stream: S,
    items: readonly Streams[S]["input"][],
  ): Promise<number | undefined>;
}

/** A handler may return nothing if the output has no required field. */
// biome-ignore lint/suspicious/noConfusingVoidType: a function without `return` must be accepted
type Returned<Output> = Record<never, never> extends Output ? Output | void : Output;

/** Does the work of a task, and returns its output. It may run more than once for the same task. */
export type Handler<T extends TaskTypes = TaskTypes, Streams extends StreamTypes = StreamTypes> = (
  task: Task<T["input"], Streams>,
) => Returned<T["output"]> | PromiseLike<Returned<T["output"]>>;

/**
 * Fails the attempt with a code that `onError` can test. The task is retried if it has attempts
 * left: after `delayMs`, or else as its `retry` policy says. Any other error has the code `error`.
 *
 * @example
 * throw new TaskError("unavailable", "the provider is down", { delayMs: 60_000 });
 */
export class TaskError extends Error {
  override name = "TaskError";
  readonly code: string;
  readonly delayMs: number | undefined;

  constructor(
    code: string,
    message: string = code,
    options: { delayMs?: number | undefined; cause?: unknown } = {},
  ) {
    const { delayMs, cause, ...rest } = options;
    super(message, cause === undefined ? undefined : { cause });
    refuseUnknown(rest);
    this.code = String(code);
    this.delayMs = checkDelay(delayMs);
  }
}

/**
 * Fails the task without another attempt, so that `onError` runs immediately.
 *
 * @example
 * throw new PermanentError("declined", "the card has expired");
 */
export class PermanentError extends TaskError {
  override name = "PermanentError";

  constructor(code: string, message?: string, options?: { cause?: unknown }) {
    super(code, message, options);
  }
}

/**
 * Requeues the task without using an attempt. It can restart after `delayMs`, or immediately.
 *
 * @example
 * if (response.status === 429) throw new Release({ delayMs: 5000 });
 */
export class Release extends Error {
  override name = "Release";
  readonly delayMs: number | undefined;

  constructor(options: { delayMs?: number | undefined } = {}) {
    super("the handler has released its task");
    if (typeof options !== "object") throw new TypeError("expected options, such as { delayMs }");
    const { delayMs, ...rest } = options;
    refuseUnknown(rest);
    this.delayMs = checkDelay(delayMs);
  }
}

/** A delay that was computed from a time in the past means "immediately". */
function checkDelay(ms: number | undefined): number | undefined {
  if (ms === undefined) return undefined;
  if (Number.isSafeInteger(Math.ceil(ms))) return Math.max(0, Math.ceil(ms));
  throw new TypeError(`delayMs must be a number of milliseconds, not ${ms}`);
}
