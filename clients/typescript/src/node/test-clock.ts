// The clock of a server for tests.

import type { Client } from "../client.js";
import { refuseUnknown } from "../util.js";

/** The options of `advance` and `advanceTo`. */
export interface AdvanceOptions {
  /**
   * Whether the clock stops while a task is running or could start, as it does by default. Turn
   * that off to test a handler that is slow, or a worker that is missing.
   */
  waitForTasks?: boolean | undefined;
  /** The real-time limit for the work that is due at any one instant. Defaults to a minute. */
  timeoutMs?: number | undefined;
}

/**
 * The clock of `startServer({ testClock })`, or of `quorate dev --test-clock`. It is frozen until
 * it is advanced. Leases and the `timeout` of tasks stay on real time.
 *
 * On any other server, the methods fail with the code `refused`.
 */
export class TestClock {
  readonly #client: Client;

  constructor(client: Client) {
    this.#client = client;
  }

  /** Returns the time that machines see. */
  async now(): Promise<Date> {
    return new Date((await this.#client.cluster.testClock()).time_ms);
  }

  /** Moves the clock forward by `ms` milliseconds, as `advanceTo` does. */
  async advance(ms: number, options: AdvanceOptions = {}): Promise<void> {
    if (!Number.isFinite(ms)) throw new TypeError("expected a number of milliseconds");
    await this.advanceTo(new Date((await this.now()).getTime() + ms), options);
  }

  /**
   * Moves the clock forward to `time`. Each timer on the way fires at its own time, and workers
   * finish what is due before the clock moves on and the call returns.
   *
   * Throws if `time` is in the past, or if some work blocks the clock for `timeoutMs`.
   */
  async advanceTo(time: Date, options: AdvanceOptions = {}): Promise<void> {
    const { waitForTasks = true, timeoutMs = 60_000, ...rest } = options;
    refuseUnknown(rest);
    const request = { to_ms: time.getTime(), wait_for_tasks: waitForTasks };
    if (Number.isNaN(request.to_ms)) throw new TypeError("the date is invalid");
    let lastMs: number | undefined;
    let moved = performance.now();
    for (;;) {
      const { time_ms, waiting_for } = await this.#client.cluster.advanceTestClock(request);
      if (!waiting_for && time_ms >= request.to_ms) return;
      if (time_ms !== lastMs) {
        lastMs = time_ms;
        moved = performance.now();
      } else if (waiting_for && performance.now() - moved >= timeoutMs) {
        const now = new Date(time_ms).toISOString();
        throw new Error(`at ${now}, the test clock is still waiting for ${waiting_for}`);
      }
    }
  }
}
