import { messageOf, noResponse } from "../errors.js";
import { type Api, path, split } from "../transport/api.js";
import { IDLE_TIMEOUT_MS } from "../transport/attempt.js";
import type { CallOptions, ReadOptions, Schemas, WriteOptions } from "../types.js";
import { onAbort, refuseUnknown } from "../util.js";

/** A node may have to write a snapshot before it sends the first byte of a backup. */
const BACKUP_TIMEOUT_MS = 600_000;

/** Membership, storage and backups: `client.cluster`. All changes need the role `operator`. */
export class Cluster {
  readonly #api: Api;

  constructor(api: Api) {
    this.#api = api;
  }

  /** Returns the status of every member, as one node sees it. */
  async status(options: CallOptions = {}): Promise<Schemas["ClusterStatus"]> {
    // The node waits a second for members that do not respond.
    const request = { method: "GET", path: "/v1/cluster", waitMs: 1000 } as const;
    return this.#api.send<Schemas["ClusterStatus"]>(request, options);
  }

  /** Returns the recent elections, newest first. */
  async elections(options: CallOptions = {}): Promise<Schemas["ElectionList"]> {
    const request = { method: "GET", path: "/v1/cluster/elections", waitMs: 1000 } as const;
    return this.#api.send<Schemas["ElectionList"]>(request, options);
  }

  /**
   * Returns what the responding node has measured in the last hour, or only the samples after the
   * Unix time `afterMs`. Each node has samples of its own: check `node` before you join two results.
   */
  async metrics(
    options: CallOptions & { afterMs?: number | undefined } = {},
  ): Promise<Schemas["RecentMetrics"]> {
    const { afterMs, ...rest } = options;
    const parameters = { after_ms: afterMs };
    return this.#api.get<Schemas["RecentMetrics"]>("/v1/cluster/metrics", rest, parameters);
  }

  /** Returns the problems that `quorate doctor` would report, errors first. */
  async findings(options: CallOptions = {}): Promise<Schemas["FindingList"]> {
    const request = { method: "GET", path: "/v1/cluster/findings", waitMs: 1000 } as const;
    return this.#api.send<Schemas["FindingList"]>(request, options);
  }

  /**
   * Forms a new cluster from the initial members, once all of them are running and empty. Fails
   * with the code `refused` if the cluster exists already.
   */
  async init(options: CallOptions = {}) {
    const waitMs = this.#timeoutMs(options);
    const request = { method: "POST", path: "/v1/cluster/init", waitMs, once: true } as const;
    return this.#api.send<Schemas["ClusterInitialized"]>(request, options);
  }

  /**
   * Transfers leadership to the node `to`, or else to the voter that can take over soonest. Without
   * `to`, the call is not retried after an unknown outcome.
   */
  async transferLeadership(options: CallOptions & Schemas["Transfer"] = {}) {
    type Response = Schemas["LeadershipTransferred"];
    return this.#change<Response>("/v1/cluster/transfer", options, options.to == null);
  }

  /**
   * Confirms the current time, so that log time follows the clocks again after they have leapt
   * ahead. All timers up to that time then fire.
   */
  async confirmTime(options: CallOptions & Schemas["ConfirmTime"]) {
    return this.#change<Schemas["TimeConfirmed"]>("/v1/cluster/confirm-time", options, false);
  }

  /** Adds a node. Without an `id`, the call is not retried after an unknown outcome. */
  async addMember(options: CallOptions & Schemas["AddMember"]) {
    return this.#change<Schemas["MemberAdded"]>("/v1/cluster/members", options, options.id == null);
  }

  /** Makes a learner a voter as soon as it has caught up. */
  async promoteMember(node: number, options: CallOptions = {}) {
    const url = path`/v1/cluster/members/${node}/promote`;
    const request = { method: "POST", path: url, waitMs: this.#timeoutMs(options) } as const;
    return this.#api.send<Schemas["MemberChanged"]>(request, options);
  }

  /** Removes a node permanently. The call is not retried after an unknown outcome. */
  async removeMember(node: number, options: CallOptions = {}) {
    const url = path`/v1/cluster/members/${node}`;
    const waitMs = this.#timeoutMs(options);
    const request = { method: "DELETE", path: url, waitMs, once: true } as const;
    return this.#api.send<Schemas["MemberChanged"]>(request, options);
  }

  /** Returns the version of the cluster's time zone rules, and the newest that the node has. */
  async timeZones(options: ReadOptions = {}) {
    return this.#api.get<Schemas["TimeZoneRules"]>("/v1/time-zones", options);
  }

  /** Makes the responding node's time zone rules those of the cluster, if they are newer. */
  async updateTimeZones(options: CallOptions = {}) {
    const request = { method: "POST", path: "/v1/time-zones/update" } as const;
    return this.#api.send<Schemas["TimeZoneRules"]>(request, options);
  }

  /** Returns the storage quota, the retention of the feed, and how much of each is used. */
  async storage(options: ReadOptions = {}) {
    return this.#api.get<Schemas["StorageUsage"]>("/v1/storage", options);
  }

  /** Changes the given storage settings, and returns all of them. */
  async setStorage(options: WriteOptions & Schemas["StorageChange"]) {
    return this.#api.write<Schemas["StorageUsage"]>("PUT", "/v1/storage", options);
  }

  /** Makes every node read and repair its files. `status` shows the results. */
  async verifyStorage(options: CallOptions = {}) {
    const request = { method: "POST", path: "/v1/storage/verify" } as const;
    return this.#api.send<Schemas["MaintenanceStarted"]>(request, options);
  }

  /** Makes every node remove deleted data from its files. `status` shows the progress. */
  async compactStorage(options: CallOptions = {}) {
    const request = { method: "POST", path: "/v1/storage/compact" } as const;
    return this.#api.send<Schemas["MaintenanceStarted"]>(request, options);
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
    const { transport } = this.#api;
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

  /** A change may take as long as the call does, so it is not hedged. */
  #change<R>(url: string, options: CallOptions, once: boolean) {
    const { call, fields } = split(options);
    const body = JSON.stringify(fields);
    const waitMs = this.#timeoutMs(options);
    return this.#api.send<R>({ method: "POST", path: url, body, waitMs, once }, call);
  }

  #timeoutMs(options: CallOptions): number {
    return options.timeoutMs ?? this.#api.transport.timeoutMs;
  }
}
