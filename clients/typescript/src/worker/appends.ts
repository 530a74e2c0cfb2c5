// The appends of a handler. See "The rules for streams" in clients/README.md.

import { afterUnknown, isTransient, QuorateError, queueIsFull } from "../errors.js";
import { MAX_QUEUED_BYTES } from "../sharing/queue.js";
import { encodeAppend, type Writes } from "../sharing/writes.js";
import { byteLength, newKey, sleep } from "../util.js";
import type { Execution } from "./execution.js";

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
  /** Resolves once all appends so far have ended. It never rejects. */
  last: Promise<unknown> = Promise.resolve();
  /** The error of the first append that has failed. The report of the attempt says if there is one. */
  failure: unknown;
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
      this.failure ??= error;
      throw error;
    }
  }

  #enqueue(stream: string, items: readonly unknown[]): Promise<number | undefined> {
    const body = encodeAppend(items, this.#execution.task.lease);
    const bytes = byteLength(body);
    if (this.#queuedBytes + bytes > MAX_QUEUED_BYTES) {
      throw queueIsFull(this.#queued, this.#queuedBytes);
    }
    this.#queued++;
    this.#queuedBytes += bytes;
    const result = this.last.then(() => {
      this.#queued--;
      this.#queuedBytes -= bytes;
      return this.#send(stream, body).catch((error) => this.#onFailure(error));
    });
    // If the handler does not await the result, an error must not end the process.
    this.last = result.catch(() => {});
    return result;
  }

  #onFailure(error: unknown): undefined {
    this.failure ??= error;
    // A cancelled handler may still succeed, and an error would turn that into a failure.
    if (this.#execution.cancellation && this.#execution.endedAt === undefined) return undefined;
    throw error;
  }

  async #send(stream: string, body: string): Promise<number> {
    const { machine, instance } = this.#execution.task;
    const { writes, ended } = this.#owner;
    const key = newKey();
    /** The start of the first call with this key that may have been applied. */
    let since: number | undefined;
    for (;;) {
      const now = performance.now();
      try {
        const options = { key, signal: ended, ageMs: now - (since ?? now) };
        return (await writes.append(machine, instance, stream, body, options)).offset;
      } catch (error) {
        if (!(error instanceof QuorateError)) throw error;
        if (error.code === "lease_lost") {
          // This can overtake the news of the cancellation.
          this.#execution.cancel("the attempt has ended");
        }
        if (error.applied === "unknown") since ??= now;
        // A stored rejection is the response to every call with its key.
        if (error.rejection?.index != null) since = undefined;
        // Waiting for the quota could make the attempt time out, so that rejection is not retried.
        const isSuspended = error.code === "machine_suspended";
        if (this.#execution.cancellation || !(isSuspended || isTransient(error))) {
          throw since === undefined ? error : afterUnknown(error);
        }
        if (!isSuspended) this.#owner.warn(error);
      }
      await sleep(RETRY_DELAY_MS, ended);
    }
  }
}
