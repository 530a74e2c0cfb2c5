//! The initialization and the status of the cluster, membership changes and leadership transfer.
//! Any node accepts a change and forwards it to the leader.

use std::pin::pin;
use std::time::{Duration, Instant, SystemTime};

use quorate::error::InitError;
use quorate::status::PeerStatus;
use quorate::{ClusterError, NewMember, NodeId, NodeStatus, ProposeError};
use quorate_api::access::Role;
use quorate_api::cluster::{
    self as api, AddMember, ClusterInitialized, ClusterStatus, ConfirmTime, LeadershipTransferred,
    Member, MemberAdded, MemberChanged, MemberFailure, StateChecksum, TimeConfirmed, Transfer,
};
use quorate_api::problem::{HintCode, ProblemCode, WasApplied};

use super::storage::node_storage;
use crate::clock::now_ms;
use crate::config::host_and_port;
use crate::error::{ApiError, Result};
use crate::service::request::read::with_timeout;
use crate::service::{RequestContext, Service};

const DEFAULT_STATUS_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_STATUS_TIMEOUT: Duration = Duration::from_secs(30);

impl Service {
    /// Forms a new cluster from the initial members, once all of them are running and empty.
    pub(crate) async fn init_cluster(
        &self,
        context: &RequestContext,
    ) -> Result<ClusterInitialized> {
        self.authorize_without_state(context)?;
        let timeout = context.timeout.unwrap_or(self.timeouts.proposal);
        // An interrupt would end the request because there is no leader, so only the shutdown does.
        let init = self.supervisor.stopping.run_until_cancelled(self.node.init_cluster());
        match tokio::time::timeout(timeout, init).await {
            Ok(Some(result)) => Ok(ClusterInitialized { cluster: result?.to_string() }),
            Ok(None) => Err(InitError::Stopped.into()),
            Err(_) => Err(self.init_timed_out()),
        }
    }

    /// Says which initial members an initialization was waiting for.
    fn init_timed_out(&self) -> ApiError {
        let links = self.node.status().peers;
        let reasons: String = links
            .iter()
            .filter_map(failed_link)
            .map(|peer| format!("; node {}: {}", peer.id, peer.reason))
            .collect();
        let error = ApiError::new(
            ProblemCode::TimedOut,
            format!("not all initial members have confirmed that they are empty{reasons}"),
            "start all nodes of `cluster.members`, and repeat the request",
        );
        // The last confirmation may be in flight.
        error.with_applied(WasApplied::Unknown)
    }

    /// Collects the status of every member, waiting at most `timeout` for those that do not
    /// respond.
    pub(crate) async fn get_cluster(
        &self,
        context: &RequestContext,
        timeout: Option<Duration>,
    ) -> Result<ClusterStatus> {
        self.authorize_diagnosis(context)?;
        // The membership that a removed node knows is out of date.
        if self.node.inspect(|status| status.removed) {
            return Err(ClusterError::Removed.into());
        }
        let timeout = status_timeout(timeout);
        // This comes first, because the replay may end after the reads below have seen an old state.
        let replay = self.replay_progress();
        let (reports, queues, blocked, suspended, outdated, time_zones, usage) = tokio::join!(
            self.node.cluster_status(timeout),
            with_timeout(Some(timeout), self.local_task_queues(context)),
            with_timeout(Some(timeout), self.local_work_problems(context, now_ms())),
            with_timeout(Some(timeout), self.local_suspensions(context)),
            with_timeout(Some(timeout), self.outdated_versions(context)),
            self.local_time_zones(timeout),
            self.local_usage(timeout)
        );
        let statuses = || reports.iter().filter_map(|report| report.status.as_ref().ok());
        let commit = statuses().map(|status| status.commit_index).max().unwrap_or_default();
        let newest = statuses()
            .max_by_key(|status| (status.leader.is_some(), status.term, status.last_index));
        let leader = newest.and_then(|status| status.leader);
        let leader_status = statuses().find(|status| Some(status.node) == leader);
        let leader_links = leader_status.map_or(&[][..], |status| &status.peers);

        let mut queues = queues.and_then(Result::ok).unwrap_or_default();
        self.count_workers(&mut queues, &reports);
        let log_time_ms =
            now_ms().saturating_add_signed(leader_status.map_or(0, |it| it.log_time_offset_ms));

        let own = self.node.status();
        let suspended = suspended.and_then(Result::ok).unwrap_or_default();
        let machine_time_ms = suspended.test_time_ms.unwrap_or(log_time_ms);
        let mut cluster = ClusterStatus {
            cluster: self.cluster_id().ok(),
            cluster_name: self.cluster_name.clone(),
            node: Some(api_id(own.node)),
            leader: leader.map(api_id),
            voters: newest.map(|status| status.voters).filter(|voters| *voters > 0),
            members: Vec::new(),
            failed: Vec::new(),
            task_problems: queues.iter().filter_map(|it| it.problems(machine_time_ms)).collect(),
            work_problems: blocked.and_then(Result::ok).unwrap_or_default(),
            outdated_versions: outdated.and_then(Result::ok).unwrap_or_default(),
            suspended_machines: suspended.machines,
            paused: suspended.is_cluster_paused,
            replay,
            storage: usage.map(|(_, storage)| storage),
            backup: self.backup_status(statuses().collect()),
            time_zones,
            // Only a node without TLS serves requests that have no caller.
            tokens_ignored: context.caller.is_none() && self.auth.has_principals(),
            sign_in_failure: self.auth.oidc.as_ref().and_then(|provider| provider.remote.failure()),
            log_time_offset_ms: leader_status
                .map(|status| status.log_time_offset_ms)
                .filter(|offset_ms| *offset_ms != 0),
        };
        for report in &reports {
            let id = report.node;
            let peer = Some(report.address.clone()).filter(|address| !address.is_empty());
            match &report.status {
                Ok(status) => {
                    let clock_skew_ms = leader_links
                        .iter()
                        .find(|link| link.node == id)
                        .and_then(|link| link.clock_skew_ms);
                    cluster.members.push(Member {
                        peer,
                        clock_skew_ms,
                        ..self.member(status, commit.0)
                    });
                }
                Err(error) => cluster.failed.push(MemberFailure {
                    id: api_id(id),
                    peer,
                    reason: error.to_string(),
                    api: self.configured_api(id),
                    rejected: own
                        .peers
                        .iter()
                        .filter(|link| link.node == id)
                        .filter_map(|link| link.last_error.as_ref())
                        .any(quorate::error::ConnectionError::is_rejection),
                }),
            }
        }
        cluster.members.sort_by_key(|member| member.id);
        cluster.failed.sort_by_key(|member| member.id);
        Ok(cluster)
    }

    /// Hands the leadership to the given voter, or to one that the leader chooses.
    pub(crate) async fn transfer_leadership(
        &self,
        context: &RequestContext,
        request: Transfer,
    ) -> Result<LeadershipTransferred> {
        self.authorize(context, Role::Operator)?;
        let leader = match request.to.map(node_id).transpose()? {
            Some(to) => self.ask_leader(context, self.node.transfer_leadership_to(to)).await?,
            None => self.ask_leader(context, self.node.transfer_leadership()).await?,
        };
        Ok(LeadershipTransferred { leader: api_id(leader) })
    }

    /// Lets log time follow the wall clocks after they have jumped ahead.
    pub(crate) async fn confirm_time(
        &self,
        context: &RequestContext,
        ConfirmTime { time_ms }: ConfirmTime,
    ) -> Result<TimeConfirmed> {
        self.authorize_operator(context, &time_ms.to_string())?;
        // This cannot overflow: on Unix, a `SystemTime` holds 63 bits of seconds.
        let time = SystemTime::UNIX_EPOCH + Duration::from_millis(time_ms);
        self.ask_leader(context, self.node.confirm_time(time)).await?;
        Ok(TimeConfirmed { time_ms })
    }

    pub(crate) async fn add_member(
        &self,
        context: &RequestContext,
        request: AddMember,
    ) -> Result<MemberAdded> {
        self.authorize_operator(context, &request.peer)?;
        let AddMember { id, peer, voter, replaces } = request;
        let invalid_peer = |reason: &dyn std::fmt::Display| {
            ApiError::invalid_argument(
                format!("invalid `peer`: {reason}"),
                "use the address at which the members reach the new node",
            )
        };
        if host_and_port(&peer).map_err(|error| invalid_peer(&error))?.1 == 0 {
            return Err(invalid_peer(&"no member can connect to port 0"));
        }
        let mut member = if voter { NewMember::voter(peer) } else { NewMember::learner(peer) };
        member.id = id.map(node_id).transpose()?;
        member.replaces = replaces.map(node_id).transpose()?;
        let id = self.ask_leader(context, self.node.add_member(member)).await?;
        Ok(MemberAdded { id: api_id(id), cluster: self.cluster_id()? })
    }

    /// Makes a learner a voter once it has caught up.
    pub(crate) async fn promote_member(
        &self,
        context: &RequestContext,
        id: api::NodeId,
    ) -> Result<MemberChanged> {
        self.authorize_operator(context, &id.to_string())?;
        self.ask_leader(context, self.node.promote_member(node_id(id)?)).await?;
        Ok(MemberChanged { id })
    }

    /// Makes a voter a learner.
    pub(crate) async fn demote_member(
        &self,
        context: &RequestContext,
        id: api::NodeId,
    ) -> Result<MemberChanged> {
        self.authorize_operator(context, &id.to_string())?;
        self.ask_leader(context, self.node.demote_member(node_id(id)?)).await?;
        Ok(MemberChanged { id })
    }

    pub(crate) async fn remove_member(
        &self,
        context: &RequestContext,
        id: api::NodeId,
    ) -> Result<MemberChanged> {
        self.authorize_operator(context, &id.to_string())?;
        self.ask_leader(context, self.node.remove_member(node_id(id)?)).await?;
        Ok(MemberChanged { id })
    }

    /// Waits for a leader and then runs `request`, both within the caller's timeout. If no leader
    /// appears, the error is `no_leader`, which tells the caller that nothing has changed.
    async fn ask_leader<T>(
        &self,
        context: &RequestContext,
        request: impl Future<Output = Result<T, ClusterError>>,
    ) -> Result<T> {
        let start = Instant::now();
        let interrupt = self.register_interrupt(context)?;
        if context.timeout.is_some() {
            let has_leader = self.node.wait(|status| status.leader.is_some() || status.removed);
            if interrupt.guard(with_timeout(context.timeout, has_leader)).await?.is_none() {
                return Err(ClusterError::NoLeader { leader: None }.into());
            }
        }
        interrupt.check()?;
        let remaining = context.timeout.map(|timeout| timeout.saturating_sub(start.elapsed()));
        let mut request = pin!(with_timeout(remaining, request));
        let result = match interrupt.guard(&mut request).await {
            Ok(result) => result,
            // The request itself may have removed this node, and then its response is on the way.
            // Without a leader, only the node knows whether it has sent the request, and it says so
            // when its own timeout expires.
            Err(reason)
                if matches!(reason.code(), ProblemCode::Removed | ProblemCode::NoLeader) =>
            {
                request.await
            }
            Err(reason) => return Err(reason.with_applied(WasApplied::Unknown)),
        };
        Ok(result.unwrap_or(Err(ClusterError::TimedOut))?)
    }

    /// The cluster id in hex. Fails until the cluster is bootstrapped.
    pub(in crate::service) fn cluster_id(&self) -> Result<String> {
        Ok(self.node.cluster_id().ok_or(ProposeError::NoLeader { leader: None })?.to_string())
    }

    /// Converts the status of a node. `commit` is the highest commit index in the cluster.
    pub(in crate::service) fn member(&self, status: &NodeStatus, commit: u64) -> Member {
        let micros = |duration: Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        Member {
            id: api_id(status.node),
            peer: None,
            api: status.api_address.clone().or_else(|| self.configured_api(status.node)),
            role: status.role.to_string(),
            voter: status.voter,
            priority: Some(status.priority.into()),
            avoiding_leadership: status.avoids_leadership,
            removed: status.removed,
            disk_full: status.disk_full,
            stalled: status.stalls.stalled().map(|(stage, _)| stage.to_owned()),
            catching_up: status.catching_up,
            bootstrapping: status.bootstrapping,
            upgrade: status.upgrade.clone(),
            damaged_entries: status.damaged_entries,
            snapshot_lost: status.snapshot_lost,
            store_damaged: status.store_damaged,
            storage: node_storage(&status.storage),
            term: status.term.0,
            last: status.last_index.0,
            commit: status.commit_index.0,
            applied: status.applied_index.0,
            snapshot: Some(status.snapshot_index.0).filter(|index| *index > 0),
            base: Some(status.base_index.0).filter(|index| *index > 0),
            lag: commit.saturating_sub(status.applied_index.0),
            clock_skew_ms: None,
            divergences: status.divergences,
            checksum: status.state_checksum.map(|checksum| StateChecksum {
                index: checksum.index.0,
                value: format!("{:016x}", checksum.value),
            }),
            unreachable: status.peers.iter().filter_map(failed_link).collect(),
            certificate_expires_in_s: status.certificate_expiry.map(seconds_until),
            ca_expires_in_s: status.ca_expiry.map(seconds_until),
            fsync_p50_us: status.fsync_latency.map(|latency| micros(latency.p50)),
            fsync_p99_us: status.fsync_latency.map(|latency| micros(latency.p99)),
            commit_p50_us: status.commit_latency.map(|latency| micros(latency.p50)),
            commit_p99_us: status.commit_latency.map(|latency| micros(latency.p99)),
            version: status.version.clone(),
            feature_level: status.feature_level.map(u64::from),
        }
    }

    fn configured_api(&self, id: NodeId) -> Option<String> {
        self.members
            .iter()
            .find(|member| member.id == id.get())
            .and_then(|member| member.api.clone())
    }
}

/// How long to wait for members that do not respond.
pub(in crate::service) fn status_timeout(requested: Option<Duration>) -> Duration {
    requested.unwrap_or(DEFAULT_STATUS_TIMEOUT).min(MAX_STATUS_TIMEOUT)
}

/// `None` if the link is up or still on its first attempt.
fn failed_link(link: &PeerStatus) -> Option<MemberFailure> {
    let error = link.last_error.as_ref().filter(|_| !link.connected)?;
    Some(MemberFailure {
        id: api_id(link.node),
        peer: Some(link.address.clone()),
        reason: error.to_string(),
        api: None,
        rejected: error.is_rejection(),
    })
}

/// Negative if `time` has passed.
fn seconds_until(time: SystemTime) -> i64 {
    let seconds = |time: SystemTime| {
        time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs()
    };
    seconds(time).wrapping_sub(seconds(SystemTime::now())).cast_signed()
}

pub(in crate::service) fn api_id(id: NodeId) -> api::NodeId {
    api::NodeId::new(id.get())
}

pub(super) fn node_id(id: api::NodeId) -> Result<NodeId> {
    NodeId::checked(id.get()).ok_or_else(|| {
        ApiError::invalid_argument(
            format!("invalid node id {id}"),
            "node ids start at 1; `GET /v1/cluster` lists them",
        )
        .with_hint_code(HintCode::ClusterStatus)
    })
}
