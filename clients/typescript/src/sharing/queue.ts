// Lets concurrent calls share requests. There is no timer: calls only wait while enough requests
// are open, and then leave together.

import {
  afterUnknown,
  type ErrorFields,
  isTransient,
  noResponseWithin,
  QuorateError,
  queueIsFull,
  toError,
} from "../errors.js";
import { MAX_BATCH_BYTES } from "../operations/batch.js";
import type { Attempt, Request } from "../transport/attempt.js";
import { Call, type Caller, MIN_RETRY_MS, NEVER, type Transport } from "../transport/transport.js";
import type { Schemas } from "../types.js";
import { after, atEndOfTurn, coalesced, onAbort, type Timer } from "../util.js";

/** With two requests, the client prepares one while the cluster works on the other. */
const MAX_OPEN_REQUESTS = 2;
/** The limit instead, for as long as the waiting calls fill whole requests. */
const MAX_OPEN_FULL_REQUESTS = 8;
const MAX_CALLS_PER_REQUEST = 128;
/** Up to this many calls are not worth a second request. */
const MAX_UNSPLIT_CALLS = 32;
export const MAX_QUEUED_BYTES = 64 << 20;

/**
 * What a response says about one call. It has no field if the call must be sent again immediately.
 */
export interface Answer {
  value?: object | undefined;
  error?: ErrorFields | undefined;
}

/** How the calls of a queue are put into one request. */
export interface Protocol {
  /** The shared request, without its body. */
  readonly request: Request<never>;
  /** `unknownSince` is that of the request, and adds to that of each call. */
  encode(calls: readonly QueuedCall[], unknownSince: number): string;
  /** Returns one answer for each item of the attempt. Throws if the response is invalid. */
  decode(attempt: Attempt): Answer[];
}

/** A call, in both of the forms in which it may be sent. */
export interface EncodedCall {
  readonly caller: Caller;
  /** The request that it makes if it is alone. */
  readonly request: Request<never>;
  /** Its part of a shared request. */
  readonly json: string;
  readonly bytes: number;
}

/** The state of a call that has not ended. */
export class QueuedCall {
  readonly encoded: EncodedCall;
  readonly deadline: number;
  readonly result: Promise<unknown>;
  resolve!: (value: unknown) => void;
  reject!: (error: unknown) => void;
  /** As in `Call`, but without the attempts of the current flight. */
  unknownSince = NEVER;
  failure: ErrorFields | undefined;
  rounds = 0;
  mustGoAlone = false;
  hasEnded = false;
  /** Absent while the call waits or backs off, which is when it counts against the limits. */
  flight: Flight | undefined;
  deadlineTimer: Timer | undefined;
  unlisten: (() => void) | undefined;

  constructor(encoded: EncodedCall) {
    this.encoded = encoded;
    this.deadline = performance.now() + encoded.caller.timeoutMs;
    this.result = new Promise((resolve, reject) => {
      this.resolve = resolve;
      this.reject = reject;
    });
  }

  /** From when the age of the write counts. */
  get since(): number {
    return Math.min(this.encoded.caller.since, this.unknownSince);
  }
}

/**
 * Calls that stay together for one round of attempts. They then back off outside of it, so that
 * they do not block other calls, and return to the queue.
 */
class Flight {
  /** The attempts that the calls have in common. */
  readonly call: Call;
  /** The request of the only call, if there are no others. */
  readonly single: Request<never> | undefined;
  /** The number of calls that have not left. */
  size: number;
  /** What `call.failure` is after a response in which each call had an error of its own. */
  lineFailure: QuorateError | undefined;
  readonly #calls: readonly QueuedCall[];

  constructor(calls: readonly QueuedCall[]) {
    const only = calls.length === 1 ? calls[0] : undefined;
    this.call = new Call(only?.encoded.caller);
    this.call.since = only?.since ?? NEVER;
    this.call.deadline = Math.max(...calls.map((call) => call.deadline));
    this.call.rounds = Math.max(...calls.map((call) => call.rounds));
    this.single = only?.encoded.request;
    this.size = calls.length;
    this.#calls = calls;
  }

  remaining(): QueuedCall[] {
    return this.#calls.filter((call) => call.flight === this);
  }
}

/** The calls of one kind that may share requests. */
export class CallQueue {
  readonly #transport: Transport;
  readonly #protocol: Protocol;
  readonly #maxQueuedCalls: number;
  // These are not sets, because the tables that a long-lived `Set` has outgrown keep their entries
  // until the next full garbage collection, so that V8 would promote every call and its result.
  /** The calls that are ready to be sent, oldest first. Some may have ended meanwhile. */
  #waiting: QueuedCall[] = [];
  #flights: Flight[] = [];
  readonly #schedule = coalesced(() => this.#dispatch(), atEndOfTurn);
  #queuedCalls = 0;
  #queuedBytes = 0;
  /** At least the bytes of the ended calls in `#waiting`. */
  #endedBytes = 0;

  constructor(transport: Transport, protocol: Protocol, maxQueuedCalls: number) {
    this.#transport = transport;
    this.#protocol = protocol;
    this.#maxQueuedCalls = maxQueuedCalls;
  }

  /** Returns the result that the call would have by itself. Throws if the queue is full. */
  add(encoded: EncodedCall): Promise<unknown> {
    const { caller, request, bytes } = encoded;
    if (bytes > MAX_BATCH_BYTES) return this.#transport.json(new Call(caller), request);
    if (this.#queuedCalls >= this.#maxQueuedCalls || this.#queuedBytes + bytes > MAX_QUEUED_BYTES) {
      throw queueIsFull(this.#queuedCalls, this.#queuedBytes);
    }
    const call = this.#begin(encoded);
    this.#enqueue(call);
    return call.result;
  }

  /** Sends calls immediately, in a request of their own. */
  sendTogether(encoded: readonly EncodedCall[]): Promise<unknown>[] {
    const calls = encoded.map((call) => this.#begin(call));
    this.#launch(calls);
    return calls.map((call) => call.result);
  }

  #begin(encoded: EncodedCall): QueuedCall {
    const { signal, timeoutMs } = encoded.caller;
    signal?.throwIfAborted();
    const call = new QueuedCall(encoded);
    this.#count(call, 1);
    call.deadlineTimer = after(timeoutMs, () => this.#expire(call));
    if (signal) call.unlisten = onAbort(signal, () => this.#reject(call, signal.reason));
    return call;
  }

  #count(call: QueuedCall, sign: 1 | -1): void {
    this.#queuedCalls += sign;
    this.#queuedBytes += sign * call.encoded.bytes;
  }

  #enqueue(call: QueuedCall): void {
    this.#waiting.push(call);
    this.#schedule();
  }

  #dispatch(): void {
    while (this.#waiting.length > 0 && this.#flights.length < MAX_OPEN_FULL_REQUESTS) {
      const isExtra = this.#flights.length >= MAX_OPEN_REQUESTS;
      const { length, isFull } = this.#peek(isExtra ? MAX_CALLS_PER_REQUEST : this.#fairShare());
      if (isExtra && !isFull) return;
      this.#launch(this.#waiting.splice(0, length));
    }
  }

  /** Callers that share a request come back together, so requests of unequal size would stay so. */
  #fairShare(): number {
    let total = this.#waiting.length;
    for (const flight of this.#flights) total += flight.size;
    const share = Math.max(Math.ceil(total / MAX_OPEN_REQUESTS), MAX_UNSPLIT_CALLS);
    return Math.min(share, MAX_CALLS_PER_REQUEST);
  }

  /** How much of `#waiting` goes into the next request, and whether that is full. */
  #peek(maxCalls: number): { length: number; isFull: boolean } {
    let length = 0;
    let calls = 0;
    let bytes = 0;
    for (const call of this.#waiting) {
      if (!call.hasEnded) {
        calls++;
        bytes += call.mustGoAlone ? MAX_BATCH_BYTES : call.encoded.bytes;
      }
      if (calls === 1 || bytes <= MAX_BATCH_BYTES) length++;
      if (calls === maxCalls || bytes >= MAX_BATCH_BYTES) return { length, isFull: true };
    }
    return { length, isFull: false };
  }

  #launch(candidates: readonly QueuedCall[]): void {
    // Timers are late if the event loop has been busy.
    const now = performance.now();
    for (const call of candidates) if (!call.hasEnded && call.deadline <= now) this.#expire(call);
    const calls = candidates.filter((call) => !call.hasEnded);
    if (calls.length === 0) return;

    const flight = new Flight(calls);
    for (const call of calls) {
      this.#count(call, -1);
      call.flight = flight;
    }
    void this.#run(flight);
  }

  async #run(flight: Flight): Promise<void> {
    const request = flight.single ?? this.#sharedRequest(flight);
    this.#flights.push(flight);
    try {
      while (flight.size > 0) {
        const attempt = await this.#transport.round(flight.call, request);
        if (attempt) this.#onResponse(flight, attempt);
        else this.#backOff(flight);
      }
    } catch (error) {
      const isTooLarge = !flight.single && flight.call.wasTooLarge;
      for (const call of flight.remaining()) {
        if (!(error instanceof QuorateError)) this.#reject(call, error);
        else if (isTooLarge) this.#retryAlone(call);
        // At the deadline, each call has its own last error, which may be from an earlier round.
        else if (flight.call.hasGivenUp) this.#expire(call);
        else this.#fail(call, toError(error));
      }
    }
    this.#flights = this.#flights.filter((other) => other !== flight);
    if (this.#waiting.length > 0) this.#schedule();
  }

  #sharedRequest(flight: Flight): Request<QueuedCall> {
    const compose = () => {
      const items = flight.remaining();
      return { items, body: this.#protocol.encode(items, flight.call.unknownSince) };
    };
    return { ...this.#protocol.request, compose };
  }

  #onResponse(flight: Flight, attempt: Attempt<QueuedCall>): void {
    if (flight.single) {
      const value = this.#transport.parse(flight.call, flight.single, attempt);
      for (const call of flight.remaining()) this.#resolve(call, value);
      return;
    }
    let failure: ErrorFields | undefined;
    this.#protocol.decode(attempt).forEach(({ value, error }, index) => {
      const call = attempt.items[index];
      if (call?.flight !== flight) return;
      if (value) {
        flight.call.rounds = 0;
        this.#resolve(call, value);
      } else if (!error) {
        this.#leaveFlight(call);
        this.#enqueue(call);
      } else if (isTransient(error)) {
        if (error.applied === "unknown") {
          call.unknownSince = Math.min(call.unknownSince, attempt.startedAt);
        }
        call.failure = error;
        // An overload decides, because it makes the flight back off.
        if (!failure || error.code === "overloaded") failure = error;
      } else if (error.code === "too_large" && error.applied === "no") {
        // A line is longer than the body of the same call, which may still be within the limit.
        this.#retryAlone(call);
      } else {
        this.#fail(call, toError(error));
      }
    });
    if (failure) {
      // Only the calls know whether they may have been applied.
      flight.lineFailure = toError({ ...failure, applied: "no" });
      this.#transport.onFailure(flight.call, attempt.endpoint, flight.lineFailure);
    }
  }

  #backOff(flight: Flight): void {
    const { notBefore, rounds } = flight.call;
    const calls = flight.remaining();
    for (const call of calls) {
      this.#leaveFlight(call);
      call.rounds = rounds;
      if (call.deadline - notBefore < MIN_RETRY_MS) this.#expire(call);
    }
    // One timer brings them back together. Their deadlines keep the process alive until then.
    const timer = after(notBefore - performance.now(), () => {
      for (const call of calls) if (!call.hasEnded) this.#enqueue(call);
    });
    timer.unref?.();
  }

  #retryAlone(call: QueuedCall): void {
    this.#leaveFlight(call);
    call.mustGoAlone = true;
    this.#enqueue(call);
  }

  /** Removes a call from its flight, with what has happened to it there. */
  #leaveFlight(call: QueuedCall): void {
    const { flight } = call;
    if (!flight) return;
    call.unknownSince = Math.min(call.unknownSince, flight.call.unknownSince);
    if (flight.call.failure !== flight.lineFailure) call.failure = flight.call.failure;
    call.flight = undefined;
    this.#count(call, 1);
    if (--flight.size === 0) flight.call.abandon();
  }

  #expire(call: QueuedCall): void {
    // Otherwise, calls whose timeout is too short for hedging would never leave a paused node.
    if (call.flight?.size === 1) this.#transport.avoidSilent(call.flight.call);
    this.#leaveFlight(call);
    const { failure, encoded } = call;
    this.#fail(call, failure ? toError(failure) : noResponseWithin(encoded.caller.timeoutMs));
  }

  #resolve(call: QueuedCall, value: { outcome?: unknown }): void {
    if (value.outcome === "rejected") {
      const rejection = value as Schemas["Rejected"];
      // A rejection that is not stored under its key says nothing about earlier attempts.
      if (rejection.index == null) this.#fail(call, toError(rejection));
      else this.#reject(call, toError(rejection));
    } else {
      this.#end(call);
      call.resolve(value);
    }
  }

  /** Ends a call with its last error, and the commit status of all of its attempts. */
  #fail(call: QueuedCall, error: QuorateError): void {
    this.#end(call);
    if (this.#protocol.request.isRead) call.reject(Object.assign(error, { applied: "no" }));
    else call.reject(call.unknownSince === NEVER ? error : afterUnknown(error));
  }

  #reject(call: QueuedCall, error: unknown): void {
    this.#end(call);
    call.reject(error);
  }

  #end(call: QueuedCall): void {
    if (call.flight) this.#leaveFlight(call);
    else this.#endedBytes += call.encoded.bytes;
    this.#count(call, -1);
    call.hasEnded = true;
    clearTimeout(call.deadlineTimer);
    call.unlisten?.();
    // Removing each call by itself would take quadratic time.
    if (this.#endedBytes > this.#queuedBytes) {
      this.#waiting = this.#waiting.filter((other) => !other.hasEnded);
      this.#endedBytes = 0;
    }
  }
}
