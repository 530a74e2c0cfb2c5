import { type Failure, isFailure, messageOf, toError } from "../errors.js";
import type { JsonObject, LineResult, Schemas } from "../types.js";
import { after, isObject, type Timer } from "../util.js";
import type { Job, WorkerOptions } from "./options.js";
import type { Outbox, Proposal } from "./outbox.js";

const MAX_ERROR_CHARS = 1000;
/** How long a job without heartbeats goes on while the worker asks whether it still holds it. */
const CHECK_MS = 2000;

/** What an execution needs from its worker. */
export interface Host
  extends Pick<WorkerOptions, "start" | "done" | "error" | "release" | "handler"> {
  machine: string;
  /** The heartbeat event for jobs of this version, if there is one and it is known yet. */
  heartbeatOf(version: number): string | undefined;
  outbox: Outbox;
  report(error: unknown, job: Job): void;
  /** Is called whenever `isSettled` or `isRunning` changes. */
  onChange(execution: Execution): void;
}

/** One job, from its take until the cluster has its result or its lease is lost. */
export class Execution {
  /** Whether the handler has yet to return. It may outlive its lease. */
  isRunning = false;
  /** Whether the worker has nothing more to propose. */
  isSettled = false;
  /** The version of the job's definition. */
  readonly version: number;
  readonly #host: Host;
  readonly #job: LeasedJob;
  readonly #leaseMs: number;
  /** The revision after the take. */
  readonly #revision: number;
  /** When the lease ends, on the clock of `performance.now`. */
  #deadline: number;
  #nextHeartbeat: number;
  #heartbeat: Proposal | undefined;
  /** Whether `#deadline` is that of a check of the lease. */
  #isChecking = false;
  #timer: Timer | undefined;
  /** Whether the job's fate is decided, so that a later result of the handler is discarded. */
  #isDecided = false;

  /** `isFresh` is false if the take may be a replay, whose lease began some time ago. */
  constructor(host: Host, taken: Schemas["Taken"], isFresh: boolean) {
    const now = performance.now();
    this.version = taken.version;
    this.#revision = taken.revision;
    this.#host = host;
    this.#job = new LeasedJob(taken);
    this.#leaseMs = taken.lease_ms ?? Number.POSITIVE_INFINITY;
    this.#deadline = now + this.#leaseMs;
    this.#nextHeartbeat = isFresh ? now + this.#leaseMs / 3 : now;
  }

  /** Runs the handler, but first checks the lease of a take that is overdue. */
  start(overdueMs: number): void {
    const run = () => {
      if (this.#holdsLease()) void this.#run();
    };
    const heartbeat = this.#host.heartbeatOf(this.version);
    const isOverdue = overdueMs > this.#leaseMs / 3;
    if (isOverdue && heartbeat) this.#sendHeartbeat(heartbeat, run);
    else if (isOverdue) this.#checkLease(this.#deadline, run);
    this.setTimer();
    if (!isOverdue) void this.#run();
  }

  /** Never rejects. */
  async #run(): Promise<void> {
    this.isRunning = true;
    try {
      const data: unknown = await this.#host.handler(this.#job);
      if (data != null && !isObject(data)) {
        throw new TypeError("a handler must return an object or nothing");
      }
      if (this.#holdsLease()) this.#finish(data ?? undefined);
    } catch (error) {
      if (this.#holdsLease()) this.#fail(error);
    }
    this.isRunning = false;
    this.#host.onChange(this);
  }

  /** Cancels the handler, if it has no result yet, and returns the job to the queue. */
  release(): void {
    if (this.#isDecided) return;
    const { release } = this.#host;
    if (release === undefined) {
      this.#settle(
        new Error("cancelled by `stop`; without `release`, the job waits for its lease to end"),
      );
    } else {
      this.#conclude(release, undefined, (failure) => this.#settle(toError(failure)));
    }
    this.#job.abort(new DOMException("the worker has stopped", "AbortError"));
  }

  /** Cancels the handler, and proposes nothing more. */
  abandon(reason: unknown): void {
    if (this.#isDecided) return;
    this.#settle();
    this.#job.abort(reason);
  }

  #finish(data: JsonObject | undefined): void {
    this.#conclude(this.#host.done, data, (failure) => {
      // If the machine refuses the result, the job should not have to wait for its lease to end.
      if (isRefusal(failure)) this.#fail(toError(failure));
      else this.#settle(toError(failure));
    });
  }

  #fail(error: unknown): void {
    const event = this.#host.error;
    if (event === undefined) {
      this.#settle();
    } else {
      const giveUp = (failure: Failure) => this.#settle(toError(failure));
      this.#conclude(event, { error: truncate(messageOf(error)) }, (failure) => {
        if (isRefusal(failure)) this.#conclude(event, undefined, giveUp);
        else giveUp(failure);
      });
    }
    this.#host.report(error, this.#job);
  }

  /** Proposes the event that ends the job. */
  #conclude(event: string, data: JsonObject | undefined, onFailure: (failure: Failure) => void) {
    // A heartbeat without a response may have renewed the lease until then.
    this.#propose(event, data, performance.now() + this.#leaseMs, (result) => {
      if (isFailure(result)) onFailure(result);
      else this.#settle();
    });
    this.#decide();
  }

  #propose(event: string, data: unknown, until: number, onResult: (result: LineResult) => void) {
    const { id, lease } = this.#job;
    const mutation = { machine: this.#host.machine, id, event, data, expect: { lease } };
    return this.#host.outbox.submit(mutation as Schemas["Mutation"], until, onResult);
  }

  /** Schedules the next heartbeat, or the end of the lease. */
  setTimer(): void {
    clearTimeout(this.#timer);
    if (this.#isDecided || this.#leaseMs === Number.POSITIVE_INFINITY) return;
    const event = this.#heartbeat ? undefined : this.#host.heartbeatOf(this.version);
    const due = event ? Math.min(this.#nextHeartbeat, this.#deadline) : this.#deadline;
    this.#timer = after(due - performance.now(), () => {
      if (!this.#holdsLease()) return;
      if (event) this.#sendHeartbeat(event);
      else if (performance.now() >= this.#deadline) this.#extendIfHeld();
      this.setTimer();
    });
  }

  /** A lease outlasts `lease_ms` if the handler has moved its job out of a state with a timeout. */
  #extendIfHeld(): void {
    this.#isChecking = true;
    this.#deadline = performance.now() + CHECK_MS;
    this.#checkLease(this.#deadline, (revision) => {
      if (revision === undefined) return;
      if (revision === this.#revision) {
        // The job has not moved, so its timeout is due, and the cluster's timer is merely late.
        this.#deadline = 0;
        this.#holdsLease();
        return;
      }
      this.#isChecking = false;
      this.#deadline = performance.now() + this.#leaseMs;
      this.setTimer();
    });
  }

  /**
   * Asks whether the lease holds, and abandons the job if it has ended. A read does not show leases,
   * so this is a proposal that is always rejected: no instance has revision 0, and the lease is
   * checked first. `otherwise` gets the job's revision, or nothing if the check has failed.
   */
  #checkLease(until: number, otherwise: (revision: number | undefined) => void): void {
    const { machine, start: event, outbox } = this.#host;
    const { id, lease } = this.#job;
    outbox.submit({ machine, id, event, expect: { lease, revision: 0 } }, until, (result) => {
      if (this.#isDecided) return;
      if (isFailure(result) && isGone(result)) this.#lose(toError(result));
      else otherwise(result.outcome === "rejected" ? (result.revision ?? undefined) : undefined);
    });
  }

  #sendHeartbeat(event: string, then?: () => void): void {
    const sent = performance.now();
    this.#nextHeartbeat = sent + this.#leaseMs / 3;
    this.#heartbeat = this.#propose(event, undefined, this.#deadline, (result) => {
      this.#heartbeat = undefined;
      if (this.#isDecided) return;
      if (result.outcome === "committed") {
        this.#deadline = sent + this.#leaseMs;
        this.#isChecking = false;
      }
      this.setTimer();
      if (isFailure(result)) {
        if (isGone(result)) this.abandon(toError(result));
        this.#host.report(toError(result), this.#job);
      }
      then?.();
    });
  }

  /** Whether the handler still decides the job's fate. Notices that the lease has run out. */
  #holdsLease(): boolean {
    // Without heartbeats, the clock alone proves nothing: the cluster has to be asked first.
    const isFinal = this.#isChecking || this.#host.heartbeatOf(this.version) !== undefined;
    if (!this.#isDecided && isFinal && performance.now() >= this.#deadline) {
      const detail = `the lease was not renewed within ${this.#leaseMs} ms`;
      this.#lose(toError({ outcome: "rejected", code: "lease_lost", detail }));
    }
    return !this.#isDecided;
  }

  #lose(error: Error): void {
    this.abandon(error);
    this.#host.report(error, this.#job);
  }

  #decide(): void {
    this.#isDecided = true;
    clearTimeout(this.#timer);
    if (this.#heartbeat) this.#heartbeat.until = 0;
  }

  #settle(error?: Error): void {
    this.#decide();
    this.isSettled = true;
    this.#host.onChange(this);
    if (error) this.#host.report(error, this.#job);
  }
}

class LeasedJob implements Job {
  readonly id: string;
  readonly context: JsonObject;
  readonly lease: string;
  /** Created on demand, because it costs more than everything else that a job needs. */
  #controller: AbortController | undefined;

  constructor({ id, context, lease }: Schemas["Taken"]) {
    this.id = id;
    this.context = context;
    this.lease = lease;
  }

  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    return this.#controller.signal;
  }

  abort(reason: unknown): void {
    this.#controller ??= new AbortController();
    this.#controller.abort(reason);
  }
}

function isGone({ code }: Failure): boolean {
  return code === "lease_lost" || code === "instance_not_found" || code === "machine_not_found";
}

/** Whether the worker still has the job, but the cluster does not accept this proposal. */
function isRefusal(failure: Failure): boolean {
  if (failure.outcome) return !isGone(failure);
  return failure.applied === "no" && ["invalid_argument", "too_large"].includes(failure.code);
}

/** Cuts between code points, and replaces lone surrogates, which UTF-8 cannot encode. */
function truncate(message: string): string {
  const characters = Array.from(message.slice(0, 2 * MAX_ERROR_CHARS)).slice(0, MAX_ERROR_CHARS);
  return characters.join("").replace(/\p{Surrogate}/gu, "\ufffd");
}
