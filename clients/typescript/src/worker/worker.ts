import { QuorateError } from "../errors.js";
import { Machines } from "../operations/machines.js";
import { Take } from "../operations/take.js";
import { type Api, keyed } from "../transport/api.js";
import type { Schemas } from "../types.js";
import { checkDuration, coalesced, onAbort, race, refuseUnknown, sleep } from "../util.js";
import { checkEvent, eventsOf } from "./definition.js";
import { Execution, type Host } from "./execution.js";
import type { Job, WorkerOptions } from "./options.js";
import { isTemporary, Outbox, RETRY_DELAY_MS } from "./outbox.js";

/** The most jobs that one take returns. */
const MAX_TAKE = 100;
/** How long a worker that stops tries to find out whether its last poll has taken jobs. */
const LAST_POLL_MS = 5000;

/** Takes jobs from a queue and runs a handler for each. `client.worker` returns one. */
export class Worker {
  readonly #api: Api;
  readonly #options: WorkerOptions;
  readonly #concurrency: number;
  readonly #graceMs: number;
  readonly #host: Host;
  /** The jobs that occupy a slot. */
  readonly #executions = new Set<Execution>();
  /** The default heartbeat event of each version that has been read, or is being read. */
  readonly #heartbeats = new Map<number, string | undefined>();
  /** The takes in progress, each with what interrupts it. */
  readonly #takes = new Set<AbortController>();
  /** The slots that these takes may fill. */
  #reserved = 0;
  readonly #stopping = new AbortController();
  /** Ends all requests. Its reason is the error of `run`, if `#hasFailed`. */
  readonly #ended = new AbortController();
  #hasFailed = false;
  #isPastGrace = false;
  #onIdle: (() => void) | undefined;
  #running: Promise<void> | undefined;

  constructor(api: Api, machine: string, options: WorkerOptions) {
    const { state, start, done, error, handler, where, heartbeat, release, ...others } = options;
    const { concurrency = 1, graceMs = 30_000, onError, ...rest } = others;
    refuseUnknown(rest);
    for (const [name, value] of Object.entries({ machine, state, start, done })) {
      if (typeof value !== "string") throw new TypeError(`${name} must be a string`);
    }
    if (typeof handler !== "function") throw new TypeError("handler must be a function");
    if (!Number.isInteger(concurrency) || concurrency < 1) {
      throw new TypeError(`concurrency must be a positive integer, not ${concurrency}`);
    }
    this.#api = api;
    this.#options = { ...options };
    this.#concurrency = concurrency;
    this.#graceMs = checkDuration("graceMs", graceMs);
    this.#host = {
      ...{ machine, start, done, error, release, handler },
      heartbeatOf: (version) => (heartbeat ?? this.#heartbeats.get(version)) || undefined,
      outbox: new Outbox(api.transport, this.#ended.signal, (error) => this.#onError(error)),
      report: (error, job) => this.#report(error, job),
      onChange: (execution) => {
        if (execution.isSettled && !execution.isRunning) this.#executions.delete(execution);
        this.#update();
      },
    };
  }

  /**
   * Works until `stop` is called or `signal` is aborted, and resolves when the worker has stopped.
   * It waits out outages. A worker runs only once.
   *
   * Throws a `QuorateError`, and cancels all handlers, if waiting cannot help: the machine, the
   * state or an event does not exist, or the credentials are refused.
   */
  async run({ signal }: { signal?: AbortSignal | undefined } = {}): Promise<void> {
    if (this.#running) throw new TypeError("a worker runs only once");
    const unlisten = onAbort(signal, () => this.#stopTaking());
    this.#running = this.#run().finally(unlisten);
    return this.#running;
  }

  /**
   * Takes no more jobs, lets handlers finish for `graceMs`, and then cancels the rest and proposes
   * `release` for their jobs. Resolves when the cluster has all results, or has been unavailable
   * for the client's timeout. It does not wait for a handler that ignores its signal.
   */
  async stop(): Promise<void> {
    this.#stopTaking();
    // Its error goes to the caller of `run`.
    await this.#running?.catch(() => {});
  }

  async #run(): Promise<void> {
    await this.#checkMachine();
    const { signal: stopping } = this.#stopping;
    this.#update();
    while (!stopping.aborted) await sleep(Number.POSITIVE_INFINITY, stopping);

    const idle = new Promise<void>((resolve) => {
      this.#onIdle = resolve;
    });
    this.#update();
    await race([idle], this.#graceMs, this.#ended.signal);
    this.#isPastGrace = true;
    for (const execution of this.#executions) execution.release();
    await race([idle], this.#api.transport.timeoutMs, this.#ended.signal);

    this.#ended.abort();
    if (this.#hasFailed) throw this.#ended.signal.reason;
    const unsent = [...this.#executions].filter((execution) => !execution.isSettled).length;
    if (unsent > 0) this.#report(new Error(`stopped before ${unsent} results were confirmed`));
  }

  /** Checks the events. The server checks `state`, and that it handles `start`, in each take. */
  async #checkMachine(): Promise<void> {
    const { signal } = this.#stopping;
    const { start, done, error, release, heartbeat } = this.#options;
    while (!signal.aborted) {
      try {
        const events = await this.#readEvents({ signal });
        for (const [option, event] of Object.entries({ start, done, error, release, heartbeat })) {
          if (typeof event === "string") checkEvent(events, option, event);
        }
        return;
      } catch (error) {
        if (!signal.aborted) this.#onError(error);
        await sleep(RETRY_DELAY_MS, signal);
      }
    }
  }

  /** Returns the events of a version, by default the latest, and notes whether it has heartbeats. */
  async #readEvents(options: { signal: AbortSignal; version?: number }): Promise<Set<string>> {
    const { definition, version } = await new Machines(this.#api).get(this.#host.machine, options);
    const events = eventsOf(definition);
    this.#heartbeats.set(version, events.has("heartbeat") ? "heartbeat" : undefined);
    return events;
  }

  /** Starts the heartbeats for the jobs of a new version, if it has that event. Never rejects. */
  async #learnVersion(version: number): Promise<void> {
    const { signal } = this.#ended;
    const jobs = () => [...this.#executions].filter((job) => job.version === version);
    this.#heartbeats.set(version, undefined);
    while (!signal.aborted && jobs().length > 0) {
      try {
        await this.#readEvents({ signal, version });
        for (const execution of jobs()) execution.setTimer();
        return;
      } catch (error) {
        if (!signal.aborted) this.#report(error);
        if (!(error instanceof QuorateError && isTemporary(error))) break;
        await sleep(RETRY_DELAY_MS, signal);
      }
    }
    this.#heartbeats.delete(version);
  }

  /** Starts takes for the free slots. Slots that become free together share a take. */
  readonly #update = coalesced(() => {
    if (this.#stopping.signal.aborted) {
      const isSettled = [...this.#executions].every((execution) => execution.isSettled);
      if (isSettled && this.#takes.size === 0) this.#onIdle?.();
      return;
    }
    while (this.#takes.size < this.#concurrency / MAX_TAKE) {
      const max = Math.min(this.#concurrency - this.#executions.size - this.#reserved, MAX_TAKE);
      if (max === 0) return;
      void this.#fill(max);
    }
  });

  /** Takes up to `max` jobs and starts them. Never rejects. */
  async #fill(max: number): Promise<void> {
    const { state, start: event, where } = this.#options;
    const interrupt = new AbortController();
    this.#takes.add(interrupt);
    this.#reserved += max;
    try {
      const body = { state, event, where, max };
      const take = new Take(this.#api.transport, this.#host.machine, body, keyed({}));
      const jobs = await this.#poll(take, interrupt.signal);
      for (const taken of jobs) {
        if (this.#ended.signal.aborted) break;
        const execution = new Execution(this.#host, taken, !take.unknown);
        this.#executions.add(execution);
        if (this.#options.heartbeat === undefined && !this.#heartbeats.has(taken.version)) {
          void this.#learnVersion(taken.version);
        }
        // Without `release`, running the job is the only way not to strand it.
        const isLate = this.#stopping.signal.aborted && this.#host.release !== undefined;
        if (isLate || this.#isPastGrace) execution.release();
        else execution.start(take.overdueMs);
      }
    } catch (error) {
      if (!this.#ended.signal.aborted) this.#onError(error);
    } finally {
      this.#takes.delete(interrupt);
      this.#reserved -= max;
      this.#update();
    }
  }

  async #poll(take: Take, signal: AbortSignal): Promise<Schemas["Taken"][]> {
    while (!signal.aborted) {
      try {
        return await take.run(Number.POSITIVE_INFINITY, { signal });
      } catch (error) {
        if (signal.aborted) break;
        this.#onError(error);
        await sleep(RETRY_DELAY_MS, signal);
        // Keep the key only while an attempt may have taken jobs: it would replay a rejection.
        const { code, rejection } = error as QuorateError;
        if (!take.unknown || rejection || code === "request_id_expired") return [];
      }
    }
    if (!take.unknown) return [];
    // The interrupted poll may just have taken jobs. Its key gets them again.
    return take.run(0, { signal: this.#ended.signal, timeoutMs: LAST_POLL_MS });
  }

  #stopTaking(): void {
    this.#stopping.abort();
    for (const interrupt of this.#takes) interrupt.abort();
  }

  /** Reports a temporary error, and ends the worker after any other. */
  #onError(error: unknown): void {
    if (error instanceof QuorateError && isTemporary(error)) {
      this.#report(error);
    } else if (!this.#ended.signal.aborted) {
      this.#hasFailed = true;
      this.#ended.abort(error);
      this.#stopTaking();
      for (const execution of this.#executions) execution.abandon(error);
    }
  }

  #report(error: unknown, job?: Job): void {
    const log = (error: unknown) =>
      console.error(`quorate worker ${this.#host.machine}${job ? `/${job.id}` : ""}:`, error);
    try {
      // The hook may be an async function.
      Promise.resolve((this.#options.onError ?? log)(error, job)).catch(log);
    } catch (hookError) {
      log(hookError);
    }
  }
}
