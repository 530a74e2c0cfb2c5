import { isTransient, type QuorateError } from "../errors.js";
import { BatchLine, exchange, fitting } from "../operations/batch.js";
import type { Transport } from "../transport/transport.js";
import type { LineResult, Schemas } from "../types.js";
import { coalesced, randomId, sleep } from "../util.js";

/** Further proposals wait for one of these batches, and so make the next one larger. */
const MAX_OPEN_BATCHES = 4;
/** The pause after a call has given up. Within a call, the transport backs off. */
export const RETRY_DELAY_MS = 500;

/** Whether a worker should keep trying after this error. */
export function isTemporary(error: QuorateError): boolean {
  const others = ["invalid_response", "request_timeout", "request_id_expired", "quota_exceeded"];
  return isTransient(error) || others.includes(error.code);
}

/** A proposal in the outbox. */
export class Proposal extends BatchLine {
  /** When to stop retrying, on the clock of `performance.now`. Lower it to withdraw it. */
  until: number;
  readonly onResult: (result: LineResult) => void;

  constructor(mutation: Schemas["Mutation"], until: number, onResult: Proposal["onResult"]) {
    super(mutation);
    this.until = until;
    this.onResult = onResult;
  }
}

/**
 * Sends a worker's proposals in batches, and retries them with the same keys through outages. A job
 * has at most one heartbeat and one result here, so the worker's concurrency bounds the queue.
 */
export class Outbox {
  readonly #transport: Transport;
  readonly #signal: AbortSignal;
  readonly #onError: (error: unknown) => void;
  readonly #keyPrefix = randomId();
  readonly #queue: Proposal[] = [];
  #count = 0;
  #open = 0;

  /** `signal` abandons all proposals. `onError` gets the errors of whole batches. */
  constructor(transport: Transport, signal: AbortSignal, onError: (error: unknown) => void) {
    this.#transport = transport;
    this.#signal = signal;
    this.#onError = onError;
  }

  /** Queues a proposal and gives it a key. Throws if it is not valid JSON. */
  submit(mutation: Schemas["Mutation"], until: number, onResult: Proposal["onResult"]): Proposal {
    mutation.key = `${this.#keyPrefix}-${(this.#count++).toString(36)}`;
    const proposal = new Proposal(mutation, until, onResult);
    this.#queue.push(proposal);
    this.#flush();
    return proposal;
  }

  readonly #flush = coalesced(() => {
    while (this.#queue.length > 0 && this.#open < MAX_OPEN_BATCHES) {
      this.#open++;
      this.#send(this.#queue.splice(0, fitting(this.#queue)))
        .catch((error) => this.#signal.aborted || this.#onError(error))
        .finally(() => {
          this.#open--;
          this.#flush();
        });
    }
  });

  async #send(proposals: Proposal[]): Promise<void> {
    const since = performance.now();
    for (let batch = settle(proposals); batch.length > 0; ) {
      const now = performance.now();
      const left = Math.max(...batch.map((proposal) => proposal.until - now), 0);
      const timeoutMs = Math.min(left, this.#transport.timeoutMs);
      const call = this.#transport.begin({ signal: this.#signal, timeoutMs, ageMs: now - since });
      let error: QuorateError | undefined;
      while (!error && batch.length > 0) {
        error = await exchange(this.#transport, call, batch);
        for (const proposal of batch) {
          if (error && !proposal.result?.outcome) proposal.pending = isTemporary(error);
        }
        batch = settle(batch);
      }
      // A line that is too large is sent by itself, so that error concerns only its own job.
      if (error && error.code !== "too_large") this.#onError(error);
      if (batch.length > 0) {
        await sleep(Math.max(RETRY_DELAY_MS, call.notBefore - performance.now()), this.#signal);
        batch = settle(batch);
      }
    }
  }
}

/** Reports the proposals that have a result or have expired, and returns the others. */
function settle(proposals: Proposal[]): Proposal[] {
  const now = performance.now();
  return proposals.filter((proposal) => {
    if (proposal.pending && now < proposal.until) return true;
    const detail = "the proposal could not be sent before the lease ended";
    const unsent = { code: "no_response", detail, hint: "", applied: "no" } as const;
    proposal.onResult(proposal.result ? proposal.finalResult() : unsent);
    return false;
  });
}
