# Generated from the OpenAPI document by `cargo xtask generate`. Do not edit.

from collections.abc import Mapping, Sequence
from typing import Any, cast

from .. import types
from .._machine import AnyMachine, name_of
from .._transport.request import path, present, random_id
from .base import AsyncBase


class AsyncGenerated(AsyncBase):
    """The plain administrative methods of a client."""

    async def add_member(
        self,
        peer: str,
        *,
        id: types.NodeId | None = None,
        replaces: types.NodeId | None = None,
        voter: bool | None = None,
    ) -> types.MemberAdded:
        """Adds a node.

        Adding a member again succeeds only with the same id, address and role.

        It needs the role `operator`. Without `id`, it is not retried after an unknown outcome.

        Args:
            peer: The address at which the other nodes reach the new node.
            id: The node id. Each id can be used once, in any order. If it is absent, the cluster
                chooses the id after the highest one.
            replaces: The voter that the new node replaces.
            voter: Whether the node becomes a voter as soon as it has caught up; otherwise it stays
                a learner until it is promoted.

        Raises:
            QuorateError: Fails with `invalid_argument` if the address is malformed. Fails with
                `refused` if the id or the address is in use, the cluster is full, or an earlier
                change is not complete.
        """
        body = {"id": id, "peer": peer, "replaces": replaces, "voter": voter}
        result = await self._call(
            "POST",
            path("cluster", "members"),
            body=present(**body),
            idempotent=id is not None,
        )
        return cast(types.MemberAdded, result)

    async def begin_upgrade(
        self,
        *,
        replay: bool | None = None,
        without: Sequence[types.NodeId] | None = None,
    ) -> types.UpgradeBegun:
        """Lets an upgrade begin that is not exact.

        Send it to any node that waits for one. With TLS, it needs the certificate of a node, or one
        that `access.operators` lists.

        It needs the role `operator`.

        Args:
            replay: Whether this release may apply the entries that no checkpoint covers. Their
                results can then differ from those that the earlier release has acknowledged.
            without: The voters that are down, and need not be asked for their checkpoints.

        Raises:
            QuorateError: Fails with `refused` if the nodes wait for more than the request allows.
        """
        body = {"replay": replay, "without": without}
        result = await self._call("POST", path("cluster", "upgrade"), body=present(**body))
        return cast(types.UpgradeBegun, result)

    async def compact_storage(self) -> types.MaintenanceStarted:
        """Starts removing deleted and purged data from the files of all nodes.

        In `GET /v1/cluster`, `storage.compacting` is true at first. After that, a node is done when
        its `storage.compacted_index` has reached the cluster's `storage.compaction_index`.

        It needs the role `operator`. An idempotency key makes its retries safe.
        """
        result = await self._call("POST", path("storage", "compact"), key=random_id())
        return cast(types.MaintenanceStarted, result)

    async def confirm_time(self, time_ms: int) -> types.TimeConfirmed:
        """Confirms the time after a clock jump.

        Log time then follows the clocks again, and all timers up to the new time fire. If the
        clocks have not jumped, nothing changes.

        It needs the role `operator`.

        Args:
            time_ms: The current time, in milliseconds since the Unix epoch. The clocks of the
                cluster must be within `limits.max_clock_leap` of it.

        Raises:
            QuorateError: Fails with `refused` if the clocks of the cluster show another time.
        """
        body = {"time_ms": time_ms}
        result = await self._call("POST", path("cluster", "confirm-time"), body=present(**body))
        return cast(types.TimeConfirmed, result)

    async def demote_member(self, node: types.NodeId) -> types.MemberChanged:
        """Demotes a voter to a learner.

        For a learner, this only cancels a pending promotion.

        It needs the role `operator`.

        Args:
            node: The id of the node.

        Raises:
            QuorateError: Fails with `refused` if the node is not a member or is the last voter, or
                if the remaining voters would have no quorum.
        """
        result = await self._call("POST", path("cluster", "members", node, "demote"))
        return cast(types.MemberChanged, result)

    async def list_elections(self) -> types.ElectionList:
        """Lists the recent elections, newest first.

        It needs the role `reader`.
        """
        result = await self._call("GET", path("cluster", "elections"), wait=1)
        return cast(types.ElectionList, result)

    async def list_findings(self) -> types.FindingList:
        """Lists the problems of the cluster, errors first.

        Applies the rules of `quorate doctor` to the status that the responding node collects.

        It needs the role `reader`.
        """
        result = await self._call("GET", path("cluster", "findings"), wait=1)
        return cast(types.FindingList, result)

    async def init_cluster(self) -> types.ClusterInitialized:
        """Initializes a new cluster.

        Waits until all initial members are running and empty. With TLS, it needs the certificate of
        a node, or one that `access.operators` lists.

        It needs the role `operator`, and is not retried after an unknown outcome.

        Raises:
            QuorateError: Fails with `refused` if the cluster exists, or `timed_out` if an initial
                member is missing.
        """
        result = await self._call("POST", path("cluster", "init"), idempotent=False)
        return cast(types.ClusterInitialized, result)

    async def get_recent_metrics(self, *, after_ms: int | None = None) -> types.RecentMetrics:
        """Returns the responding node's metrics of the last hour.

        Each node has samples of its own: check `node` before you join two responses.

        It needs the role `reader`.

        Args:
            after_ms: Only samples after this time, in milliseconds since the Unix epoch.
        """
        query = {"after_ms": after_ms}
        result = await self._call("GET", path("cluster", "metrics"), query=query)
        return cast(types.RecentMetrics, result)

    async def get_pause_status(self) -> types.PauseStatus:
        """Returns whether the cluster is paused after a restore.

        Unlike the status of the cluster, this is a linearizable read by default.

        It needs the role `reader`.
        """
        query = {"consistency": self._consistency}
        result = await self._call("GET", path("cluster", "pause"), query=query)
        return cast(types.PauseStatus, result)

    async def promote_member(self, node: types.NodeId) -> types.MemberChanged:
        """Promotes a learner to a voter as soon as it has caught up.

        It needs the role `operator`.

        Args:
            node: The id of the node.

        Raises:
            QuorateError: Fails with `refused` if the node is not a member, or the change is not
                safe now.
        """
        result = await self._call("POST", path("cluster", "members", node, "promote"))
        return cast(types.MemberChanged, result)

    async def quiesce_cluster(self) -> types.ClusterQuiesced:
        """Brings all nodes to one checkpoint before an upgrade.

        Writes and timers then wait until the nodes are restarted, or the cluster is resumed. Reads
        continue.

        It needs the role `operator`.
        """
        result = await self._call("POST", path("cluster", "quiesce"))
        return cast(types.ClusterQuiesced, result)

    async def remove_member(self, node: types.NodeId) -> types.MemberChanged:
        """Removes a node permanently.

        It needs the role `operator`, and is not retried after an unknown outcome.

        Args:
            node: The id of the node.

        Raises:
            QuorateError: Fails with `refused` if the node is not a member or is the last voter, or
                if the remaining voters would have no quorum.
        """
        result = await self._call("DELETE", path("cluster", "members", node), idempotent=False)
        return cast(types.MemberChanged, result)

    async def resume_cluster(self) -> types.ClusterResumed:
        """Resumes a cluster that is paused after a restore, or quiesced.

        Overdue timers then fire, and tasks start, even those that the old cluster has run since the
        backup. Queues that an operator has paused stay paused.

        It needs the role `operator`. An idempotency key makes its retries safe.
        """
        result = await self._call("POST", path("cluster", "resume"), key=random_id())
        return cast(types.ClusterResumed, result)

    async def set_storage(
        self,
        *,
        feed_max_age_ms: int | None = None,
        feed_max_bytes: int | None = None,
        quota_bytes: int | None = None,
    ) -> types.StorageUsage:
        """Changes the storage quota or the retention of the feed.

        It needs the role `operator`. An idempotency key makes its retries safe.

        Args:
            feed_max_age_ms: How long the feed is to keep an event, in milliseconds.
            feed_max_bytes: The new maximum size of the feed, in bytes.
            quota_bytes: The new storage quota, in bytes.

        Raises:
            QuorateError: Fails with `invalid_argument` if a setting is 0.
        """
        body = {
            "feed_max_age_ms": feed_max_age_ms,
            "feed_max_bytes": feed_max_bytes,
            "quota_bytes": quota_bytes,
        }
        result = await self._call("PUT", path("storage"), body=present(**body), key=random_id())
        return cast(types.StorageUsage, result)

    async def get_storage(self) -> types.StorageUsage:
        """Returns the storage settings and usage.

        It needs the role `reader`.
        """
        query = {"consistency": self._consistency}
        result = await self._call("GET", path("storage"), query=query)
        return cast(types.StorageUsage, result)

    async def get_time_zones(self) -> types.TimeZoneRules:
        """Returns the release of the time zone rules.

        It needs the role `reader`.
        """
        query = {"consistency": self._consistency}
        result = await self._call("GET", path("time-zones"), query=query)
        return cast(types.TimeZoneRules, result)

    async def transfer_leadership(
        self,
        *,
        to: types.NodeId | None = None,
    ) -> types.LeadershipTransferred:
        """Transfers the leadership.

        It needs the role `operator`. Without `to`, it is not retried after an unknown outcome.

        Args:
            to: The next leader; if it is absent, the current leader chooses.

        Raises:
            QuorateError: Fails with `refused` if the node is not a voter, is still replaying its
                log or loses the election, or if no voter can take over.
        """
        body = {"to": to}
        result = await self._call(
            "POST",
            path("cluster", "transfer"),
            body=present(**body),
            idempotent=to is not None,
        )
        return cast(types.LeadershipTransferred, result)

    async def update_time_zones(self) -> types.TimeZoneRules:
        """Updates the time zone rules.

        The cluster adopts the newest rules that the responding node has, unless its own are as new.

        It needs the role `operator`.

        Raises:
            QuorateError: Fails with `internal` if the time zone database of the node's host is
                damaged.
        """
        result = await self._call("POST", path("time-zones", "update"))
        return cast(types.TimeZoneRules, result)

    async def verify_storage(self) -> types.MaintenanceStarted:
        """Starts verifying the files of all nodes.

        Each node reads its whole state at one log index, and repairs any damage from its peers. It
        is done when `storage.verification.index` in its entry of `GET /v1/cluster` has reached
        `index`.

        It needs the role `operator`.
        """
        result = await self._call("POST", path("storage", "verify"))
        return cast(types.MaintenanceStarted, result)

    async def incident_summary(self) -> types.IncidentSummary:
        """Counts the incidents and the waiting work of all machines.

        Covers only the machines that the caller may read.

        It needs the role `reader`.
        """
        query = {"consistency": self._consistency}
        result = await self._call("GET", path("incidents"), query=query)
        return cast(types.IncidentSummary, result)

    async def cancel_bulk_job(self, id: int) -> types.BulkJob:
        """Cancels a bulk job.

        Its changes remain. This has no effect on a job that has ended, and needs the role that
        starts a job of its kind.

        It needs the role `proposer`. An idempotency key makes its retries safe.

        Args:
            id: The id of the job.

        Raises:
            QuorateError: Fails with `job_not_found` if there is no such job, or if it ended long
                ago.
        """
        result = await self._call("POST", path("bulk-jobs", id, "cancel"), key=random_id())
        return cast(types.BulkJob, result)

    async def get_bulk_job(self, id: int) -> types.BulkJob:
        """Returns a bulk job.

        It needs the role `reader`.

        Args:
            id: The id of the job.

        Raises:
            QuorateError: Fails with `job_not_found` if there is no such job, or if it ended long
                ago.
        """
        query = {"consistency": self._consistency}
        result = await self._call("GET", path("bulk-jobs", id), query=query)
        return cast(types.BulkJob, result)

    async def list_bulk_jobs(self, machine: AnyMachine | None = None) -> types.BulkJobList:
        """Lists bulk jobs.

        It needs the role `reader`.

        Args:
            machine: Only this machine. By default, all machines that the caller may read.
        """
        query = {
            "machine": None if machine is None else name_of(machine),
            "consistency": self._consistency,
        }
        result = await self._call("GET", path("bulk-jobs"), query=query)
        return cast(types.BulkJobList, result)

    async def resume_machine(self, machine: AnyMachine) -> types.MachineResumed:
        """Resumes a suspended machine.

        If it was suspended after a panic whose cause is still there, all nodes stop again.

        It needs the role `operator`. An idempotency key makes its retries safe.

        Args:
            machine: The name of the machine.

        Raises:
            QuorateError: Fails with `machine_not_found` if the name is neither suspended nor that
                of a machine.
        """
        result = await self._call(
            "POST",
            path("machines", name_of(machine), "resume"),
            key=random_id(),
        )
        return cast(types.MachineResumed, result)

    async def get_statistics(self, machine: AnyMachine) -> types.Statistics:
        """Returns the statistics of a machine.

        Returns the instances in each state, and how often and after how long each transition was
        taken.

        It needs the role `reader`.

        Args:
            machine: The name of the machine.

        Raises:
            QuorateError: Fails with `machine_not_found` if there is no such machine.
        """
        query = {"consistency": self._consistency}
        result = await self._call(
            "GET",
            path("machines", name_of(machine), "statistics"),
            query=query,
        )
        return cast(types.Statistics, result)

    async def suspend_machine(self, machine: AnyMachine) -> types.MachineSuspended:
        """Suspends a machine.

        Until it is resumed, its timers, tasks, messages and children wait, and it rejects
        proposals. Use it to stop a runaway machine. Reads still work.

        It needs the role `operator`. An idempotency key makes its retries safe.

        Args:
            machine: The name of the machine.

        Raises:
            QuorateError: Fails with `machine_not_found` if there is no such machine.
        """
        result = await self._call(
            "POST",
            path("machines", name_of(machine), "suspend"),
            key=random_id(),
        )
        return cast(types.MachineSuspended, result)

    async def get_config(self) -> types.NodeConfig:
        """Returns the settings of the responding node, with secrets masked.

        It needs the role `operator`.
        """
        result = await self._call("GET", path("config"))
        return cast(types.NodeConfig, result)

    async def list_routes(self) -> types.Index:
        """Lists all routes.

        The response also has the id and the version of the responding node.

        It needs the role `reader`.
        """
        result = await self._call("GET", "/")
        return cast(types.Index, result)

    async def get_metrics(self) -> str:
        """Returns the metrics of the responding node.

        They are in the OpenMetrics text format.

        It needs the role `reader`.
        """
        result = await self._call("GET", "/metrics", text=True)
        return cast(str, result)

    async def get_openapi(self) -> Mapping[str, Any]:
        """Returns the OpenAPI document.

        It needs the role `reader`.
        """
        result = await self._call("GET", "/openapi.json")
        return cast(Mapping[str, Any], result)

    async def set_log_level(self, level: str) -> types.LogLevelChanged:
        """Sets the log level of the responding node until it restarts.

        It needs the role `operator`.

        Args:
            level: A log level such as `debug`, or a log filter such as `quorate=debug,info`.

        Raises:
            QuorateError: Fails with `invalid_argument` if `level` cannot be parsed.
        """
        body = {"level": level}
        result = await self._call("PUT", path("log-level"), body=present(**body))
        return cast(types.LogLevelChanged, result)

    async def add_principal(
        self,
        name: str,
        roles: Sequence[str],
        *,
        expires_ms: int | None = None,
        token_sha256: str | None = None,
    ) -> types.PrincipalChanged:
        """Adds a principal.

        Grants roles to a token or to a client certificate.

        It needs the role `operator`. An idempotency key makes its retries safe.

        Args:
            name: The name of the principal.
            roles: The roles, each as `ROLE`, `ROLE:MACHINE` or `ROLE:PREFIX*`.
            expires_ms: When the principal expires, in milliseconds since the Unix epoch. By default
                never.
            token_sha256: The SHA-256 of the token as 64 hex digits. If it is absent, the principal
                authenticates with a client certificate.

        Raises:
            QuorateError: Fails with `invalid_argument` if a role or the hash is malformed, or with
                `limit_reached`. Fails with `refused` if the name or the token is in use, the node
                has no certificates, or the change would lock the caller out.
        """
        body = {"expires_ms": expires_ms, "roles": roles, "token_sha256": token_sha256}
        result = await self._call(
            "PUT",
            path("principals", name),
            body=present(**body),
            key=random_id(),
        )
        return cast(types.PrincipalChanged, result)

    async def finish_sign_in(
        self,
        code: str,
        code_verifier: str,
        redirect_uri: str,
    ) -> types.SignInTokens:
        """Exchanges an authorization code for a user's tokens.

        The node forwards the code to the identity provider, with the client secret if it has one.

        It needs no credentials, and is not retried after an unknown outcome.

        Args:
            code: The authorization code with which the browser has returned from the provider.
            code_verifier: The secret behind the `code_challenge`: 43 to 128 characters (RFC 7636,
                section 4.1).
            redirect_uri: The same URI as in the authorization request.

        Raises:
            QuorateError: Fails with `unauthenticated` if the provider refuses, with `not_ready` if
                the node cannot reach it, and with `refused` if the node has no `oidc.issuer`.
        """
        body = {"code": code, "code_verifier": code_verifier, "redirect_uri": redirect_uri}
        result = await self._call(
            "POST",
            path("sign-in", "code"),
            body=present(**body),
            idempotent=False,
        )
        return cast(types.SignInTokens, result)

    async def list_principals(self) -> types.PrincipalList:
        """Lists the principals with their roles.

        It needs the role `operator`.
        """
        query = {"consistency": self._consistency}
        result = await self._call("GET", path("principals"), query=query)
        return cast(types.PrincipalList, result)

    async def get_access(self) -> types.Access:
        """Returns the caller's name and roles.

        It needs the role `reader`.
        """
        result = await self._call("GET", path("access"))
        return cast(types.Access, result)

    async def refresh_sign_in(self, refresh_token: str) -> types.SignInTokens:
        """Renews a user's tokens.

        The node forwards the request to the identity provider, with the client secret if it has
        one.

        It needs no credentials, and is not retried after an unknown outcome.

        Args:
            refresh_token: The latest refresh token of the session.

        Raises:
            QuorateError: Fails with `unauthenticated` if the provider refuses, with `not_ready` if
                the node cannot reach it, and with `refused` if the node has no `oidc.issuer`.
        """
        body = {"refresh_token": refresh_token}
        result = await self._call(
            "POST",
            path("sign-in", "refresh"),
            body=present(**body),
            idempotent=False,
        )
        return cast(types.SignInTokens, result)

    async def revoke_principal(self, name: str) -> types.PrincipalChanged:
        """Revokes a principal.

        Its open requests end within 5 seconds.

        It needs the role `operator`. An idempotency key makes its retries safe.

        Args:
            name: The name of the principal.

        Raises:
            QuorateError: Fails with `refused` if there is no such principal, or no operator would
                be left.
        """
        result = await self._call("DELETE", path("principals", name), key=random_id())
        return cast(types.PrincipalChanged, result)

    async def revoke_key(self, name: str) -> types.PrincipalChanged:
        """Revokes a principal's public key.

        Signatures that are already in histories stay valid.

        It needs the role `operator`. An idempotency key makes its retries safe.

        Args:
            name: The name of the principal.

        Raises:
            QuorateError: Fails with `refused` if there is no such principal.
        """
        result = await self._call("DELETE", path("principals", name, "key"), key=random_id())
        return cast(types.PrincipalChanged, result)

    async def get_sign_in_settings(self) -> types.SignIn:
        """Returns the settings for signing in.

        It needs no credentials.

        Raises:
            QuorateError: Fails with `not_ready` if the node cannot reach the identity provider.
        """
        result = await self._call("GET", path("sign-in"))
        return cast(types.SignIn, result)

    async def pause_tasks(self, machine: AnyMachine) -> types.TaskQueueUpdated:
        """Pauses all tasks of a machine.

        This covers the tasks that later versions add. Running tasks can finish.

        It needs the role `operator`. An idempotency key makes its retries safe.

        Args:
            machine: The name of the machine.

        Raises:
            QuorateError: Fails with `machine_not_found` if there is no such machine.
        """
        result = await self._call(
            "POST",
            path("machines", name_of(machine), "tasks", "pause"),
            key=random_id(),
        )
        return cast(types.TaskQueueUpdated, result)

    async def list_task_queues(self, machine: AnyMachine | None = None) -> types.TaskQueueList:
        """Lists task queues with their counts, limits and statistics.

        It needs the role `reader`.

        Args:
            machine: Only this machine. By default, all machines that the caller may read.

        Raises:
            QuorateError: Fails with `machine_not_found` if there is no such machine.
        """
        query = {
            "machine": None if machine is None else name_of(machine),
            "consistency": self._consistency,
        }
        result = await self._call("GET", path("task-queues"), query=query)
        return cast(types.TaskQueueList, result)

    async def resume_tasks(self, machine: AnyMachine) -> types.TaskQueueUpdated:
        """Resumes all tasks of a machine.

        This also ends the pauses of single queues.

        It needs the role `operator`. An idempotency key makes its retries safe.

        Args:
            machine: The name of the machine.

        Raises:
            QuorateError: Fails with `machine_not_found` if there is no such machine.
        """
        result = await self._call(
            "POST",
            path("machines", name_of(machine), "tasks", "resume"),
            key=random_id(),
        )
        return cast(types.TaskQueueUpdated, result)

    async def retry_tasks(
        self,
        machine: AnyMachine,
        ids: Sequence[types.TaskId],
        *,
        task: str | None = None,
    ) -> types.TasksRetried:
        """Immediatelies retry tasks that are in backoff.

        This ends their backoff, and lets suspects run concurrently again. They keep their inputs
        and their counts of attempts. To run a failed task, retry its incident.

        It needs the role `operator`. An idempotency key makes its retries safe.

        Args:
            machine: The name of the machine.
            ids: The ids of up to 1,000 tasks.
            task: Selects only tasks with this name.

        Raises:
            QuorateError: Fails with `machine_not_found` or `task_not_found` if a name is unknown.
        """
        body = {"ids": ids, "task": task}
        result = await self._call(
            "POST",
            path("machines", name_of(machine), "tasks", "retry"),
            body=present(**body),
            key=random_id(),
        )
        return cast(types.TasksRetried, result)

    async def list_workers(self, machine: AnyMachine | None = None) -> types.WorkerList:
        """Lists the workers that any node has heard from recently.

        It needs the role `reader`.

        Args:
            machine: Only this machine. By default, all machines that the caller may read.
        """
        query = {"machine": None if machine is None else name_of(machine)}
        result = await self._call("GET", path("workers"), query=query, wait=1)
        return cast(types.WorkerList, result)
