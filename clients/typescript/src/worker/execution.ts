import type { JsonObject, Schemas } from "../types.js";
import { byteLength, toJson } from "../util.js";
import { type AppendOwner, Appends } from "./appends.js";
import type { Task } from "./task.js";

const MAX_PROGRESS_BYTES = 4096;

/** The worker's record of a task that it has leased. Times are those of `performance.now`. */
export class Execution {
  readonly task: Task;
  readonly leaseMs: number;
  /**
   * The server says how much of a lease remains, at some moment between the request and the
   * response. So the lease certainly holds until `heldUntil`. Only the cluster can say that it has
   * ended, because it grants all leases their time again after an outage.
   */
  heldUntil = 0;
  readonly timeoutAt: number;
  /** When the next renewal is due. */
  renewAt = 0;
  /** When a renewal said that the lease had ended. */
  endedAt: number | undefined;
  /** When the handler was cancelled. */
  cancelledAt = Number.POSITIVE_INFINITY;
  /** The JSON of progress that the server has not confirmed. */
  unsentProgress: string | undefined;
  /** Why the handler was cancelled. */
  cancellation: Error | undefined;
  /** Whether that reason is the worker's stop timeout. */
  isInterrupted = false;
  /** Whether the handler has ended, and its report is made. */
  hasOutcome = false;
  /** Absent until the handler appends. */
  appends: Appends | undefined;
  #controller: AbortController | undefined;

  constructor(
    machine: string,
    leased: Schemas["LeasedTask"],
    onProgress: (execution: Execution) => void,
    owner: AppendOwner,
  ) {
    this.task = new HandlerTask(machine, leased, this, onProgress, owner);
    this.leaseMs = leased.lease_ms;
    this.timeoutAt = performance.now() + leased.timeout_ms;
  }

  /** It is created on demand, because a signal costs more than all the rest of a task. */
  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.cancellation) this.#controller.abort(this.cancellation);
    return this.#controller.signal;
  }

  /** Cancels the handler. The first reason is kept. */
  cancel(reason: string): void {
    this.cancelledAt = Math.min(this.cancelledAt, performance.now());
    this.cancellation ??= new DOMException(reason, "AbortError");
    this.#controller?.abort(this.cancellation);
  }
}

/** The part of an execution that its handler sees. */
class HandlerTask implements Task {
  readonly id: string;
  readonly name: string;
  readonly machine: string;
  readonly version: number;
  readonly instance: string;
  readonly key: string | undefined;
  readonly input: JsonObject;
  readonly attempt: number;
  readonly maxAttempts: number;
  readonly lease: string;
  readonly lastProgress: unknown;
  readonly traceparent: string | undefined;
  readonly progress: (value: unknown) => void;
  readonly append: Task["append"];
  readonly #execution: Execution;

  constructor(
    machine: string,
    leased: Schemas["LeasedTask"],
    execution: Execution,
    onProgress: (execution: Execution) => void,
    owner: AppendOwner,
  ) {
    this.id = leased.id;
    this.name = leased.task;
    this.machine = machine;
    this.version = leased.version;
    this.instance = leased.instance;
    this.key = leased.key ?? undefined;
    this.input = leased.input;
    this.attempt = leased.attempt;
    this.maxAttempts = leased.max_attempts;
    this.lease = leased.lease;
    this.lastProgress = leased.progress;
    this.traceparent = leased.traceparent ?? undefined;
    this.#execution = execution;
    // These are not methods, so that a handler can destructure its task.
    this.progress = (value) => {
      const json = toJson(value);
      if (byteLength(json) > MAX_PROGRESS_BYTES) {
        throw new TypeError(`progress must have at most ${MAX_PROGRESS_BYTES} bytes of JSON`);
      }
      execution.unsentProgress = json;
      onProgress(execution);
    };
    this.append = (stream, items) => {
      execution.appends ??= new Appends(execution, owner);
      return execution.appends.add(stream, items);
    };
  }

  get cancelled(): boolean {
    return this.#execution.cancellation !== undefined;
  }

  get signal(): AbortSignal {
    return this.#execution.signal;
  }
}
