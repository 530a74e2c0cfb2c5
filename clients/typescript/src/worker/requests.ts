// The requests of a worker. Unlike those of a client, they wait out an outage of any length.

import { isTransient, QuorateError } from "../errors.js";
import { Call, NEVER, type Transport } from "../transport/transport.js";
import type { Accepted } from "../types.js";
import { newKey, sleep } from "../util.js";

/** The pause after a call has given up. Within a call, the transport backs off. */
const RETRY_DELAY_MS = 500;
const TEMPORARY_CODES = ["invalid_response", "request_timeout", "request_id_expired"];

/** A request that may be sent several times. It takes effect once, because it keeps its key. */
export class WorkerRequest {
  readonly operation: "poll" | "report" | "renew" | "cancellations" | "ready";
  readonly body: string;
  key = newKey();
  /** When the key was first sent, on the clock of `performance.now`. */
  sentAt = performance.now();
  /** Whether an attempt that got no response may have been applied. */
  unknown = false;
  /** The start of the first attempt with this key that may have been applied. */
  since = NEVER;

  constructor(operation: WorkerRequest["operation"], body: string) {
    this.operation = operation;
    this.body = body;
  }
}

/** Whether the server has refused a request for what is in its body. */
export function isRefusedBody(error: unknown): error is QuorateError {
  return error instanceof QuorateError && ["invalid_argument", "too_large"].includes(error.code);
}

export function hasCode(error: unknown, code: string): boolean {
  return error instanceof QuorateError && error.code === code;
}

/** Sends the requests of a worker whose paths have a common start. */
export class Requests {
  readonly #transport: Transport;
  readonly #path: string;
  readonly #onOutage: (error: unknown) => void;

  constructor(transport: Transport, path: string, onOutage: (error: unknown) => void) {
    this.#transport = transport;
    this.#path = path;
    this.#onOutage = onOutage;
  }

  /** Retries until there is a response, a permanent error, or `signal` is aborted. */
  async send<R>(request: WorkerRequest, signal: AbortSignal, waitMs = 0): Promise<Accepted<R>> {
    const { operation, body } = request;
    const url = `${this.#path}/${operation}${waitMs > 0 ? `?wait=${waitMs}ms` : ""}`;
    const isRead = operation === "cancellations" || operation === "ready";
    for (;;) {
      const key = isRead ? undefined : request.key;
      // The request serves all tasks, so it stays out of the trace of a handler that prompts it.
      const caller = { ...this.#transport.caller({ signal, key }), trace: undefined };
      const call = new Call(caller, waitMs);
      call.since = request.since;
      try {
        return await this.#transport.json<R>(call, {
          method: "POST",
          path: url,
          body,
          waitMs,
          isRead,
        });
      } catch (error) {
        request.unknown ||= call.unknown;
        if (signal.aborted || !(error instanceof QuorateError)) throw error;
        if (!isTransient(error) && !TEMPORARY_CODES.includes(error.code)) throw error;
        if (error.applied !== "no" && call.lastAttempt) call.markUnknown(call.lastAttempt);
        request.since = Math.min(request.since, call.unknownSince);
        if (error.code === "request_id_expired") {
          // A new key is safe: the server accepts only one outcome for each lease.
          request.key = newKey();
          request.sentAt = performance.now();
          request.since = NEVER;
        }
        this.#onOutage(error);
        await sleep(RETRY_DELAY_MS, signal);
      }
    }
  }
}
