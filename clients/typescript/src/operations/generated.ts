// Generated from the OpenAPI document by `cargo xtask generate`. Do not edit.

import { Group, keyed, path, split } from "../transport/api.js";
import type { CallOptions, MachineRef, ReadOptions, Schemas, WriteOptions } from "../types.js";
import { nameOf } from "../types.js";
import { toJson } from "../util.js";

export class GeneratedCluster extends Group {
  /**
   * Adds a node.
   *
   * Adding a member again succeeds only with the same id, address and role.
   *
   * It needs the role `operator`. Without `id`, it is not retried after an unknown outcome.
   *
   * @throws {QuorateError} Fails with `invalid_argument` if the address is malformed. Fails with
   * `refused` if the id or the address is in use, the cluster is full, or an earlier change is not
   * complete.
   */
  async addMember(options: CallOptions & Schemas["AddMember"]): Promise<Schemas["MemberAdded"]> {
    const { call, fields } = split(options);
    const request = {
      method: "POST",
      path: "/v1/cluster/members",
      body: toJson(fields),
      once: options.id == null,
      waitMs: options.timeoutMs ?? this.api.transport.timeoutMs,
    } as const;
    return this.api.send<Schemas["MemberAdded"]>(request, call);
  }

  /**
   * Lets an upgrade begin that is not exact.
   *
   * Send it to any node that waits for one. With TLS, it needs the certificate of a node, or one
   * that `access.operators` lists.
   *
   * It needs the role `operator`.
   *
   * @throws {QuorateError} Fails with `refused` if the nodes wait for more than the request allows.
   */
  async beginUpgrade(
    options: CallOptions & Schemas["BeginUpgrade"] = {},
  ): Promise<Schemas["UpgradeBegun"]> {
    const { call, fields } = split(options);
    const request = {
      method: "POST",
      path: "/v1/cluster/upgrade",
      body: toJson(fields),
      waitMs: options.timeoutMs ?? this.api.transport.timeoutMs,
    } as const;
    return this.api.send<Schemas["UpgradeBegun"]>(request, call);
  }

  /**
   * Starts removing deleted and purged data from the files of all nodes.
   *
   * In `GET /v1/cluster`, `storage.compacting` is true at first. After that, a node is done when
   * its `storage.compacted_index` has reached the cluster's `storage.compaction_index`.
   *
   * It needs the role `operator`. An idempotency key makes its retries safe.
   */
  async compactStorage(options: WriteOptions = {}): Promise<Schemas["MaintenanceStarted"]> {
    const request = { method: "POST", path: "/v1/storage/compact" } as const;
    return this.api.send<Schemas["MaintenanceStarted"]>(request, keyed(options));
  }

  /**
   * Confirms the time after a clock jump.
   *
   * Log time then follows the clocks again, and all timers up to the new time fire. If the clocks
   * have not jumped, nothing changes.
   *
   * It needs the role `operator`.
   *
   * @throws {QuorateError} Fails with `refused` if the clocks of the cluster show another time.
   */
  async confirmTime(
    options: CallOptions & Schemas["ConfirmTime"],
  ): Promise<Schemas["TimeConfirmed"]> {
    const { call, fields } = split(options);
    const request = {
      method: "POST",
      path: "/v1/cluster/confirm-time",
      body: toJson(fields),
      waitMs: options.timeoutMs ?? this.api.transport.timeoutMs,
    } as const;
    return this.api.send<Schemas["TimeConfirmed"]>(request, call);
  }

  /**
   * Demotes a voter to a learner.
   *
   * For a learner, this only cancels a pending promotion.
   *
   * It needs the role `operator`.
   *
   * @throws {QuorateError} Fails with `refused` if the node is not a member or is the last voter,
   * or if the remaining voters would have no quorum.
   */
  async demoteMember(
    node: Schemas["NodeId"],
    options: CallOptions = {},
  ): Promise<Schemas["MemberChanged"]> {
    const request = {
      method: "POST",
      path: path`/v1/cluster/members/${node}/demote`,
      waitMs: options.timeoutMs ?? this.api.transport.timeoutMs,
    } as const;
    return this.api.send<Schemas["MemberChanged"]>(request, options);
  }

  /**
   * Lists the recent elections, newest first.
   *
   * It needs the role `reader`.
   */
  async elections(options: CallOptions = {}): Promise<Schemas["ElectionList"]> {
    const request = { method: "GET", path: "/v1/cluster/elections", waitMs: 1000 } as const;
    return this.api.send<Schemas["ElectionList"]>(request, options);
  }

  /**
   * Lists the problems of the cluster, errors first.
   *
   * Applies the rules of `quorate doctor` to the status that the responding node collects.
   *
   * It needs the role `reader`.
   */
  async findings(options: CallOptions = {}): Promise<Schemas["FindingList"]> {
    const request = { method: "GET", path: "/v1/cluster/findings", waitMs: 1000 } as const;
    return this.api.send<Schemas["FindingList"]>(request, options);
  }

  /**
   * Initializes a new cluster.
   *
   * Waits until all initial members are running and empty. With TLS, it needs the certificate of a
   * node, or one that `access.operators` lists.
   *
   * It needs the role `operator`, and is not retried after an unknown outcome.
   *
   * @throws {QuorateError} Fails with `refused` if the cluster exists, or `timed_out` if an initial
   * member is missing.
   */
  async init(options: CallOptions = {}): Promise<Schemas["ClusterInitialized"]> {
    const request = {
      method: "POST",
      path: "/v1/cluster/init",
      once: true,
      waitMs: options.timeoutMs ?? this.api.transport.timeoutMs,
    } as const;
    return this.api.send<Schemas["ClusterInitialized"]>(request, options);
  }

  /**
   * Returns the responding node's metrics of the last hour.
   *
   * Each node has samples of its own: check `node` before you join two responses.
   *
   * It needs the role `reader`.
   *
   * @param options.afterMs Only samples after this time, in milliseconds since the Unix epoch.
   */
  async metrics(
    options: CallOptions & { afterMs?: number | undefined } = {},
  ): Promise<Schemas["RecentMetrics"]> {
    const { afterMs, ...rest } = options;
    const parameters = { after_ms: afterMs };
    const request = { method: "GET", path: "/v1/cluster/metrics" } as const;
    return this.api.send<Schemas["RecentMetrics"]>(request, rest, parameters);
  }

  /**
   * Returns whether the cluster is paused after a restore.
   *
   * Unlike the status of the cluster, this is a linearizable read by default.
   *
   * It needs the role `reader`.
   */
  async pauseStatus(options: ReadOptions = {}): Promise<Schemas["PauseStatus"]> {
    const request = { method: "GET", path: "/v1/cluster/pause" } as const;
    return this.api.send<Schemas["PauseStatus"]>(request, options);
  }

  /**
   * Promotes a learner to a voter as soon as it has caught up.
   *
   * It needs the role `operator`.
   *
   * @throws {QuorateError} Fails with `refused` if the node is not a member, or the change is not
   * safe now.
   */
  async promoteMember(
    node: Schemas["NodeId"],
    options: CallOptions = {},
  ): Promise<Schemas["MemberChanged"]> {
    const request = {
      method: "POST",
      path: path`/v1/cluster/members/${node}/promote`,
      waitMs: options.timeoutMs ?? this.api.transport.timeoutMs,
    } as const;
    return this.api.send<Schemas["MemberChanged"]>(request, options);
  }

  /**
   * Brings all nodes to one checkpoint before an upgrade.
   *
   * Writes and timers then wait until the nodes are restarted, or the cluster is resumed. Reads
   * continue.
   *
   * It needs the role `operator`.
   */
  async quiesce(options: CallOptions = {}): Promise<Schemas["ClusterQuiesced"]> {
    const request = {
      method: "POST",
      path: "/v1/cluster/quiesce",
      waitMs: options.timeoutMs ?? this.api.transport.timeoutMs,
    } as const;
    return this.api.send<Schemas["ClusterQuiesced"]>(request, options);
  }

  /**
   * Removes a node permanently.
   *
   * It needs the role `operator`, and is not retried after an unknown outcome.
   *
   * @throws {QuorateError} Fails with `refused` if the node is not a member or is the last voter,
   * or if the remaining voters would have no quorum.
   */
  async removeMember(
    node: Schemas["NodeId"],
    options: CallOptions = {},
  ): Promise<Schemas["MemberChanged"]> {
    const request = {
      method: "DELETE",
      path: path`/v1/cluster/members/${node}`,
      once: true,
      waitMs: options.timeoutMs ?? this.api.transport.timeoutMs,
    } as const;
    return this.api.send<Schemas["MemberChanged"]>(request, options);
  }

  /**
   * Resumes a cluster that is paused after a restore, or quiesced.
   *
   * Overdue timers then fire, and tasks start, even those that the old cluster has run since the
   * backup. Queues that an operator has paused stay paused.
   *
   * It needs the role `operator`. An idempotency key makes its retries safe.
   */
  async resume(options: WriteOptions = {}): Promise<Schemas["ClusterResumed"]> {
    const request = { method: "POST", path: "/v1/cluster/resume" } as const;
    return this.api.send<Schemas["ClusterResumed"]>(request, keyed(options));
  }

  /**
   * Changes the storage quota or the retention of the feed.
   *
   * It needs the role `operator`. An idempotency key makes its retries safe.
   *
   * @throws {QuorateError} Fails with `invalid_argument` if a setting is 0.
   */
  async setStorage(
    options: WriteOptions & Schemas["StorageChange"] = {},
  ): Promise<Schemas["StorageUsage"]> {
    const { call, fields } = split(options);
    const request = { method: "PUT", path: "/v1/storage", body: toJson(fields) } as const;
    return this.api.send<Schemas["StorageUsage"]>(request, keyed(call));
  }

  /**
   * Returns the storage settings and usage.
   *
   * It needs the role `reader`.
   */
  async storage(options: ReadOptions = {}): Promise<Schemas["StorageUsage"]> {
    const request = { method: "GET", path: "/v1/storage" } as const;
    return this.api.send<Schemas["StorageUsage"]>(request, options);
  }

  /**
   * Returns the release of the time zone rules.
   *
   * It needs the role `reader`.
   */
  async timeZones(options: ReadOptions = {}): Promise<Schemas["TimeZoneRules"]> {
    const request = { method: "GET", path: "/v1/time-zones" } as const;
    return this.api.send<Schemas["TimeZoneRules"]>(request, options);
  }

  /**
   * Transfers the leadership.
   *
   * It needs the role `operator`. Without `to`, it is not retried after an unknown outcome.
   *
   * @throws {QuorateError} Fails with `refused` if the node is not a voter, is still replaying its
   * log or loses the election, or if no voter can take over.
   */
  async transferLeadership(
    options: CallOptions & Schemas["Transfer"] = {},
  ): Promise<Schemas["LeadershipTransferred"]> {
    const { call, fields } = split(options);
    const request = {
      method: "POST",
      path: "/v1/cluster/transfer",
      body: toJson(fields),
      once: options.to == null,
      waitMs: options.timeoutMs ?? this.api.transport.timeoutMs,
    } as const;
    return this.api.send<Schemas["LeadershipTransferred"]>(request, call);
  }

  /**
   * Updates the time zone rules.
   *
   * The cluster adopts the newest rules that the responding node has, unless its own are as new.
   *
   * It needs the role `operator`.
   *
   * @throws {QuorateError} Fails with `internal` if the time zone database of the node's host is
   * damaged.
   */
  async updateTimeZones(options: CallOptions = {}): Promise<Schemas["TimeZoneRules"]> {
    const request = { method: "POST", path: "/v1/time-zones/update" } as const;
    return this.api.send<Schemas["TimeZoneRules"]>(request, options);
  }

  /**
   * Starts verifying the files of all nodes.
   *
   * Each node reads its whole state at one log index, and repairs any damage from its peers. It is
   * done when `storage.verification.index` in its entry of `GET /v1/cluster` has reached `index`.
   *
   * It needs the role `operator`.
   */
  async verifyStorage(options: CallOptions = {}): Promise<Schemas["MaintenanceStarted"]> {
    const request = { method: "POST", path: "/v1/storage/verify" } as const;
    return this.api.send<Schemas["MaintenanceStarted"]>(request, options);
  }
}

export class GeneratedIncidents extends Group {
  /**
   * Counts the incidents and the waiting work of all machines.
   *
   * Covers only the machines that the caller may read.
   *
   * It needs the role `reader`.
   */
  async summary(options: ReadOptions = {}): Promise<Schemas["IncidentSummary"]> {
    const request = { method: "GET", path: "/v1/incidents" } as const;
    return this.api.send<Schemas["IncidentSummary"]>(request, options);
  }
}

export class GeneratedJobs extends Group {
  /**
   * Cancels a bulk job.
   *
   * Its changes remain. This has no effect on a job that has ended, and needs the role that starts
   * a job of its kind.
   *
   * It needs the role `proposer`. An idempotency key makes its retries safe.
   *
   * @throws {QuorateError} Fails with `job_not_found` if there is no such job, or if it ended long
   * ago.
   */
  async cancel(id: number, options: WriteOptions = {}): Promise<Schemas["BulkJob"]> {
    const request = { method: "POST", path: path`/v1/bulk-jobs/${id}/cancel` } as const;
    return this.api.send<Schemas["BulkJob"]>(request, keyed(options));
  }

  /**
   * Returns a bulk job.
   *
   * It needs the role `reader`.
   *
   * @throws {QuorateError} Fails with `job_not_found` if there is no such job, or if it ended long
   * ago.
   */
  async get(id: number, options: ReadOptions = {}): Promise<Schemas["BulkJob"]> {
    const request = { method: "GET", path: path`/v1/bulk-jobs/${id}` } as const;
    return this.api.send<Schemas["BulkJob"]>(request, options);
  }

  /**
   * Lists bulk jobs.
   *
   * It needs the role `reader`.
   *
   * @param options.machine Only this machine. By default, all machines that the caller may read.
   */
  async list(
    options: ReadOptions & { machine?: MachineRef | undefined } = {},
  ): Promise<Schemas["BulkJobList"]> {
    const { machine, ...rest } = options;
    const parameters = { machine: machine && nameOf(machine) };
    const request = { method: "GET", path: "/v1/bulk-jobs" } as const;
    return this.api.send<Schemas["BulkJobList"]>(request, rest, parameters);
  }
}

export class GeneratedMachines extends Group {
  /**
   * Resumes a suspended machine.
   *
   * If it was suspended after a panic whose cause is still there, all nodes stop again.
   *
   * It needs the role `operator`. An idempotency key makes its retries safe.
   *
   * @throws {QuorateError} Fails with `machine_not_found` if the name is neither suspended nor that
   * of a machine.
   */
  async resume(
    machine: MachineRef,
    options: WriteOptions = {},
  ): Promise<Schemas["MachineResumed"]> {
    const request = { method: "POST", path: path`/v1/machines/${machine}/resume` } as const;
    return this.api.send<Schemas["MachineResumed"]>(request, keyed(options));
  }

  /**
   * Returns the statistics of a machine.
   *
   * Returns the instances in each state, and how often and after how long each transition was
   * taken.
   *
   * It needs the role `reader`.
   *
   * @throws {QuorateError} Fails with `machine_not_found` if there is no such machine.
   */
  async statistics(machine: MachineRef, options: ReadOptions = {}): Promise<Schemas["Statistics"]> {
    const request = { method: "GET", path: path`/v1/machines/${machine}/statistics` } as const;
    return this.api.send<Schemas["Statistics"]>(request, options);
  }

  /**
   * Suspends a machine.
   *
   * Until it is resumed, its timers, tasks, messages and children wait, and it rejects proposals.
   * Use it to stop a runaway machine. Reads still work.
   *
   * It needs the role `operator`. An idempotency key makes its retries safe.
   *
   * @throws {QuorateError} Fails with `machine_not_found` if there is no such machine.
   */
  async suspend(
    machine: MachineRef,
    options: WriteOptions = {},
  ): Promise<Schemas["MachineSuspended"]> {
    const request = { method: "POST", path: path`/v1/machines/${machine}/suspend` } as const;
    return this.api.send<Schemas["MachineSuspended"]>(request, keyed(options));
  }
}

export class GeneratedNode extends Group {
  /**
   * Returns the settings of the responding node, with secrets masked.
   *
   * It needs the role `operator`.
   */
  async config(options: CallOptions = {}): Promise<Schemas["NodeConfig"]> {
    const request = { method: "GET", path: "/v1/config" } as const;
    return this.api.send<Schemas["NodeConfig"]>(request, options);
  }

  /**
   * Lists all routes.
   *
   * The response also has the id and the version of the responding node.
   *
   * It needs the role `reader`.
   */
  async info(options: CallOptions = {}): Promise<Schemas["Index"]> {
    const request = { method: "GET", path: "/" } as const;
    return this.api.send<Schemas["Index"]>(request, options);
  }

  /**
   * Returns the metrics of the responding node.
   *
   * They are in the OpenMetrics text format.
   *
   * It needs the role `reader`.
   */
  async metrics(options: CallOptions = {}): Promise<string> {
    const request = { method: "GET", path: "/metrics" } as const;
    return this.api.text(request, options);
  }

  /**
   * Returns the OpenAPI document.
   *
   * It needs the role `reader`.
   */
  async openapi(options: CallOptions = {}): Promise<Record<string, unknown>> {
    const request = { method: "GET", path: "/openapi.json" } as const;
    return this.api.send<Record<string, unknown>>(request, options);
  }

  /**
   * Sets the log level of the responding node until it restarts.
   *
   * It needs the role `operator`.
   *
   * @throws {QuorateError} Fails with `invalid_argument` if `level` cannot be parsed.
   */
  async setLogLevel(
    options: CallOptions & Schemas["LogLevel"],
  ): Promise<Schemas["LogLevelChanged"]> {
    const { call, fields } = split(options);
    const request = { method: "PUT", path: "/v1/log-level", body: toJson(fields) } as const;
    return this.api.send<Schemas["LogLevelChanged"]>(request, call);
  }
}

export class GeneratedPrincipals extends Group {
  /**
   * Adds a principal.
   *
   * Grants roles to a token or to a client certificate.
   *
   * It needs the role `operator`. An idempotency key makes its retries safe.
   *
   * @throws {QuorateError} Fails with `invalid_argument` if a role or the hash is malformed, or
   * with `limit_reached`. Fails with `refused` if the name or the token is in use, the node has no
   * certificates, or the change would lock the caller out.
   */
  async add(
    name: string,
    options: WriteOptions & Schemas["AddPrincipal"],
  ): Promise<Schemas["PrincipalChanged"]> {
    const { call, fields } = split(options);
    const request = {
      method: "PUT",
      path: path`/v1/principals/${name}`,
      body: toJson(fields),
    } as const;
    return this.api.send<Schemas["PrincipalChanged"]>(request, keyed(call));
  }

  /**
   * Exchanges an authorization code for a user's tokens.
   *
   * The node forwards the code to the identity provider, with the client secret if it has one.
   *
   * It needs no credentials, and is not retried after an unknown outcome.
   *
   * @throws {QuorateError} Fails with `unauthenticated` if the provider refuses, with `not_ready`
   * if the node cannot reach it, and with `refused` if the node has no `oidc.issuer`.
   */
  async finishSignIn(
    options: CallOptions & Schemas["FinishSignIn"],
  ): Promise<Schemas["SignInTokens"]> {
    const { call, fields } = split(options);
    const request = {
      method: "POST",
      path: "/v1/sign-in/code",
      body: toJson(fields),
      once: true,
      waitMs: options.timeoutMs ?? this.api.transport.timeoutMs,
    } as const;
    return this.api.send<Schemas["SignInTokens"]>(request, call);
  }

  /**
   * Lists the principals with their roles.
   *
   * It needs the role `operator`.
   */
  async list(options: ReadOptions = {}): Promise<Schemas["PrincipalList"]> {
    const request = { method: "GET", path: "/v1/principals" } as const;
    return this.api.send<Schemas["PrincipalList"]>(request, options);
  }

  /**
   * Returns the caller's name and roles.
   *
   * It needs the role `reader`.
   */
  async me(options: CallOptions = {}): Promise<Schemas["Access"]> {
    const request = { method: "GET", path: "/v1/access" } as const;
    return this.api.send<Schemas["Access"]>(request, options);
  }

  /**
   * Renews a user's tokens.
   *
   * The node forwards the request to the identity provider, with the client secret if it has one.
   *
   * It needs no credentials, and is not retried after an unknown outcome.
   *
   * @throws {QuorateError} Fails with `unauthenticated` if the provider refuses, with `not_ready`
   * if the node cannot reach it, and with `refused` if the node has no `oidc.issuer`.
   */
  async refreshSignIn(
    options: CallOptions & Schemas["RefreshSignIn"],
  ): Promise<Schemas["SignInTokens"]> {
    const { call, fields } = split(options);
    const request = {
      method: "POST",
      path: "/v1/sign-in/refresh",
      body: toJson(fields),
      once: true,
      waitMs: options.timeoutMs ?? this.api.transport.timeoutMs,
    } as const;
    return this.api.send<Schemas["SignInTokens"]>(request, call);
  }

  /**
   * Revokes a principal.
   *
   * Its open requests end within 5 seconds.
   *
   * It needs the role `operator`. An idempotency key makes its retries safe.
   *
   * @throws {QuorateError} Fails with `refused` if there is no such principal, or no operator would
   * be left.
   */
  async revoke(name: string, options: WriteOptions = {}): Promise<Schemas["PrincipalChanged"]> {
    const request = { method: "DELETE", path: path`/v1/principals/${name}` } as const;
    return this.api.send<Schemas["PrincipalChanged"]>(request, keyed(options));
  }

  /**
   * Revokes a principal's public key.
   *
   * Signatures that are already in histories stay valid.
   *
   * It needs the role `operator`. An idempotency key makes its retries safe.
   *
   * @throws {QuorateError} Fails with `refused` if there is no such principal.
   */
  async revokeKey(name: string, options: WriteOptions = {}): Promise<Schemas["PrincipalChanged"]> {
    const request = { method: "DELETE", path: path`/v1/principals/${name}/key` } as const;
    return this.api.send<Schemas["PrincipalChanged"]>(request, keyed(options));
  }

  /**
   * Returns the settings for signing in.
   *
   * It needs no credentials.
   *
   * @throws {QuorateError} Fails with `not_ready` if the node cannot reach the identity provider.
   */
  async signInSettings(options: CallOptions = {}): Promise<Schemas["SignIn"]> {
    const request = { method: "GET", path: "/v1/sign-in" } as const;
    return this.api.send<Schemas["SignIn"]>(request, options);
  }
}

export class GeneratedTasks extends Group {
  /**
   * Pauses all tasks of a machine.
   *
   * This covers the tasks that later versions add. Running tasks can finish.
   *
   * It needs the role `operator`. An idempotency key makes its retries safe.
   *
   * @throws {QuorateError} Fails with `machine_not_found` if there is no such machine.
   */
  async pause(
    machine: MachineRef,
    options: WriteOptions = {},
  ): Promise<Schemas["TaskQueueUpdated"]> {
    const request = { method: "POST", path: path`/v1/machines/${machine}/tasks/pause` } as const;
    return this.api.send<Schemas["TaskQueueUpdated"]>(request, keyed(options));
  }

  /**
   * Lists task queues with their counts, limits and statistics.
   *
   * It needs the role `reader`.
   *
   * @param options.machine Only this machine. By default, all machines that the caller may read.
   *
   * @throws {QuorateError} Fails with `machine_not_found` if there is no such machine.
   */
  async queues(
    options: ReadOptions & { machine?: MachineRef | undefined } = {},
  ): Promise<Schemas["TaskQueueList"]> {
    const { machine, ...rest } = options;
    const parameters = { machine: machine && nameOf(machine) };
    const request = { method: "GET", path: "/v1/task-queues" } as const;
    return this.api.send<Schemas["TaskQueueList"]>(request, rest, parameters);
  }

  /**
   * Resumes all tasks of a machine.
   *
   * This also ends the pauses of single queues.
   *
   * It needs the role `operator`. An idempotency key makes its retries safe.
   *
   * @throws {QuorateError} Fails with `machine_not_found` if there is no such machine.
   */
  async resume(
    machine: MachineRef,
    options: WriteOptions = {},
  ): Promise<Schemas["TaskQueueUpdated"]> {
    const request = { method: "POST", path: path`/v1/machines/${machine}/tasks/resume` } as const;
    return this.api.send<Schemas["TaskQueueUpdated"]>(request, keyed(options));
  }

  /**
   * Immediatelies retry tasks that are in backoff.
   *
   * This ends their backoff, and lets suspects run concurrently again. They keep their inputs and
   * their counts of attempts. To run a failed task, retry its incident.
   *
   * It needs the role `operator`. An idempotency key makes its retries safe.
   *
   * @throws {QuorateError} Fails with `machine_not_found` or `task_not_found` if a name is unknown.
   */
  async retry(
    machine: MachineRef,
    options: WriteOptions & Schemas["RetryTasks"],
  ): Promise<Schemas["TasksRetried"]> {
    const { call, fields } = split(options);
    const request = {
      method: "POST",
      path: path`/v1/machines/${machine}/tasks/retry`,
      body: toJson(fields),
    } as const;
    return this.api.send<Schemas["TasksRetried"]>(request, keyed(call));
  }

  /**
   * Lists the workers that any node has heard from recently.
   *
   * It needs the role `reader`.
   *
   * @param options.machine Only this machine. By default, all machines that the caller may read.
   */
  async workers(
    options: CallOptions & { machine?: MachineRef | undefined } = {},
  ): Promise<Schemas["WorkerList"]> {
    const { machine, ...rest } = options;
    const parameters = { machine: machine && nameOf(machine) };
    const request = { method: "GET", path: "/v1/workers", waitMs: 1000 } as const;
    return this.api.send<Schemas["WorkerList"]>(request, rest, parameters);
  }
}
