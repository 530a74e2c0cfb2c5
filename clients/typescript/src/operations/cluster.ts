import { messageOf, noResponse } from "../errors.js";
import { split } from "../transport/api.js";
import { IDLE_TIMEOUT_MS } from "../transport/attempt.js";
import type { CallOptions, Schemas } from "../types.js";
import { onAbort, refuseUnknown, toJson } from "../util.js";
import { GeneratedCluster } from "./generated.js";

/** A node may have to write a snapshot before it sends the first byte of a backup. */
const BACKUP_TIMEOUT_MS = 600_000;

/** Membership, storage and backups: `client.cluster`. All changes need the role `operator`. */
export class Cluster extends GeneratedCluster {
  /** Returns the status of every member, as one node sees it. */
  async status(options: CallOptions = {}): Promise<Schemas["ClusterStatus"]> {
    // The node waits a second for members that do not respond.
    const request = { method: "GET", path: "/v1/cluster", waitMs: 1000 } as const;
    return this.api.send<Schemas["ClusterStatus"]>(request, options);
  }

  /** Reads the clock of `quorate dev --test-clock`. Any other cluster fails with `refused`. */
  async testClock(options: CallOptions = {}): Promise<Schemas["TestClockStatus"]> {
    return this.api.get<Schemas["TestClockStatus"]>("/v1/test-clock", options);
  }

  /**
   * Moves that clock towards `to_ms` for about half a second, and returns the time reached.
   * `TestClock` in `quorate/testing` repeats this until the clock reaches `to_ms`.
   */
  async advanceTestClock(
    options: CallOptions & Schemas["AdvanceTestClock"],
  ): Promise<Schemas["TestClockStatus"]> {
    const { call, fields } = split(options);
    const body = toJson(fields);
    const request = { method: "POST", path: "/v1/test-clock/advance", body, waitMs: 500 } as const;
    return this.api.send<Schemas["TestClockStatus"]>(request, call);
  }

  /**
   * Starts downloading a backup that has every write acknowledged before this call. `timeoutMs`
   * bounds the wait for the first byte, and is ten minutes by default. Iteration throws
   * `UnavailableError` if the download is incomplete.
   *
   * @example
   * await writeFile("quorate.backup", await client.cluster.backup());
   */
  async backup(options: CallOptions = {}): Promise<AsyncIterable<Uint8Array>> {
    const { call, fields } = split(options);
    refuseUnknown(fields);
    const { transport } = this.api;
    const { signal, timeoutMs = BACKUP_TIMEOUT_MS } = call;
    const attempt = await transport.send(transport.begin({ ...call, timeoutMs }), {
      method: "GET",
      path: "/v1/backup",
      response: "stream",
      waitMs: timeoutMs,
    });
    const unlisten = onAbort(signal, () => attempt.cancel());
    const { response } = attempt;
    return (async function* () {
      try {
        // Reading fails if the body is shorter than its `Content-Length`.
        while (response) {
          const timer = attempt.expectDataWithin(IDLE_TIMEOUT_MS);
          const part = await response.read().finally(() => clearTimeout(timer));
          if (!part) return;
          yield part;
        }
      } catch (error) {
        signal?.throwIfAborted();
        throw noResponse(`the backup is incomplete: ${messageOf(error)}`, "no");
      } finally {
        unlisten();
        attempt.cancel();
      }
    })();
  }
}
