import { path, query } from "../transport/api.js";
import type { Transport } from "../transport/transport.js";
import type { MachineRef, Schemas, WriteOptions } from "../types.js";
import { toJson } from "../util.js";

/**
 * The first and the longest poll. Each is twice as long as the one before: a busy worker notices a
 * paused node quickly, and an idle one costs the cluster next to nothing.
 */
const FIRST_POLL_MS = 800;
const LONGEST_POLL_MS = 20_000;

/** One take. All its polls have the same idempotency key, so it takes jobs at most once. */
export class Take {
  /** Whether an attempt that got no response may have taken jobs. */
  unknown = false;
  /** By how many milliseconds the jobs have arrived after their poll should have ended. */
  overdueMs = 0;
  readonly #transport: Transport;
  readonly #path: string;
  readonly #body: string;
  readonly #options: WriteOptions;
  #since: number;
  #after: number | undefined;
  #pollMs = FIRST_POLL_MS;

  constructor(transport: Transport, machine: MachineRef, body: object, options: WriteOptions) {
    this.#transport = transport;
    this.#path = path`/v1/machines/${machine}/take`;
    this.#body = toJson(body);
    this.#options = options;
    this.#since = performance.now() - (options.ageMs ?? 0);
  }

  /** Waits up to `waitMs` for jobs. After an error, calling this again continues the same take. */
  async run(waitMs: number, options?: WriteOptions): Promise<Schemas["Taken"][]> {
    const until = performance.now() + waitMs;
    for (;;) {
      const left = Math.max(Math.round(until - performance.now()), 0);
      const wait = Math.min(left, this.#pollMs);
      const ageMs = performance.now() - this.#since;
      const call = this.#transport.begin({ ...this.#options, ...options, ageMs }, wait);
      call.unknown = this.unknown;
      const response = await this.#transport
        .json<Schemas["TakeOutcome"]>(call, {
          method: "POST",
          path: this.#path + query({ wait: wait ? `${wait}ms` : undefined, after: this.#after }),
          body: this.#body,
          waitMs: wait,
        })
        .finally(() => {
          this.unknown = call.unknown;
        });
      this.overdueMs = performance.now() - this.#since - wait;
      if (response.outcome !== "none") return response.instances;
      if (wait === 0) return [];
      this.#after = response.after;
      this.#since = performance.now();
      this.#pollMs = Math.min(2 * this.#pollMs, LONGEST_POLL_MS);
    }
  }
}
