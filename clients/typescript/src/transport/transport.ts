// Failover, hedging and the commit status: "Retries in the clients" in docs/reference/http.md.

import {
  afterUnknown,
  invalidResponse,
  noResponse,
  type QuorateError,
  toError,
} from "../errors.js";
import type { Accepted, Schemas, WriteOptions } from "../types.js";
import { byteLength, checkDuration, parseObject, type Reviver, race } from "../util.js";
import { Attempt, type Request } from "./attempt.js";
import type { Endpoint, Endpoints } from "./endpoints.js";
import type { Http } from "./http.js";
import { traceHeaders } from "./trace.js";

/** The silence after which a request is also sent to the next endpoint. */
const HEDGE_AFTER_MS = 1000;
/** The upload rate that is assumed when a large request seems silent: 256 KiB/s. */
const SLOW_LINK_BYTES_PER_MS = 262;
/** A retry this close to the deadline would only make the outcome unknown. */
const MIN_RETRY_MS = 200;

/** The state of one call. A round gives each endpoint one attempt; a backoff follows each round. */
export class Call {
  readonly signal: AbortSignal | undefined;
  readonly headers: Record<string, string>;
  readonly timeoutMs: number;
  readonly deadline: number;
  /** When the write was first sent. */
  readonly since: number;
  /** Whether an attempt may have been applied. */
  unknown = false;
  /** The last error. */
  failure: QuorateError | undefined;
  tried = new Set<Endpoint>();
  rounds = 0;
  /** The end of a pause that an overloaded node has asked for. */
  notBefore = 0;

  constructor(options: WriteOptions, timeoutMs: number, headers: Record<string, string>) {
    const now = performance.now();
    this.signal = options.signal;
    this.headers = headers;
    this.timeoutMs = timeoutMs;
    this.deadline = now + timeoutMs;
    this.since = now - checkDuration("ageMs", options.ageMs ?? 0);
  }

  /** Returns the backoff. A round does not wait for open attempts, which a paused node may hold. */
  endRound(open: Attempt[]): number {
    this.tried = new Set(open.map((attempt) => attempt.endpoint));
    return Math.random() * Math.min(500, 10 * 2 ** ++this.rounds);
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
  actor: string | undefined;
  reviver: Reviver | undefined;
}

/** Sends requests to a cluster. */
export class Transport {
  readonly #options: TransportOptions;

  constructor(options: TransportOptions) {
    this.#options = options;
  }

  get timeoutMs(): number {
    return this.#options.timeoutMs;
  }

  get reviver(): Reviver | undefined {
    return this.#options.reviver;
  }

  /** Starts a call, whose timeout is extended by `waitMs`. */
  begin(options: WriteOptions, waitMs = 0): Call {
    const { key, request, traceparent, baggage, actor = this.#options.actor } = options;
    const headers = traceparent === undefined ? traceHeaders() : {};
    const set = (name: string, value: string | undefined) => {
      if (value === undefined) return;
      // Checked here, because a browser's `fetch` throws the same error for a network failure.
      if (/[^ -~]/.test(value)) throw new TypeError(`${name} must be printable ASCII`);
      headers[name] = value;
    };
    set("idempotency-key", key);
    set("quorate-request", request);
    set("quorate-actor", actor);
    set("traceparent", traceparent);
    set("baggage", baggage);
    if (this.#options.token) headers.authorization = `Bearer ${this.#options.token}`;
    const timeoutMs = checkDuration("timeoutMs", options.timeoutMs ?? this.timeoutMs);
    return new Call(options, timeoutMs + waitMs, headers);
  }

  /** Sends a request and parses its response. Throws a rejection. */
  async json<R>(call: Call, request: Request): Promise<Accepted<R>> {
    const { text } = await this.send(call, request);
    const value = parseObject(text, this.reviver);
    if (!value) throw call.error(request, invalidResponse(`not JSON: ${text.slice(0, 200)}`));
    if (value.outcome !== "rejected") return value as Accepted<R>;
    const error = toError(value as Schemas["Rejected"]);
    // A rejection that is not in the log says nothing about earlier attempts.
    throw value.index == null ? call.error(request, error) : error;
  }

  /**
   * Sends a request until a node gives a final response. The next attempt starts at once after a
   * failure, after a backoff if all endpoints have failed, and beside the open attempts if they are
   * silent for too long (hedging).
   */
  async send(call: Call, request: Request): Promise<Attempt> {
    const { endpoints } = this.#options;
    const silenceMs =
      (request.waitMs ?? 0) + byteLength(request.body ?? "") / SLOW_LINK_BYTES_PER_MS;
    const maxOpen = request.once ? 1 : endpoints.all.length;
    const open: Attempt[] = [];
    try {
      for (let due = 0, now = performance.now(); now < call.deadline; now = performance.now()) {
        call.signal?.throwIfAborted();
        due = Math.max(due, call.notBefore, ...open.map((a) => a.lastProgress + HEDGE_AFTER_MS));
        if (now >= due) {
          const isLate = call.failure && call.deadline - now < MIN_RETRY_MS;
          const canStart = open.length < maxOpen && !isLate;
          const endpoint = canStart ? endpoints.choose(call.tried) : undefined;
          if (endpoint) {
            open.push(this.#start(call, request, endpoint, silenceMs));
            due = now + HEDGE_AFTER_MS + silenceMs;
          } else {
            due = canStart ? now + call.endRound(open) : Number.POSITIVE_INFINITY;
          }
        }
        if (open.length === 0 && due >= call.deadline) break;

        for (const attempt of open) attempt.cancelIfIdle(now);
        const wakeAt = Math.min(due, call.deadline, ...open.map((a) => a.idleDeadline));
        const ends = open.map((attempt) => attempt.ended);
        const attempt = await race(ends, wakeAt - now, call.signal);
        if (!attempt) continue;
        const overtaken = open.slice(0, open.indexOf(attempt));
        open.splice(overtaken.length, 1);
        const { failure, retry } = attempt.classify() ?? {};
        if (failure && retry) {
          call.unknown ||= failure.applied === "unknown";
          call.notBefore = Math.max(call.notBefore, performance.now() + attempt.retryAfterMs);
          this.onFailure(call, attempt.endpoint, failure);
          if (request.once && call.unknown) break;
          due = 0;
          continue;
        }
        call.unknown ||= open.length > 0;
        for (const { endpoint } of overtaken) endpoints.avoid(endpoint);
        const isFollower = attempt.response?.header("quorate-is-leader") === "false";
        endpoints.onResponse(attempt.endpoint, isFollower);
        if (failure) throw call.error(request, failure);
        return attempt;
      }
      call.signal?.throwIfAborted();
      call.unknown ||= open.length > 0;
      for (const { endpoint } of open) endpoints.avoid(endpoint);
      const detail = `no node responded within ${Math.round(call.timeoutMs)} ms`;
      throw call.error(request, call.failure ?? noResponse(detail, "no"));
    } finally {
      call.unknown ||= open.length > 0;
      for (const attempt of open) attempt.cancel();
    }
  }

  /** Records a temporary failure, which decides where the next attempt goes. */
  onFailure(call: Call, endpoint: Endpoint, failure: QuorateError): void {
    call.failure = failure;
    // After `overloaded`, back off: the other nodes would forward the call to the same leader.
    if (failure.code === "overloaded") call.tried = new Set(this.#options.endpoints.all);
    else this.#options.endpoints.avoid(endpoint);
  }

  #start(call: Call, request: Request, endpoint: Endpoint, silenceMs: number): Attempt {
    const headers = { ...call.headers };
    if (request.method !== "GET") {
      headers["content-type"] = request.contentType ?? "application/json";
      headers["quorate-age-ms"] = String(Math.floor(performance.now() - call.since));
    }
    call.tried.add(endpoint);
    return new Attempt(this.#options.http, endpoint, request, headers, silenceMs);
  }
}
