// Waits, which share `POST /v1/waits`.
//
// A wait cannot be added to an open request, so there are lanes whose requests differ in length. A
// free lane collects all waits that no longer lane has. A new wait is thus observed almost
// immediately, and moves on to the longer lanes as they become free. Two lanes may have it for a
// moment; the first answer wins.

import {
  type ErrorFields,
  invalidResponse,
  isProgrammingError,
  isTransient,
  messageOf,
  noResponse,
  noResponseWithin,
  QuorateError,
  queueIsFull,
  toError,
} from "../errors.js";
import { fitting, MAX_BATCH_BYTES } from "../operations/batch.js";
import type { Attempt } from "../transport/attempt.js";
import { backoffMs, Call, type Caller, NEVER, type Transport } from "../transport/transport.js";
import type { Schemas } from "../types.js";
import {
  after,
  atEndOfTurn,
  byteLength,
  coalesced,
  onAbort,
  parseObject,
  type Timer,
  toJson,
} from "../util.js";
import { MAX_QUEUED_BYTES } from "./queue.js";

const LANE_DURATIONS_MS = [5000, 300, 20];
/** How long a response may be silent beyond its duration. */
const SILENCE_MS = 1000;
/** How long a request without waits has to end by itself, which saves its connection. */
const LINGER_MS = 100;
/** The bytes reserved for a position as `from`, and for the text around the list. */
const OVERHEAD_BYTES = 80;

type Outcome = Schemas["WaitOutcome"];

/** What a caller waits for. */
export interface Goal {
  machine: string;
  id: string;
  states: readonly string[] | undefined;
  ignore_incidents: boolean | undefined;
  incidents_from?: number;
  deferred?: number;
  from: string | undefined;
  waitMs: number;
}

interface Lane {
  readonly durationMs: number;
  /** The lane is free if it has none. */
  readonly requests: Set<WaitRequest>;
  /** The waits that it collects when it is free. */
  readonly candidates: Set<Wait>;
}

/** What the waits and the requests of a client have in common. */
interface Shared {
  readonly transport: Transport;
  /** Longest first. */
  readonly lanes: readonly Lane[];
  /** Lets the free lanes start. */
  readonly schedule: () => void;
  /** Shrinks if a proxy or a node turns out to have a lower limit. */
  maxRequestBytes: number;
}

/** The open waits of a client. */
export class Waits {
  readonly #shared: Shared;
  readonly #maxWaits: number;
  readonly #maxLongRequests: number;
  #count = 0;
  #bytes = 0;

  /** All lanes but the shortest open at most `maxLongRequests` requests each. */
  constructor(transport: Transport, maxWaits: number, maxLongRequests: number) {
    this.#shared = {
      transport,
      lanes: LANE_DURATIONS_MS.map((durationMs) => ({
        durationMs,
        requests: new Set(),
        candidates: new Set(),
      })),
      schedule: coalesced(() => this.#dispatch(), atEndOfTurn),
      maxRequestBytes: MAX_BATCH_BYTES,
    };
    this.#maxWaits = maxWaits;
    this.#maxLongRequests = maxLongRequests;
  }

  async wait(goal: Goal, caller: Caller): Promise<Outcome> {
    caller.signal?.throwIfAborted();
    const wait = new Wait(this.#shared, goal, caller);
    if (this.#count >= this.#maxWaits || this.#bytes + wait.bytes > MAX_QUEUED_BYTES) {
      throw queueIsFull(this.#count, this.#bytes);
    }
    this.#count++;
    this.#bytes += wait.bytes;
    try {
      return await wait.start();
    } finally {
      this.#count--;
      this.#bytes -= wait.bytes;
    }
  }

  #dispatch(): void {
    const { lanes, maxRequestBytes } = this.#shared;
    for (const lane of lanes) {
      if (lane.requests.size > 0) continue;
      const maxRequests = lane === lanes.at(-1) ? Number.POSITIVE_INFINITY : this.#maxLongRequests;
      const waits = [...lane.candidates];
      while (waits.length > 0 && lane.requests.size < maxRequests) {
        const part = waits.splice(0, fitting(waits, maxRequestBytes));
        void new WaitRequest(this.#shared, lane, part).run();
      }
    }
  }
}

/** The wait of one caller. */
class Wait {
  readonly bytes: number;
  /** When the caller's limit is reached, on the clock of `performance.now`. */
  readonly until: number;
  /** Whether a node has run out of time before it had examined all past changes. */
  isBehind = false;
  readonly #shared: Shared;
  readonly #caller: Caller;
  /** Without `from`. */
  readonly #json: string;
  readonly #from: string | undefined;
  /** No change up to here ends the wait. Absent until a node has examined it. */
  #position: string | undefined;
  #requests: WaitRequest[] = [];
  #isOverdue = false;
  #hasEnded = false;
  /** The last temporary error of this wait alone, and their number since it has made progress. */
  #failure: ErrorFields | undefined;
  #failures = 0;
  #limitTimer: Timer | undefined;
  /** Runs while no node is known to observe the wait. */
  #stallTimer: Timer | undefined;
  #backoffTimer: Timer | undefined;
  #unlisten: (() => void) | undefined;
  #resolve!: (outcome: Outcome) => void;
  #reject!: (error: unknown) => void;

  constructor(shared: Shared, goal: Goal, caller: Caller) {
    const { from, waitMs, ...fields } = goal;
    this.#shared = shared;
    this.#caller = caller;
    this.#json = toJson({ ...fields, trace: caller.trace });
    this.#from = from;
    this.bytes = byteLength(this.encode()) + OVERHEAD_BYTES;
    this.until = performance.now() + waitMs;
  }

  start(): Promise<Outcome> {
    return new Promise((resolve, reject) => {
      const { signal } = this.#caller;
      this.#resolve = resolve;
      this.#reject = reject;
      this.#unlisten = onAbort(signal, () => this.reject(signal?.reason));
      this.#checkLimit();
    });
  }

  encode(): string {
    const from = this.#position ?? this.#from;
    return from == null ? this.#json : `${this.#json.slice(0, -1)},"from":${toJson(from)}}`;
  }

  join(request: WaitRequest): void {
    this.#requests.push(request);
    this.update();
  }

  leave(request: WaitRequest): void {
    this.#requests = this.#requests.filter((other) => other !== request);
    request.remove(this);
    this.update();
  }

  advance(position: string, isPresent: boolean): void {
    this.isBehind = !isPresent && (this.isBehind || this.#position === undefined);
    this.#position = position;
    this.#failure = undefined;
    this.#failures = 0;
    clearTimeout(this.#stallTimer);
    this.#stallTimer = undefined;
    this.update();
  }

  backOff(failure: ErrorFields): void {
    this.#failure = failure;
    this.#backoffTimer ??= after(backoffMs(++this.#failures), () => {
      this.#backoffTimer = undefined;
      this.update();
    });
  }

  /** Draws the consequences from a change of this wait, or of one of its requests. */
  update(): void {
    if (this.#hasEnded) return;
    if (this.#isOverdue && !this.isBehind && this.#position !== undefined) {
      this.resolve({ outcome: "timed_out", position: this.#position });
      return;
    }
    if (!this.#requests.some((request) => request.isLive)) {
      this.#stallTimer ??= after(this.#caller.timeoutMs, () => this.#onStall());
    }
    // Without `from`, a second request would start later than the first, and could leave a gap.
    const awaitsPosition = this.#requests.length > 0 && (this.#position ?? this.#from) == null;
    let isCandidate = !awaitsPosition && this.#backoffTimer === undefined;
    for (const lane of this.#shared.lanes) {
      isCandidate &&= !this.#requests.some((request) => request.lane === lane);
      if (isCandidate) lane.candidates.add(this);
      else lane.candidates.delete(this);
      if (isCandidate && lane.requests.size === 0) this.#shared.schedule();
    }
  }

  resolve(outcome: Outcome): void {
    this.#end();
    this.#resolve(outcome);
  }

  reject(error: unknown): void {
    this.#end();
    this.#reject(error);
  }

  fail(error: ErrorFields): void {
    this.reject(Object.assign(toError(error), { applied: "no" }));
  }

  #checkLimit(): void {
    const leftMs = this.until - performance.now();
    if (leftMs <= 0) this.#isOverdue = true;
    else if (Number.isFinite(leftMs)) this.#limitTimer = after(leftMs, () => this.#checkLimit());
    this.update();
  }

  #onStall(): void {
    // In an outage all lanes may be retrying, so that this wait has never been sent.
    const requests = this.#shared.lanes.flatMap((lane) => [...lane.requests]);
    const failure = this.#failure ?? requests.find(({ call }) => call.failure)?.call.failure;
    for (const { call } of this.#requests) this.#shared.transport.avoidSilent(call);
    this.fail(failure ?? noResponseWithin(this.#caller.timeoutMs));
  }

  #end(): void {
    this.#hasEnded = true;
    clearTimeout(this.#limitTimer);
    clearTimeout(this.#stallTimer);
    clearTimeout(this.#backoffTimer);
    this.#unlisten?.();
    for (const lane of this.#shared.lanes) lane.candidates.delete(this);
    for (const request of this.#requests) request.remove(this);
  }
}

/** A request of a lane, with its retries. It has no deadline, because each wait has its own. */
class WaitRequest {
  readonly lane: Lane;
  readonly call = new Call();
  /** Whether a node has examined the waits, and is following their changes. */
  isLive = false;
  readonly #shared: Shared;
  readonly #waits: Set<Wait>;
  readonly #abandoned = new AbortController();
  #lingerTimer: Timer | undefined;

  constructor(shared: Shared, lane: Lane, waits: readonly Wait[]) {
    this.lane = lane;
    this.call.signal = this.#abandoned.signal;
    this.#shared = shared;
    this.#waits = new Set(waits);
  }

  async run(): Promise<void> {
    this.lane.requests.add(this);
    for (const wait of this.#waits) wait.join(this);
    try {
      while (this.#waits.size > 0) await this.#exchange();
    } catch (error) {
      this.#onError(error);
    }
    this.#leaveLane();
    clearTimeout(this.#lingerTimer);
  }

  remove(wait: Wait): void {
    if (!this.#waits.delete(wait) || this.#waits.size > 0) return;
    const isRetrying = this.call.failure && !this.isLive;
    if (isRetrying) this.#abandoned.abort();
    else this.#lingerTimer = after(LINGER_MS, () => this.#abandoned.abort());
  }

  /** Waits for one response, and follows it to its end. */
  async #exchange(): Promise<void> {
    const { transport } = this.#shared;
    const ends = Array.from(this.#waits, (wait) => (wait.isBehind ? NEVER : wait.until));
    const neededMs = Math.max(...ends) - performance.now();
    const durationMs = Math.max(1, Math.min(this.lane.durationMs, Math.ceil(neededMs)));
    // The response begins as soon as the waits are examined, so it is hedged like any other.
    const attempt = await transport.send(this.call, {
      method: "POST",
      path: `/v1/waits?wait=${durationMs}ms`,
      response: "stream",
      isRead: true,
      compose: () => {
        const items = [...this.#waits];
        return { items, body: `{"waits":[${items.map((wait) => wait.encode()).join()}]}` };
      },
    });
    const error = await this.#read(attempt, durationMs + SILENCE_MS);
    this.isLive = false;
    if (this.#waits.size === 0) return;
    if (isProgrammingError(error)) throw error;

    const reason = error ? messageOf(error) : "no end line";
    const detail = `the response from ${attempt.endpoint.origin} broke off: ${reason}`;
    const failure = error instanceof QuorateError ? error : noResponse(detail, "no");
    if (!isTransient(failure)) throw failure;
    transport.onFailure(this.call, attempt.endpoint, failure);
    for (const wait of this.#waits) wait.update();
  }

  /** Handles the lines of a response as they arrive. Returns the error that has ended it, if any. */
  async #read(attempt: Attempt<Wait>, maxSilenceMs: number): Promise<unknown> {
    const unlisten = onAbort(this.#abandoned.signal, () => attempt.cancel());
    let timer = attempt.expectDataWithin(maxSilenceMs);
    let rest = "";
    try {
      await attempt.response?.readText((part) => {
        clearTimeout(timer);
        timer = attempt.expectDataWithin(maxSilenceMs);
        const lines = (rest + part).split("\n");
        rest = lines.pop() ?? "";
        for (const line of lines) this.#onLine(attempt, line);
      });
      return undefined;
    } catch (error) {
      attempt.cancel();
      return error;
    } finally {
      clearTimeout(timer);
      unlisten();
    }
  }

  #onLine(attempt: Attempt<Wait>, line: string): void {
    const { transport } = this.#shared;
    const unexpected = () => invalidResponse(`unexpected line: ${line.slice(0, 200)}`);
    const update: Schemas["WaitUpdate"] | undefined = parseObject(line, transport.reviver);
    if (!update) throw unexpected();
    const { index, result, error, position, complete } = update;
    if (index == null) {
      if (error) throw toError(error);
      if (complete && !position && this.#waits.size > 0) throw unexpected();
      if (position) {
        this.isLive = true;
        for (const wait of this.#waits) wait.advance(position, true);
      }
      if (complete) this.#leaveLane();
      return;
    }

    const wait = attempt.items[index];
    if (!wait) throw unexpected();
    if (!this.#waits.has(wait)) return;
    if (result?.outcome === "timed_out") {
      wait.advance(result.position, false);
      wait.leave(this);
    } else if (result) {
      wait.resolve(result);
    } else if (error && isTransient(error)) {
      wait.backOff(error);
      wait.leave(this);
      transport.onFailure(this.call, attempt.endpoint, toError(error));
    } else {
      wait.fail(error ?? unexpected());
    }
  }

  #onError(error: unknown): void {
    const sent = (this.call.lastAttempt?.items ?? []) as readonly Wait[];
    if (this.call.wasTooLarge && sent.length > 1) {
      const bytes = sent.reduce((sum, wait) => sum + wait.bytes, 0);
      this.#shared.maxRequestBytes = Math.min(this.#shared.maxRequestBytes, bytes / 2);
      return;
    }
    for (const wait of this.#waits) {
      if (error instanceof QuorateError) wait.fail(error);
      else wait.reject(error);
    }
  }

  #leaveLane(): void {
    for (const wait of this.#waits) wait.leave(this);
    if (this.lane.requests.delete(this)) this.#shared.schedule();
  }
}
