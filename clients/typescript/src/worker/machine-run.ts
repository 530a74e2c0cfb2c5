// The polls and reports of a worker for one of its machines.

import { fitting } from "../operations/batch.js";
import { path } from "../transport/api.js";
import type { Transport } from "../transport/transport.js";
import type { Schemas } from "../types.js";
import { race, sleep } from "../util.js";
import type { Execution } from "./execution.js";
import { type LeaseHolder, Leases } from "./leases.js";
import { invalidOutput, type Report } from "./report.js";
import { hasCode, isRefusedBody, Requests, WorkerRequest } from "./requests.js";
import type { Handler } from "./task.js";

/**
 * The maximum number of tasks or reports in a request. With several requests, worker and server
 * overlap.
 */
const MAX_BATCH_LEN = 250;
/** Further reports wait for one of these requests, and so make the next one larger. */
const MAX_REPORT_REQUESTS = 4;
/** The wait of a long poll. It is short, because a paused node looks like one that has no task. */
export const POLL_WAIT_MS = 1000;
/** How long a stopping worker waits for its last poll, and for handlers that it has cancelled. */
export const FINAL_WAIT_MS = 5000;

type Polled = Partial<Schemas["Polled"]>;

/** What a machine needs from its worker. */
export interface MachineOwner extends LeaseHolder {
  concurrency: number;
  key: string | undefined;
  /** Is aborted when the worker should accept no more tasks. */
  stopping: AbortSignal;
  hasOneMachine(): boolean;
  onTask(execution: Execution): void;
  /** Is called when a poll or a report has ended. */
  onResponse(): void;
}

export class MachineRun {
  readonly handlers = new Map<string, Handler>();
  readonly leases: Leases;
  readonly outbox: Report[] = [];
  readonly reportRequests = new Set<Promise<void>>();
  /** The slots of its waiting and running tasks, and those that its requests may fill. */
  usedSlots = 0;
  /** The dispatcher's count of turns when this machine was last given slots. */
  lastTurn = 0;
  /** Whether a task may be waiting, which makes a poll worth slots if there are other machines. */
  isReady = false;
  /** The newest request that waits for it to be ready, while that is open. */
  wait: WorkerRequest | undefined;
  readonly name: string;
  readonly #owner: MachineOwner;
  readonly #requests: Requests;
  /** Whether a poll without reports is open. */
  #isPolling = false;
  /** What the last such poll did not find, in words. */
  #unknown: string[] = [];

  constructor(transport: Transport, name: string, owner: MachineOwner) {
    this.name = name;
    this.#owner = owner;
    this.#requests = new Requests(transport, path`/v1/machines/${name}/tasks`, (error) =>
      owner.warn(error),
    );
    this.leases = new Leases(name, this.#requests, owner);
  }

  get isIdle(): boolean {
    return this.usedSlots === 0 && this.outbox.length === 0 && this.reportRequests.size === 0;
  }

  /** Whether it can send a request now that may bring tasks. An outcome often leads to one. */
  get wantsSlots(): boolean {
    if (this.outbox.length > 0) return this.reportRequests.size < MAX_REPORT_REQUESTS;
    return (this.isReady || this.#owner.hasOneMachine()) && !this.#isPolling;
  }

  /** Sends the requests that are due. Together they ask for up to `share` tasks. */
  sendRequests(share: number): void {
    const limit = this.usedSlots + share;
    while (this.outbox.length > 0 && this.reportRequests.size < MAX_REPORT_REQUESTS) {
      const reports = this.outbox.splice(0, Math.min(fitting(this.outbox), MAX_BATCH_LEN));
      const max = this.#reserve(limit);
      const request = this.#report(reports, max).then(() => {
        this.reportRequests.delete(request);
        this.usedSlots -= max;
        this.#owner.onResponse();
      });
      this.reportRequests.add(request);
    }
    if (this.#isPolling || this.#owner.stopping.aborted) return;
    const max = this.#reserve(limit);
    if (max > 0) void this.#poll(max);
  }

  /** Reserves slots for a request until `limit` are used, and returns their number. */
  #reserve(limit: number): number {
    // The outbox would grow without bound if tasks came in faster than their reports go out.
    const room = Math.min(limit, this.#owner.concurrency - this.outbox.length) - this.usedSlots;
    const count = Math.max(0, Math.min(room, MAX_BATCH_LEN));
    this.usedSlots += count;
    return count;
  }

  /** Asks for up to `max` tasks, whose slots are reserved. Never rejects. */
  async #poll(max: number): Promise<void> {
    const waitMs = this.#owner.hasOneMachine() ? POLL_WAIT_MS : 0;
    const request = this.#pollRequest(max, []);
    this.#isPolling = true;
    try {
      const polled = await this.#sendPoll(request, waitMs);
      this.setUnknownTasks(polled.unknown_tasks ?? []);
      this.#onPolled(request, max, polled);
    } catch (error) {
      if (hasCode(error, "machine_not_found")) this.setUnknownMachine();
      else if (hasCode(error, "task_not_found")) this.setUnknownTasks([...this.handlers.keys()]);
      else this.#owner.fail(error);
      this.#onPolled(request, max, {});
      await sleep(waitMs, this.#owner.stopping);
    }
    this.#isPolling = false;
    this.usedSlots -= max;
    this.#owner.onResponse();
  }

  async #sendPoll(poll: WorkerRequest, waitMs: number): Promise<Polled> {
    const { stopping, ended } = this.#owner;
    try {
      return await this.#requests.send<Polled>(poll, stopping, waitMs);
    } catch (error) {
      if (!stopping.aborted) throw error;
    }
    if (!poll.unknown) return {};
    // The interrupted poll may just have leased tasks. A retry with its key returns them, so that
    // they can be released. If that fails too, their leases expire.
    const repeated = this.#requests.send<Polled>(poll, ended);
    return (await race([repeated.catch(() => undefined)], FINAL_WAIT_MS)) ?? {};
  }

  #onPolled(request: WorkerRequest, max: number, { tasks = [] }: Polled): void {
    this.isReady = tasks.length >= max;
    this.usedSlots += tasks.length;
    for (const task of tasks) this.#owner.onTask(this.leases.add(task, request.sentAt));
  }

  setUnknownMachine(): void {
    this.#setUnknown(["does not exist"]);
  }

  setUnknownTasks(names: string[]): void {
    this.#setUnknown(names.map((name) => `has no task "${name}"`));
  }

  #setUnknown(findings: string[]): void {
    for (const finding of findings) {
      if (this.#unknown.includes(finding)) continue;
      this.#owner.warn(new Error(`machine "${this.name}" ${finding}; waiting for it`));
    }
    this.#unknown = findings;
  }

  /** Sends reports, and asks for up to `max` tasks, whose slots are reserved. Never rejects. */
  async #report(reports: Report[], max: number): Promise<void> {
    const request =
      max > 0
        ? this.#pollRequest(max, reports)
        : new WorkerRequest("report", `{${field(reports)}}`);
    try {
      const polled = await this.#requests.send<Polled>(request, this.#owner.ended);
      for (const [index, report] of reports.entries()) {
        this.#onResult(report, polled.results?.[index]);
      }
      if (max > 0) this.#onPolled(request, max, polled);
    } catch (error) {
      const report = reports[0] as Report;
      if (hasCode(error, "machine_not_found")) {
        for (const one of reports) this.#onResult(one, { result: "lease_lost" });
      } else if (max > 0 || reports.length > 1) {
        // The cause may be the poll or any one report, and must not cost the others their outcomes.
        for (const one of reports) await this.#report([one], 0);
      } else if (isRefusedBody(error) && report.action === "complete") {
        await this.#report([invalidOutput(report.execution, error.detail)], 0);
      } else {
        this.leases.delete(report.execution);
        this.#owner.fail(error);
      }
    }
  }

  /** The body is put together from text, because the reports are JSON already. */
  #pollRequest(max: number, reports: Report[]): WorkerRequest {
    const poll = {
      worker: this.#owner.id,
      tasks: [...this.handlers.keys()],
      key: this.#owner.key,
      max,
    };
    return new WorkerRequest("poll", `${JSON.stringify(poll).slice(0, -1)},${field(reports)}}`);
  }

  #onResult(report: Report, result: Schemas["ReportResult"] | undefined): void {
    const { execution } = report;
    if (!result || result.result === "unprocessed") {
      this.outbox.push(report);
      return;
    }
    this.leases.delete(execution);
    if (result.result === "failed") {
      const error = result.error ?? report.error;
      const reason = error ? ` (${error.code}: ${error.message})` : "";
      this.#owner.warn(
        new Error(`the task has failed, and waits for an operator${reason}`),
        execution,
      );
    } else if (result.result === "lease_lost") {
      this.#owner.warn(new Error("the outcome came after the lease had ended"), execution);
    }
  }
}

/** The field `reports` of a request, as JSON. */
function field(reports: Report[]): string {
  return `"reports":[${reports.map(({ json }) => json).join()}]`;
}
