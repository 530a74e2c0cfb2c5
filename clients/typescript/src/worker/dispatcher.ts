// "The rules for workers" in clients/README.md describes what the workers of all languages do.
//
// A task uses a slot while it is waiting for its handler to start, and while that is running. Then
// its report goes into the outbox of its machine. The request that sends it also asks for the next
// task, so a busy worker needs one round trip for each task.

import type { Writes } from "../sharing/writes.js";
import { activeContext, inTrace } from "../transport/trace.js";
import type { Transport } from "../transport/transport.js";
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
import { openAppends } from "./appends.js";
import type { Execution } from "./execution.js";
import { FINAL_WAIT_MS, type MachineOwner, MachineRun } from "./machine-run.js";
import { Readiness } from "./readiness.js";
import { completion, failure, type Report, release } from "./report.js";
import { type Handler, PermanentError, Release, TaskError } from "./task.js";
import type { WorkerOptions } from "./worker.js";

/** After handlers have computed for this long, reports and renewals get a turn. */
const TIME_SLICE_MS = 50;
/** That turn ends when they have their responses, or after this time. */
const MAX_PAUSE_MS = 250;
/** With the process id and the random part, the id of a worker must fit into 128 bytes. */
const MAX_NAME_BYTES = 100;

/** Runs the handlers of a worker, and shares its slots among its machines. */
export class Dispatcher {
  readonly id: string;
  readonly #transport: Transport;
  readonly #owner: MachineOwner;
  readonly #readiness: Readiness;
  readonly #concurrency: number;
  readonly #stopTimeoutMs: number;
  readonly #onError: WorkerOptions["onError"];
  readonly #machines = new Map<string, MachineRun>();

  readonly #waiting = new Set<Execution>();
  readonly #running = new Set<Execution>();
  /** How often a machine has been given slots. */
  #turns = 0;
  #isStartingHandlers = false;

  #run: Promise<void> | undefined;
  /** The OpenTelemetry context of `run`. The active one may have leaked from another handler. */
  #context: unknown;
  readonly #stopping = new AbortController();
  /** Ends all requests. */
  readonly #ended = new AbortController();
  /** The error that `run` throws. */
  #failure: unknown;

  constructor(transport: Transport, writes: Writes, options: WorkerOptions & { name: string }) {
    const { concurrency = 10, name, key, stopTimeoutMs = 30_000, onError, ...rest } = options;
    refuseUnknown(rest);
    if (!Number.isInteger(concurrency) || concurrency < 1) {
      throw new TypeError(`concurrency must be a positive integer, not ${concurrency}`);
    }
    const pid = globalThis.process?.pid ?? 0;
    this.id = `${truncate(name, MAX_NAME_BYTES)}:${pid}:${randomId().slice(0, 8)}`;
    this.#transport = transport;
    this.#concurrency = concurrency;
    this.#stopTimeoutMs = checkDuration("stopTimeoutMs", stopTimeoutMs);
    this.#onError = onError;
    this.#owner = {
      id: this.id,
      writes,
      concurrency,
      key,
      stopping: this.#stopping.signal,
      ended: this.#ended.signal,
      hasOneMachine: () => this.#machines.size === 1,
      onTask: (execution) => this.#waiting.add(execution),
      onResponse: () => this.#update(),
      onChange: this.#updateSoon,
      onOverdue: (execution) => this.#abandon(execution),
      warn: (error, execution) => this.#warn(error, execution),
      fail: (error) => this.#fail(error),
    };
    this.#readiness = new Readiness(transport, this.#machines, this.#owner);
  }

  addHandler(machine: string, name: string, handler: Handler): void {
    if (this.#run) throw new TypeError("handlers must be added before `run`");
    const { handlers } = this.#machines.get(machine) ?? this.#addMachine(machine);
    if (handlers.has(name)) throw new TypeError(`the task ${name} has a handler already`);
    handlers.set(name, handler);
  }

  async run(signal: AbortSignal | undefined): Promise<void> {
    if (this.#run) throw new TypeError("a worker runs only once");
    if (this.#machines.size === 0) throw new TypeError("add a handler with `task` before `run`");
    const unlisten = onAbort(signal, () => this.#stopping.abort());
    this.#context = activeContext();
    this.#run = this.#work().finally(unlisten);
    return this.#run;
  }

  async stop(): Promise<void> {
    this.#stopping.abort();
    // Its error goes to the caller of `run`.
    await this.#run?.catch(() => {});
  }

  #addMachine(name: string): MachineRun {
    const machine = new MachineRun(this.#transport, name, this.#owner);
    this.#machines.set(name, machine);
    return machine;
  }

  #machineOf(execution: Execution): MachineRun {
    return this.#machines.get(execution.task.machine) as MachineRun;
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

  /** Divides the free slots so that the machines which want some get closer to equal shares. */
  #shareSlots(machines: MachineRun[]): Map<MachineRun, number> {
    const shares = new Map<MachineRun, number>();
    if (this.#stopping.signal.aborted) return shares;
    const takers = machines.filter((machine) => machine.wantsSlots);
    takers.sort((a, b) => a.usedSlots - b.usedSlots || a.lastTurn - b.lastTurn);
    let free = this.#concurrency - usedSlots(machines);
    const equalShare = Math.ceil((free + usedSlots(takers)) / takers.length);
    for (const machine of takers) {
      const share = Math.min(equalShare - machine.usedSlots, free);
      if (share <= 0) break;
      shares.set(machine, share);
      free -= share;
      machine.lastTurn = ++this.#turns;
    }
    return shares;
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
    const machines = [...this.#machines.values()];
    const shares = this.#shareSlots(machines);
    for (const machine of machines) machine.sendRequests(shares.get(machine) ?? 0);
    if (machines.length > 1) this.#readiness.update();
    const isIdle = machines.every((machine) => machine.isIdle);
    if (isIdle && this.#stopping.signal.aborted) this.#ended.abort();
  }

  /**
   * Starts the waiting handlers, each when the one before has ended or waits for I/O, and then
   * sends the requests that are due. If they were called in one go, handlers that compute would
   * block all reports and renewals until the last one had returned.
   */
  async #startHandlers(): Promise<void> {
    this.#isStartingHandlers = true;
    let sliceStart = performance.now();
    for (let execution = this.#nextToStart(); execution; execution = this.#nextToStart()) {
      void this.#execute(execution);
      await afterMicrotasks();
      if (this.#waiting.size > 0 && performance.now() - sliceStart >= TIME_SLICE_MS) {
        // A request needs several turns, and more if it opens a connection.
        this.#sendRequests();
        const due = [...this.#machines.values()].flatMap((machine) => [
          ...machine.reportRequests,
          machine.leases.check(),
        ]);
        await race([Promise.all([nextTurn(), ...due])], MAX_PAUSE_MS);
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
      if (
        execution.cancellation ||
        execution.endedAt !== undefined ||
        this.#stopping.signal.aborted
      ) {
        this.#waiting.delete(execution);
        const machine = this.#machineOf(execution);
        machine.usedSlots--;
        machine.outbox.push(release(execution));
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
    const machine = this.#machineOf(execution);
    this.#running.add(execution);
    let report: Report;
    try {
      const handler = machine.handlers.get(task.name) as Handler;
      const output = await inTrace(this.#context, task.traceparent, () => handler(task));
      report = completion(execution, output);
    } catch (error) {
      report = this.#reportOfError(execution, error);
    }
    if (execution.appends) {
      await execution.appends.last;
      // The handler may not have awaited the append, so its error could go unnoticed.
      const { failure } = execution.appends;
      const isNews = report.action === "complete" && !execution.cancellation;
      if (failure && isNews) this.#warn(failure, execution);
    }
    execution.hasOutcome = true;
    openAppends.delete(task.lease);
    // The next attempt should see how far this one has come.
    if (report.action !== "complete" && execution.unsentProgress !== undefined) {
      await machine.leases.flushProgress(execution);
    }
    if (this.#running.delete(execution)) machine.usedSlots--;
    machine.outbox.push(report);
    if (!this.#isStartingHandlers) this.#updateSoon();
  }

  #reportOfError(execution: Execution, error: unknown): Report {
    if (performance.now() >= execution.timeoutAt && !(error instanceof PermanentError)) {
      const timeout = new TaskError("timeout", "the attempt has timed out", { cause: error });
      this.#warn(timeout, execution);
      return failure(execution, timeout);
    }
    if (error instanceof Release) return release(execution, error.delayMs);
    if (execution.isInterrupted) {
      // The worker has cut the attempt short, so another one can start immediately. Even a
      // permanent error may only be the handler's reaction.
      const retry = { delayMs: 0, cause: error };
      return failure(execution, new TaskError("outcome_unknown", "the worker was stopped", retry));
    }
    // Throwing is the usual way to follow a cancellation.
    if (!execution.cancellation) this.#warn(error, execution);
    return failure(execution, error);
  }

  /** Frees the slot of a handler that hangs. JavaScript has no way to end the handler itself. */
  #abandon(execution: Execution): void {
    if (!this.#running.delete(execution)) return;
    this.#machineOf(execution).usedSlots--;
    const message = "abandoned a handler that has lost its task and does not return";
    this.#warn(new Error(`${message}; pass task.signal to what it waits for`), execution);
    this.#updateSoon();
  }

  /** Stops the worker after an error that waiting cannot fix. */
  #fail(error: unknown): void {
    if (this.#ended.signal.aborted) return;
    this.#failure ??= error;
    this.#stopping.abort();
  }

  #warn(error: unknown, execution?: Execution): void {
    const task = execution?.task;
    const subject = task ? `${task.machine}/${task.instance}, task ${task.name}` : this.id;
    const log = (error: unknown) => console.error("quorate worker %s:", subject, error);
    try {
      // The hook may be an async function.
      Promise.resolve((this.#onError ?? log)(error, task)).catch(log);
    } catch (hookError) {
      log(hookError);
    }
  }
}

function usedSlots(machines: MachineRun[]): number {
  return machines.reduce((sum, machine) => sum + machine.usedSlots, 0);
}
