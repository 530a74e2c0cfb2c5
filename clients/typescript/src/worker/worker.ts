// "The rules for workers" in clients/README.md describes what the workers of all languages do.
//
// A task passes through three collections, and uses one slot in each: it is waiting for its handler
// to start, then running, and then its report is in the outbox. The request that takes a report out
// of the outbox also asks for the next task, so a busy worker needs one round trip for each task.

import { fitting } from "../operations/batch.js";
import type { Transport } from "../transport/transport.js";
import type { MachineTypes, Schemas, TaskName } from "../types.js";
import {
  afterMicrotasks,
  checkDuration,
  coalesced,
  nextTurn,
  onAbort,
  race,
  randomId,
  refuseUnknown,
  sleep,
  truncate,
} from "../util.js";
import type { Execution } from "./execution.js";
import { Leases } from "./leases.js";
import { completion, failure, invalidOutput, type Report, release } from "./report.js";
import { isRefusedBody, Requests, WorkerRequest } from "./requests.js";
import { type Handler, PermanentError, Release, type Task } from "./task.js";

/** The most tasks or reports in a request. With several requests, worker and server overlap. */
const MAX_BATCH_LEN = 250;
/** Further reports wait for one of these requests, and so make the next one larger. */
const MAX_REPORT_REQUESTS = 4;
/** The wait of a long poll. It is short, because a paused node looks like one that has no task. */
const POLL_WAIT_MS = 1000;
/** After handlers have computed for this long, reports and renewals get a turn. */
const TIME_SLICE_MS = 50;
/** That turn ends when they have their responses, or after this time. */
const MAX_PAUSE_MS = 250;
/** How long a stopping worker waits for its last poll, and for handlers that it has cancelled. */
const FINAL_WAIT_MS = 5000;
/** With the process id and the random part, the id of a worker must fit into 128 bytes. */
const MAX_NAME_BYTES = 100;

/** The options of `client.worker`. */
export interface WorkerOptions {
  /** The most tasks that the worker runs at a time, of all names together. Defaults to 10. */
  concurrency?: number | undefined;
  /** The start of the worker's id, which operators see. Defaults to the name of the host. */
  name?: string | undefined;
  /** Runs only the tasks that have this key. */
  key?: string | undefined;
  /** How long `stop` lets handlers finish, in milliseconds. Defaults to 30 s. */
  stopTimeoutMs?: number | undefined;
  /**
   * Is told about failed handlers, lost leases and outages, none of which stop the worker. Defaults
   * to `console.error`.
   */
  onError?: ((error: unknown, task?: Task) => void) | undefined;
}

/** Runs the tasks of one machine. `client.worker` returns one. */
export class Worker<T extends MachineTypes = MachineTypes> {
  /** Identifies this worker in tasks and histories: `NAME:PID:RANDOM`. */
  readonly id: string;
  readonly #machine: string;
  readonly #concurrency: number;
  readonly #key: string | undefined;
  readonly #stopTimeoutMs: number;
  readonly #onError: WorkerOptions["onError"];
  readonly #handlers = new Map<string, Handler>();
  readonly #requests: Requests;
  readonly #leases: Leases;

  readonly #waiting = new Set<Execution>();
  readonly #running = new Set<Execution>();
  readonly #outbox: Report[] = [];
  /** The slots that polls in progress may fill. */
  #reserved = 0;
  readonly #reportRequests = new Set<Promise<void>>();
  #isLongPolling = false;
  #isStartingHandlers = false;

  #run: Promise<void> | undefined;
  readonly #stopping = new AbortController();
  /** Ends all requests. */
  readonly #ended = new AbortController();
  /** The error that `run` throws. */
  #failure: unknown;

  constructor(transport: Transport, machine: string, options: WorkerOptions & { name: string }) {
    const { concurrency = 10, name, key, stopTimeoutMs = 30_000, onError, ...rest } = options;
    refuseUnknown(rest);
    if (!Number.isInteger(concurrency) || concurrency < 1) {
      throw new TypeError(`concurrency must be a positive integer, not ${concurrency}`);
    }
    const pid = globalThis.process?.pid ?? 0;
    this.id = `${truncate(name, MAX_NAME_BYTES)}:${pid}:${randomId().slice(0, 8)}`;
    this.#machine = machine;
    this.#concurrency = concurrency;
    this.#key = key;
    this.#stopTimeoutMs = checkDuration("stopTimeoutMs", stopTimeoutMs);
    this.#onError = onError;
    this.#requests = new Requests(transport, machine, (error) => this.#warn(error));
    this.#leases = new Leases({
      id: this.id,
      requests: this.#requests,
      ended: this.#ended.signal,
      onChange: this.#updateSoon,
      onOverdue: (execution) => this.#abandon(execution),
      warn: (error, execution) => this.#warn(error, execution),
      fail: (error) => this.#fail(error),
    });
  }

  /**
   * Sets the handler of a task. It returns the output, or throws: `PermanentError` to fail for
   * good, `Release` to give the task back, and `TaskError` or anything else to have it retried.
   *
   * Throws `TypeError` if the task has a handler already, or if the worker has started.
   */
  task<Name extends TaskName<T>>(name: Name, handler: Handler<T["tasks"][Name]>): this {
    if (typeof handler !== "function") throw new TypeError("expected a name and a function");
    if (this.#run) throw new TypeError("handlers must be added before `run`");
    if (this.#handlers.has(name)) throw new TypeError(`the task ${name} has a handler already`);
    this.#handlers.set(name, handler as Handler);
    return this;
  }

  /**
   * Works until `stop` is called or `signal` is aborted, and resolves when the worker has stopped.
   * It waits out outages. A worker runs only once.
   *
   * Stops and throws a `QuorateError` if waiting cannot help: the machine or one of the tasks does
   * not exist, or the credentials are refused.
   */
  async run({ signal }: { signal?: AbortSignal | undefined } = {}): Promise<void> {
    if (this.#run) throw new TypeError("a worker runs only once");
    if (this.#handlers.size === 0) throw new TypeError("add a handler with `task` before `run`");
    const unlisten = onAbort(signal, () => this.#stopping.abort());
    this.#run = this.#work().finally(unlisten);
    return this.#run;
  }

  /**
   * Takes no more tasks, releases those that have not started, and resolves when the handlers have
   * returned and the cluster has their outcomes.
   *
   * After `stopTimeoutMs` the handlers are cancelled, and the task of one that then throws is
   * released, unless the error is permanent. Five seconds later the worker gives up, and the
   * remaining leases expire.
   */
  async stop(): Promise<void> {
    this.#stopping.abort();
    // Its error goes to the caller of `run`.
    await this.#run?.catch(() => {});
  }

  async #work(): Promise<void> {
    const stopping = this.#stopping.signal;
    const ended = this.#ended.signal;
    if (stopping.aborted) return;
    this.#update();
    while (!stopping.aborted) await sleep(Number.POSITIVE_INFINITY, stopping);

    this.#update();
    await sleep(this.#stopTimeoutMs, ended);
    for (const execution of this.#running) {
      execution.isInterrupted = !execution.cancellation;
      execution.cancel("the worker is stopping");
    }
    await sleep(FINAL_WAIT_MS, ended);
    if (!ended.aborted) {
      this.#warn(new Error("stopped before all tasks were reported; their leases will expire"));
      this.#ended.abort();
    }
    if (this.#failure) throw this.#failure;
  }

  get #usedSlots(): number {
    return this.#waiting.size + this.#running.size + this.#outbox.length + this.#reserved;
  }

  /** Reserves free slots for a poll, and returns their number. */
  #reserve(): number {
    if (this.#stopping.signal.aborted) return 0;
    const count = Math.max(0, Math.min(this.#concurrency - this.#usedSlots, MAX_BATCH_LEN));
    this.#reserved += count;
    return count;
  }

  /** Handlers that end in the same turn of the event loop share a request. */
  readonly #updateSoon = coalesced(() => this.#update());

  /** Starts whatever can start. It is called after every change. */
  #update(): void {
    if (this.#ended.signal.aborted || this.#isStartingHandlers) return;
    if (this.#waiting.size > 0) void this.#startHandlers();
    else this.#sendRequests();
  }

  #sendRequests(): void {
    this.#sendOutbox();
    const max = this.#isLongPolling ? 0 : this.#reserve();
    if (max > 0) void this.#longPoll(max);
    const isIdle = this.#usedSlots === 0 && this.#reportRequests.size === 0;
    if (isIdle && this.#stopping.signal.aborted) this.#ended.abort();
  }

  /**
   * Starts the waiting handlers, each when the one before has ended or waits for I/O, and then sends
   * the requests that are due. If they were called in one go, handlers that compute would hold up
   * all reports and renewals until the last one had returned.
   */
  async #startHandlers(): Promise<void> {
    this.#isStartingHandlers = true;
    let sliceStart = performance.now();
    for (let execution = this.#nextToStart(); execution; execution = this.#nextToStart()) {
      void this.#execute(execution);
      await afterMicrotasks();
      if (this.#waiting.size > 0 && performance.now() - sliceStart >= TIME_SLICE_MS) {
        // A request needs several turns, and more if it opens a connection.
        this.#sendOutbox();
        const due = [nextTurn(), ...this.#reportRequests, this.#leases.check()];
        await race([Promise.all(due)], MAX_PAUSE_MS);
        sliceStart = performance.now();
      }
    }
    this.#isStartingHandlers = false;
    this.#sendRequests();
  }

  /**
   * Removes and returns the first waiting task whose lease certainly holds, and releases those that
   * must not start. One whose lease is in doubt stays until a renewal has settled that.
   */
  #nextToStart(): Execution | undefined {
    for (const execution of this.#waiting) {
      if (execution.cancellation || this.#stopping.signal.aborted) {
        this.#waiting.delete(execution);
        this.#outbox.push(release(execution));
      } else if (performance.now() < execution.heldUntil) {
        this.#waiting.delete(execution);
        return execution;
      }
    }
    return undefined;
  }

  /** Runs a handler, and puts its outcome into the outbox. Never rejects. */
  async #execute(execution: Execution): Promise<void> {
    const { task } = execution;
    this.#running.add(execution);
    let report: Report;
    try {
      const handler = this.#handlers.get(task.name) as Handler;
      report = completion(execution, await handler(task));
    } catch (error) {
      report = this.#reportOfError(execution, error);
    }
    // The next attempt should see how far this one has come.
    if (report.action !== "complete" && execution.unsentProgress !== undefined) {
      await this.#leases.flushProgress(execution);
    }
    this.#running.delete(execution);
    this.#outbox.push(report);
    if (!this.#isStartingHandlers) this.#updateSoon();
  }

  #reportOfError(execution: Execution, error: unknown): Report {
    if (error instanceof Release) return release(execution, error.delayMs);
    // A deployment should not use up the attempts of the tasks that it interrupts.
    if (execution.isInterrupted && !(error instanceof PermanentError)) return release(execution);
    // Throwing is the usual way to follow a cancellation.
    if (!execution.cancellation) this.#warn(error, execution);
    return failure(execution, error);
  }

  /** Frees the slot of a handler that hangs. JavaScript has no way to end the handler itself. */
  #abandon(execution: Execution): void {
    if (!this.#running.delete(execution)) return;
    const message = "abandoned a handler that has lost its task and does not return";
    this.#warn(new Error(`${message}; pass task.signal to what it waits for`), execution);
    this.#updateSoon();
  }

  /** Waits for up to `max` tasks, whose slots are reserved. Never rejects. */
  async #longPoll(max: number): Promise<void> {
    const request = this.#pollRequest(max, []);
    this.#isLongPolling = true;
    try {
      const tasks = await this.#waitForTasks(request);
      for (const task of tasks) this.#waiting.add(this.#leases.add(task, request.sentAt));
    } catch (error) {
      this.#fail(error);
    }
    this.#isLongPolling = false;
    this.#reserved -= max;
    this.#update();
  }

  async #waitForTasks(poll: WorkerRequest): Promise<Schemas["LeasedTask"][]> {
    const stopping = this.#stopping.signal;
    try {
      return (await this.#requests.send<Schemas["Polled"]>(poll, stopping, POLL_WAIT_MS)).tasks;
    } catch (error) {
      if (!stopping.aborted) throw error;
    }
    if (!poll.unknown) return [];
    // The interrupted poll may just have leased tasks. Its key gets them, to be released. If that
    // fails too, their leases expire.
    const repeated = this.#requests.send<Schemas["Polled"]>(poll, this.#ended.signal);
    return (await race([repeated.catch(() => undefined)], FINAL_WAIT_MS))?.tasks ?? [];
  }

  #sendOutbox(): void {
    while (this.#outbox.length > 0 && this.#reportRequests.size < MAX_REPORT_REQUESTS) {
      const reports = this.#outbox.splice(0, Math.min(fitting(this.#outbox), MAX_BATCH_LEN));
      const max = this.#reserve();
      const request = this.#report(reports, max).then(() => {
        this.#reportRequests.delete(request);
        this.#reserved -= max;
        this.#update();
      });
      this.#reportRequests.add(request);
    }
  }

  /** Sends reports, and asks for up to `max` tasks, whose slots are reserved. Never rejects. */
  async #report(reports: Report[], max: number): Promise<void> {
    const request =
      max > 0
        ? this.#pollRequest(max, reports)
        : new WorkerRequest("report", `{${field(reports)}}`);
    try {
      type Response = Partial<Schemas["Polled"]>;
      const { tasks = [], results = [] } = await this.#requests.send<Response>(
        request,
        this.#ended.signal,
      );
      for (const [index, report] of reports.entries()) this.#onResult(report, results[index]);
      for (const task of tasks) this.#waiting.add(this.#leases.add(task, request.sentAt));
    } catch (error) {
      const report = reports[0] as Report;
      if (max > 0 || reports.length > 1) {
        // The cause may be the poll or any one report, and must not cost the others their outcomes.
        for (const one of reports) await this.#report([one], 0);
      } else if (isRefusedBody(error) && report.action === "complete") {
        await this.#report([invalidOutput(report.execution, error.detail)], 0);
      } else {
        this.#leases.delete(report.execution);
        this.#fail(error);
      }
    }
  }

  /** The body is put together from text, because the reports are JSON already. */
  #pollRequest(max: number, reports: Report[]): WorkerRequest {
    const poll = { worker: this.id, tasks: [...this.#handlers.keys()], key: this.#key, max };
    return new WorkerRequest("poll", `${JSON.stringify(poll).slice(0, -1)},${field(reports)}}`);
  }

  #onResult(report: Report, result: Schemas["ReportResult"] | undefined): void {
    const { execution } = report;
    if (!result || result.result === "unprocessed") {
      this.#outbox.push(report);
      return;
    }
    this.#leases.delete(execution);
    if (result.result === "failed") {
      const error = result.error ?? report.error;
      const reason = error ? ` (${error.code}: ${error.message})` : "";
      this.#warn(new Error(`the task has failed, and waits for an operator${reason}`), execution);
    } else if (result.result === "lease_lost" && performance.now() >= execution.heldUntil) {
      // A lease that ends before its time was ended on purpose, as by the handler's transaction.
      this.#warn(new Error("the outcome came after the lease or the timeout had ended"), execution);
    }
  }

  /** Stops the worker after an error that waiting cannot fix. */
  #fail(error: unknown): void {
    if (this.#ended.signal.aborted) return;
    this.#failure ??= error;
    this.#stopping.abort();
  }

  #warn(error: unknown, execution?: Execution): void {
    const task = execution?.task;
    const subject = task ? `${this.#machine}/${task.instance}, task ${task.name}` : this.#machine;
    const log = (error: unknown) => console.error("quorate worker %s:", subject, error);
    try {
      // The hook may be an async function.
      Promise.resolve((this.#onError ?? log)(error, task)).catch(log);
    } catch (hookError) {
      log(hookError);
    }
  }
}

/** The field `reports` of a request, as JSON. */
function field(reports: Report[]): string {
  return `"reports":[${reports.map(({ json }) => json).join()}]`;
}
