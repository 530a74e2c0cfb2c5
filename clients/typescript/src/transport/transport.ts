// Failover, hedging and the commit status: "Retries in the clients" in docs/reference/http.md.

import {
  afterUnknown,
  invalidResponse,
  needsBackoff,
  noResponseWithin,
  type QuorateError,
  toError,
} from "../errors.js";
import type { Accepted, JsonObject, Schemas, WriteOptions } from "../types.js";
import { checkDuration, parseObject, type Reviver, race, sleep } from "../util.js";
import { Attempt, type Request } from "./attempt.js";
import type { Endpoint, Endpoints } from "./endpoints.js";
import type { Http } from "./http.js";
import { traceHeaders } from "./trace.js";

/** A retry this close to the deadline would only make the outcome unknown. */
export const MIN_RETRY_MS = 200;
/** The time of something that has not happened. It is later than any other. */
export const NEVER = Number.POSITIVE_INFINITY;

/** The pause after a number of failed rounds, with full jitter. */
export function backoffMs(rounds: number): number {
  return Math.random() * Math.min(500, 10 * 2 ** rounds);
}

/** The options of a call, checked and with their defaults. */
export interface Caller {
  readonly signal: AbortSignal | undefined;
  readonly timeoutMs: number;
  /** When the caller first made a write that it now repeats, or `NEVER`. */
  readonly since: number;
  key: string | undefined;
  request: string | undefined;
  readonly actor: string | undefined;
  /** The headers of the trace context. */
  readonly trace: Record<string, string> | undefined;
}

/**
 * The state of one call. A round gives each endpoint one attempt; a backoff follows each round.
 * Times are on the clock of `performance.now`.
 */
export class Call {
  readonly headers: Record<string, string>;
  readonly timeoutMs: number;
  /** The attempts that have not ended, oldest first. */
  readonly open: Attempt[] = [];
  signal: AbortSignal | undefined;
  deadline: number;
  /** When the write may first have been applied before this call, or `NEVER`. */
  since: number;
  /** The attempt that has ended last. */
  lastAttempt: Attempt | undefined;
  /** The last error. */
  failure: QuorateError | undefined;
  tried = new Set<Endpoint>();
  rounds = 0;
  /** The end of a backoff, or of a pause that an overloaded node has asked for. */
  notBefore = 0;
  isAbandoned = false;
  /** Whether the attempts have ended without a final response. */
  hasGivenUp = false;
  #unknownSince = NEVER;

  /** A request that several callers share has none of their headers, and no deadline. */
  constructor(caller?: Caller, waitMs = 0) {
    this.headers = { ...caller?.trace };
    if (caller?.key !== undefined) this.headers["idempotency-key"] = caller.key;
    if (caller?.request !== undefined) this.headers["quorate-request"] = caller.request;
    if (caller?.actor !== undefined) this.headers["quorate-actor"] = caller.actor;
    this.signal = caller?.signal;
    this.timeoutMs = (caller?.timeoutMs ?? Number.POSITIVE_INFINITY) + waitMs;
    this.deadline = performance.now() + this.timeoutMs;
    this.since = caller?.since ?? NEVER;
  }

  /**
   * The start of the first attempt that may have been applied, or `NEVER`. The age of a write counts
   * from here: the cluster cannot have forgotten the key of an attempt that it has refused.
   */
  get unknownSince(): number {
    return Math.min(this.#unknownSince, this.open[0]?.startedAt ?? NEVER);
  }

  /** Whether an attempt may have been applied. */
  get unknown(): boolean {
    return this.unknownSince !== NEVER;
  }

  /** Whether a node or a proxy has refused the last attempt for its size. */
  get wasTooLarge(): boolean {
    return this.lastAttempt?.response?.status === 413;
  }

  markUnknown(attempt: Attempt): void {
    this.#unknownSince = Math.min(this.#unknownSince, attempt.startedAt);
  }

  cancelAttempts(): void {
    for (const attempt of this.open.splice(0)) {
      this.markUnknown(attempt);
      attempt.cancel();
    }
  }

  /**
   * Ends a round whose result is no longer needed. This is much cheaper than giving each a signal.
   */
  abandon(): void {
    this.isAbandoned = true;
    this.cancelAttempts();
  }

  /** Returns the backoff. A round does not wait for open attempts, which a paused node may hold. */
  endRound(): number {
    this.tried = new Set(this.open.map((attempt) => attempt.endpoint));
    return backoffMs(++this.rounds);
  }

  /** The error of the whole call, given that of its last attempt. */
  error(request: Request, last: QuorateError): QuorateError {
    if (request.method === "GET" || request.isRead) return Object.assign(last, { applied: "no" });
    return this.unknown ? afterUnknown(last) : last;
  }
}

export interface TransportOptions {
  endpoints: Endpoints;
  http: Http;
  timeoutMs: number;
  token: string | undefined;
  expectCluster: string | undefined;
  actor: string | undefined;
  reviver: Reviver | undefined;
}

/** Sends requests to a cluster. */
export class Transport {
  readonly #options: TransportOptions;
  /** The silence after which a request is also sent to the next endpoint. Nodes announce it. */
  #hedgeAfterMs = 1000;

  constructor(options: TransportOptions) {
    this.#options = options;
  }

  get timeoutMs(): number {
    return this.#options.timeoutMs;
  }

  get reviver(): Reviver | undefined {
    return this.#options.reviver;
  }

  /** Checks the options of a call, and captures the active trace context. */
  caller(options: WriteOptions): Caller {
    const { actor = this.#options.actor } = options;
    const traceparent = checkHeader("traceparent", options.traceparent);
    const baggage = checkHeader("baggage", options.baggage);
    const trace = traceparent === undefined ? traceHeaders() : { traceparent };
    const ageMs = checkDuration("ageMs", options.ageMs ?? 0);
    return {
      signal: options.signal,
      timeoutMs: checkDuration("timeoutMs", options.timeoutMs ?? this.timeoutMs),
      since: ageMs > 0 ? performance.now() - ageMs : NEVER,
      key: checkHeader("key", options.key),
      request: checkHeader("request", options.request),
      actor: checkHeader("actor", actor),
      trace: baggage === undefined ? trace : { ...trace, baggage },
    };
  }

  /** Starts a call, whose timeout is extended by `waitMs`. */
  begin(options: WriteOptions, waitMs = 0): Call {
    return new Call(this.caller(options), waitMs);
  }

  /** Sends a request and parses its response. Throws a rejection. */
  async json<R>(call: Call, request: Request): Promise<Accepted<R>> {
    const value = this.parse(call, request, await this.send(call, request));
    if (value.outcome !== "rejected") return value as Accepted<R>;
    const error = toError(value as Schemas["Rejected"]);
    // A rejection that is not stored under its key says nothing about earlier attempts.
    throw value.index == null ? call.error(request, error) : error;
  }

  /** Throws unless the response is a JSON object. */
  parse(call: Call, request: Request, { text }: Attempt): JsonObject {
    const value = parseObject(text, this.reviver);
    if (!value) throw call.error(request, invalidResponse(`not JSON: ${text.slice(0, 200)}`));
    return value;
  }

  /** Sends a request until a node gives a final response, and backs off between the rounds. */
  async send<Item>(call: Call, request: Request<Item>): Promise<Attempt<Item>> {
    for (;;) {
      const attempt = await this.round(call, request);
      if (attempt) return attempt;
      await sleep(call.notBefore - performance.now(), call.signal);
    }
  }

  /**
   * Like `send`, but returns nothing once no attempt is open and the next has to wait for
   * `call.notBefore`. An attempt starts immediately after a failure, and beside the open ones if
   * they are silent for too long (hedging).
   */
  async round<Item>(call: Call, request: Request<Item>): Promise<Attempt<Item> | undefined> {
    const { endpoints } = this.#options;
    const maxOpen = request.once ? 1 : endpoints.all.length;
    const open = call.open as Attempt<Item>[];
    try {
      for (let due = 0, now = performance.now(); now < call.deadline; now = performance.now()) {
        call.signal?.throwIfAborted();
        due = Math.max(
          due,
          call.notBefore,
          ...open.map((a) => a.lastProgress + this.#hedgeAfterMs),
        );
        if (now >= due) {
          const isLate = call.failure && call.deadline - now < MIN_RETRY_MS;
          const canStart = open.length < maxOpen && !isLate;
          const endpoint = canStart ? endpoints.choose(call.tried) : undefined;
          if (endpoint) {
            const attempt = this.#start(call, request, endpoint);
            open.push(attempt);
            due = now + this.#hedgeAfterMs + attempt.expectedSilenceMs;
          } else {
            due = canStart ? now + call.endRound() : Number.POSITIVE_INFINITY;
          }
        }
        if (open.length === 0) {
          if (due >= call.deadline) break;
          call.notBefore = due;
          return undefined;
        }

        for (const attempt of open) attempt.cancelIfIdle(now);
        const wakeAt = Math.min(due, call.deadline, ...open.map((a) => a.idleDeadline));
        const ends = open.map((attempt) => attempt.ended);
        const attempt = await race(ends, wakeAt - now, call.signal);
        if (call.isAbandoned) break;
        if (!attempt) continue;
        call.lastAttempt = attempt;
        const overtaken = open.slice(0, open.indexOf(attempt));
        open.splice(overtaken.length, 1);
        const { failure, retry } = attempt.classify() ?? {};
        if (failure && retry) {
          if (failure.applied === "unknown") call.markUnknown(attempt);
          call.notBefore = Math.max(call.notBefore, performance.now() + attempt.retryAfterMs);
          this.onFailure(call, attempt.endpoint, failure);
          if (request.once && call.unknown) break;
          due = 0;
          continue;
        }
        for (const { endpoint } of overtaken) endpoints.avoid(endpoint);
        const isFollower = attempt.response?.header("quorate-is-leader") === "false";
        endpoints.onResponse(attempt.endpoint, isFollower);
        const electionMs = Number(attempt.response?.header("quorate-election-ms"));
        if (electionMs > 0) this.#hedgeAfterMs = electionMs;
        if (failure) throw call.error(request, failure);
        return attempt;
      }
      call.signal?.throwIfAborted();
      this.avoidSilent(call);
      call.hasGivenUp = true;
      throw call.error(request, call.failure ?? noResponseWithin(call.timeoutMs));
    } finally {
      call.cancelAttempts();
    }
  }

  /** Records that the open attempts of a call have not been answered in time. */
  avoidSilent(call: Call): void {
    for (const { endpoint } of call.open) this.#options.endpoints.avoid(endpoint);
  }

  /** Records a temporary failure, which decides where the next attempt goes. */
  onFailure(call: Call, endpoint: Endpoint, failure: QuorateError): void {
    call.failure = failure;
    if (needsBackoff(failure)) call.tried = new Set(this.#options.endpoints.all);
    else this.#options.endpoints.avoid(endpoint);
  }

  #start<Item>(call: Call, request: Request<Item>, endpoint: Endpoint): Attempt<Item> {
    const { http, token, expectCluster } = this.#options;
    const headers = Object.assign({}, call.headers);
    if (token) headers.authorization = `Bearer ${token}`;
    if (expectCluster) headers["quorate-cluster-name"] = expectCluster;
    if (request.method !== "GET") {
      headers["content-type"] = request.contentType ?? "application/json";
      const since = Math.min(call.since, call.unknownSince);
      // The items of a composed request have their own ages.
      if (since !== NEVER && !request.compose) {
        headers["quorate-age-ms"] = String(Math.floor(performance.now() - since));
      }
    }
    call.tried.add(endpoint);
    return new Attempt(http, endpoint, request, headers);
  }
}

/** Returns a value as the server would see it in a header, so that it is the same in a line. */
function checkHeader(name: string, value: string | undefined): string | undefined {
  if (value == null) return undefined;
  if (/[^ -~]/.test(value)) throw new TypeError(`${name} must be printable ASCII`);
  return String(value).trim();
}
