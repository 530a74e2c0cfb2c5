// Keeps the leases of one machine: renews them, and notices when one is cancelled or lost.

import { fitting } from "../operations/batch.js";
import type { Schemas } from "../types.js";
import { after, byteLength, onAbort, type Timer } from "../util.js";
import type { AppendOwner } from "./appends.js";
import { Execution } from "./execution.js";
import { hasCode, isRefusedBody, type Requests, WorkerRequest } from "./requests.js";

/** New progress waits this long, so that a handler can report it as often as it likes. */
const PROGRESS_DELAY_MS = 500;
/**
 * If the leader is paused, a request for cancellations has moved on to another node by about the
 * time that a new leader can cancel anything.
 */
const CANCELLATIONS_WAIT_MS = 500;
const STATE_EXITED = "the task is cancelled, because its instance has left the state";

/** What the leases need from their worker. */
export interface LeaseHolder extends AppendOwner {
  id: string;
  /** Is called when leases have been renewed or lost. */
  onChange(): void;
  /** Is called if a task is still not reported one lease length after it was lost. */
  onOverdue(execution: Execution): void;
  warn(error: unknown, execution?: Execution): void;
  /** Is called with a permanent error. */
  fail(error: unknown): void;
}

interface Renewal {
  execution: Execution;
  progress: string | undefined;
  json: string;
  bytes: number;
}

/** All leases share one timer, so that a short task costs only an entry in a map. */
export class Leases {
  readonly #machine: string;
  readonly #requests: Requests;
  readonly #holder: LeaseHolder;
  /** By lease, from the poll until the server has the outcome. */
  readonly #executions = new Map<string, Execution>();
  /** The server's latest list of this worker's cancelled leases. */
  #cancelled = new Set<string>();
  #isWatchingCancellations = false;
  #renewing: Promise<void> | undefined;
  #timer: Timer | undefined;
  #timerAt = Number.POSITIVE_INFINITY;

  constructor(machine: string, requests: Requests, holder: LeaseHolder) {
    this.#machine = machine;
    this.#requests = requests;
    this.#holder = holder;
    onAbort(holder.ended, () => clearTimeout(this.#timer));
  }

  /** Starts to keep the lease of a task, from a poll that was first sent at `sentAt`. */
  add(leased: Schemas["LeasedTask"], sentAt: number): Execution {
    const execution = new Execution(this.#machine, leased, this.#onProgress, this.#holder);
    execution.heldUntil = sentAt + leased.expires_in_ms;
    execution.renewAt = sentAt + Math.min(leased.lease_ms, leased.expires_in_ms) / 3;
    // A cancellation can overtake the response to the poll.
    if (this.#cancelled.has(leased.lease)) execution.cancel(STATE_EXITED);
    this.#executions.set(leased.lease, execution);
    this.#checkBy(Math.min(execution.renewAt, execution.timeoutAt));
    if (!this.#isWatchingCancellations) void this.#watchCancellations();
    return execution;
  }

  delete(execution: Execution): void {
    this.#executions.delete(execution.task.lease);
  }

  /** Does all that is due. Returns the renewal in progress, if there is one. */
  check(): Promise<void> | undefined {
    if (this.#holder.ended.aborted) return undefined;
    const now = performance.now();
    let next = Number.POSITIVE_INFINITY;
    let renewAt = Number.POSITIVE_INFINITY;
    for (const execution of this.#executions.values()) {
      if (now >= execution.timeoutAt) execution.cancel("the attempt has timed out");
      else next = Math.min(next, execution.timeoutAt);
      if (execution.endedAt === undefined) {
        renewAt = Math.min(renewAt, execution.renewAt);
        continue;
      }
      const overdueAt = Math.max(execution.endedAt, execution.cancelledAt) + execution.leaseMs;
      if (now < overdueAt) {
        next = Math.min(next, overdueAt);
      } else {
        this.delete(execution);
        this.#holder.onOverdue(execution);
      }
    }
    if (now >= renewAt) this.#renewAll();
    // A renewal checks again when it ends.
    this.#checkBy(this.#renewing ? next : Math.min(next, renewAt));
    return this.#renewing;
  }

  /** Resolves when the server has the progress of a task, or can no longer accept it. */
  async flushProgress(execution: Execution): Promise<void> {
    // A renewal that is in progress may have older progress.
    await this.#renewing;
    if (execution.unsentProgress !== undefined) await this.#renewAll();
  }

  /** Keeps one request for cancellations open while there are leases. Never rejects. */
  async #watchCancellations(): Promise<void> {
    const { id, ended } = this.#holder;
    this.#isWatchingCancellations = true;
    try {
      while (this.#executions.size > 0) {
        const body = JSON.stringify({ worker: id, known: [...this.#cancelled] });
        const request = new WorkerRequest("cancellations", body);
        const { leases } = await this.#requests.send<Schemas["Cancellations"]>(
          request,
          ended,
          CANCELLATIONS_WAIT_MS,
        );
        this.#cancelled = new Set(leases);
        for (const lease of leases) this.#executions.get(lease)?.cancel(STATE_EXITED);
      }
    } catch (error) {
      // Without the machine, the next renewal ends the leases, and the next poll warns.
      if (!hasCode(error, "machine_not_found")) this.#holder.fail(error);
    }
    this.#isWatchingCancellations = false;
  }

  readonly #onProgress = (execution: Execution) => {
    const due = performance.now() + PROGRESS_DELAY_MS;
    execution.renewAt = Math.min(execution.renewAt, due);
    this.#checkBy(due);
  };

  #onProgressDropped(execution: Execution, cause: unknown): void {
    this.#holder.warn(new Error("progress was not recorded", { cause }), execution);
  }

  #checkBy(time: number): void {
    if (time >= this.#timerAt || this.#holder.ended.aborted) return;
    clearTimeout(this.#timer);
    this.#timerAt = time;
    this.#timer = after(time - performance.now(), () => {
      this.#timerAt = Number.POSITIVE_INFINITY;
      this.check();
    });
  }

  #onLost(execution: Execution): void {
    execution.endedAt ??= performance.now();
    execution.cancel("the lease has ended");
  }

  /** Renews all leases, unless a renewal is in progress. Never rejects. */
  #renewAll(): Promise<void> {
    if (this.#renewing) return this.#renewing;
    const now = performance.now();
    const renewals: Renewal[] = [];
    for (const execution of this.#executions.values()) {
      if (execution.endedAt !== undefined) continue;
      execution.renewAt = now + execution.leaseMs / 3;
      renewals.push(renewalOf(execution, execution.unsentProgress));
    }
    const requests: Promise<void>[] = [];
    while (renewals.length > 0) requests.push(this.#renew(renewals.splice(0, fitting(renewals))));
    this.#renewing = Promise.all(requests).then(() => {
      this.#renewing = undefined;
      this.check();
      this.#holder.onChange();
    });
    return this.#renewing;
  }

  async #renew(renewals: Renewal[]): Promise<void> {
    const { ended } = this.#holder;
    const body = `{"leases":[${renewals.map(({ json }) => json).join()}]}`;
    const request = new WorkerRequest("renew", body);
    try {
      const { leases } = await this.#requests.send<Schemas["Renewed"]>(request, ended);
      for (const [index, { execution, progress }] of renewals.entries()) {
        const lease = leases[index];
        if (execution.unsentProgress === progress) execution.unsentProgress = undefined;
        if (!lease || lease.status === "lost") {
          this.#onLost(execution);
          continue;
        }
        if (lease.status === "completed") {
          execution.endedAt = performance.now();
          continue;
        }
        execution.heldUntil = request.sentAt + lease.expires_in_ms;
        if (lease.status === "cancelled")
          execution.cancel("the task is cancelled or has timed out");
        if (lease.error) this.#onProgressDropped(execution, lease.error);
      }
    } catch (error) {
      const withProgress = renewals.filter(({ progress }) => progress !== undefined);
      if (!isRefusedBody(error) || withProgress.length === 0) {
        // The cluster will never renew these leases.
        for (const { execution } of renewals) this.#onLost(execution);
        if (!hasCode(error, "machine_not_found")) this.#holder.fail(error);
        return;
      }
      // Progress that the server cannot read, such as half a surrogate pair, must cost no lease.
      for (const { execution } of withProgress) {
        execution.unsentProgress = undefined;
        this.#onProgressDropped(execution, error);
      }
      await this.#renew(renewals.map(({ execution }) => renewalOf(execution, undefined)));
    }
  }
}

function renewalOf(execution: Execution, progress: string | undefined): Renewal {
  const lease = `"lease":${JSON.stringify(execution.task.lease)}`;
  const json = progress === undefined ? `{${lease}}` : `{${lease},"progress":${progress}}`;
  return { execution, progress, json, bytes: byteLength(json) };
}
