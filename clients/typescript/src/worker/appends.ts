// The appends of a handler. See "The rules for streams" in clients/README.md.

import { afterUnknown, isTransient, QuorateError, queueIsFull } from "../errors.js";
import { MAX_QUEUED_BYTES } from "../sharing/queue.js";
import { encodeAppend, type Writes } from "../sharing/writes.js";
import { byteLength, newKey, sleep } from "../util.js";
import type { Execution } from "./execution.js";

/** The rejections that end without anybody changing the append. */
const PASSING_CODES = ["instance_busy", "machine_suspended", "quota_exceeded"];
const RETRY_DELAY_MS = 500;

/** The appends of running handlers, by lease. A handler may complete its task through any client. */
export const openAppends = new Map<string, Appends>();

/** What appends need from their worker. */
export interface AppendOwner {
  /** The queue of the client, in which the appends of all handlers share requests. */
  writes: Writes;
  /** Is aborted when the worker has stopped. */
  ended: AbortSignal;
  warn(error: unknown): void;
}

/** The appends of one attempt. Each waits for the one before, so a retry cannot reorder them. */
export class Appends {
  /**
   * Settles once all appends so far have ended. It keeps the first error, with which all later
   * appends fail too, because a later item would hide the gap.
   */
  last: Promise<unknown> = Promise.resolve();
  /** That error, once it is known. */
  failure: unknown;
  /** When an append was refused with `lease_lost`, on the clock of `performance.now`. */
  leaseRefusedAt = Number.POSITIVE_INFINITY;
  readonly #execution: Execution;
  readonly #owner: AppendOwner;
  #queued = 0;
  #queuedBytes = 0;

  constructor(execution: Execution, owner: AppendOwner) {
    this.#execution = execution;
    this.#owner = owner;
    if (!execution.hasOutcome) openAppends.set(execution.task.lease, this);
  }

  /** Queues an append. The result is the offset of its first item, if it has one. */
  add(stream: string, items: readonly unknown[]): Promise<number | undefined> {
    if (Array.isArray(items) && items.length === 0) return Promise.resolve(undefined);
    try {
      return this.#enqueue(stream, items);
    } catch (error) {
      void this.#chain(() => Promise.reject(error));
      this.failure ??= error;
      throw error;
    }
  }

  #enqueue(stream: string, items: readonly unknown[]): Promise<number> {
    const body = encodeAppend(items, this.#execution.task.lease);
    const bytes = byteLength(body);
    if (this.#queuedBytes + bytes > MAX_QUEUED_BYTES) {
      throw queueIsFull(this.#queued, this.#queuedBytes);
    }
    this.#queued++;
    this.#queuedBytes += bytes;
    return this.#chain(() => {
      this.#queued--;
      this.#queuedBytes -= bytes;
      return this.#send(stream, body);
    });
  }

  #chain(step: () => Promise<number>): Promise<number> {
    const result = this.last.then(step);
    // If the handler does not await it, an error must fail the attempt, and not the process.
    result.catch((error) => {
      this.failure = error;
    });
    this.last = result;
    return result;
  }

  async #send(stream: string, body: string): Promise<number> {
    const { machine, instance } = this.#execution.task;
    const { writes, ended } = this.#owner;
    let key = newKey();
    /** The start of the first call with this key that may have been applied. */
    let since: number | undefined;
    for (let calls = 1; ; calls++) {
      const now = performance.now();
      try {
        const options = { key, signal: ended, ageMs: now - (since ?? now) };
        return (await writes.append(machine, instance, stream, body, options)).offset;
      } catch (error) {
        if (!(error instanceof QuorateError)) throw error;
        if (error.code === "lease_lost") {
          this.leaseRefusedAt = performance.now();
          // This can overtake the news of the cancellation.
          this.#execution.cancel("the attempt has ended");
        }
        if (error.applied === "unknown") since ??= now;
        // A rejection from the log is the response to every call with its key.
        if (error.rejection?.index != null) since = undefined;
        const isPassing = since === undefined && PASSING_CODES.includes(error.code);
        if (this.#execution.cancellation || !(isPassing || isTransient(error))) {
          throw since === undefined ? error : afterUnknown(error);
        }
        // The same key would only bring the same rejection.
        if (isPassing) key = newKey();
        if (!isPassing || (error.code === "quota_exceeded" && calls === 1)) this.#owner.warn(error);
      }
      await sleep(RETRY_DELAY_MS, ended);
    }
  }
}
