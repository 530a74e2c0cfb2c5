//! Proposing commands to the node.

use std::time::{Duration, Instant};

use quorate::group::{GroupCommand, PendingGroup};
use quorate::{Node, PrincipalId, Proposal, ProposeError, Proposed, RequestId};
use quorate_api::outcome::{Outcome, Rejection, RejectionCode};
use quorate_api::problem::ProblemCode;
use quorate_machine::{CheckError, Command, Registry, Rejected, Reply};
use tokio::runtime::Handle;

use super::admission::{Load, Slot};
use super::read::with_timeout;
use crate::error::{ApiError, Result};
use crate::net::quota::{ClientId, Permit};
use crate::service::{RequestContext, Service};
use crate::telemetry::{ProposalContext, exports_traces};

/// The number of pending proposals that a node accepts (`docs/reference/limits.md`).
const MAX_PENDING_PROPOSALS: usize = 65_536;
/// How long to wait beyond a proposal's timeout, so that the node can report the timeout itself.
const TIMEOUT_SLACK: Duration = Duration::from_millis(500);
/// How long to wait for the suggestions in a rejection.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(1);

/// A longer wait could make a new key so old that the cluster mistakes it for an evicted one.
const MAX_KEY_DELAY: Duration = Duration::from_secs(2);
/// How long a proposal may wait for its client's earlier ones. It is half of the node's timeout.
const MAX_ADMISSION_DELAY: Duration = Duration::from_secs(5);

/// How to propose one command.
#[derive(Clone)]
pub(in crate::service) struct WriteOptions {
    /// Already scoped to the caller.
    pub(in crate::service) request_id: Option<RequestId>,
    pub(in crate::service) age: Duration,
    pub(in crate::service) actor: Option<String>,
    /// The estimated size of the command.
    pub(in crate::service) bytes: usize,
    pub(in crate::service) explain: bool,
    pub(in crate::service) trace: Option<ProposalContext>,
    principal: PrincipalId,
    client: ClientId,
    timeout: Option<Duration>,
}

/// A proposal in flight. It counts against its client's shares until it has left the log's queue.
pub(in crate::service) struct Submitted<P> {
    pending: P,
    node: Node<Registry>,
    shares: Option<(Slot, Permit)>,
}

impl<T, P: Future<Output = Result<T, ProposeError>> + Unpin> Submitted<P> {
    pub(in crate::service) async fn result(mut self) -> Result<T, ProposeError> {
        let result = (&mut self.pending).await;
        if !matches!(result, Err(ProposeError::TimedOut))
            && let Some((slot, _)) = self.shares.take()
            && result.is_ok()
        {
            slot.complete();
        }
        result
    }
}

impl<P> Drop for Submitted<P> {
    /// Keeps the shares of an abandoned proposal until the node has caught up with its log. Otherwise
    /// a client could fill the log by disconnecting, or with short timeouts.
    fn drop(&mut self) {
        if let (Some(shares), Ok(runtime)) = (self.shares.take(), Handle::try_current()) {
            let node = self.node.clone();
            runtime.spawn(async move {
                let _ = node.read(|_| ()).await;
                drop(shares);
            });
        }
    }
}

impl WriteOptions {
    /// Accounts for time that the proposal has waited in the server.
    fn note_delay(&mut self, delay: Duration) {
        self.age = self.age.saturating_add(delay);
        self.timeout = self.timeout.map(|timeout| timeout.saturating_sub(delay));
    }

    fn proposal<C>(self, command: C) -> Proposal<C> {
        let mut proposal = Proposal::new(command);
        proposal.request_id = self.request_id;
        proposal.age = self.age;
        proposal.principal = self.principal;
        proposal.actor = self.actor;
        proposal.timeout = self.timeout;
        // The spans of a traced proposal are built from its steps.
        proposal.explain = self.explain || (self.trace.is_some() && exports_traces());
        if let Some(trace) = self.trace {
            proposal.trace = Some(trace.traceparent);
            proposal.baggage = trace.baggage;
        }
        proposal
    }
}

impl RequestContext {
    pub(in crate::service) fn write_options(&self) -> Result<WriteOptions> {
        let caller = self.caller.as_deref();
        let write = &self.write;
        Ok(WriteOptions {
            request_id: write.request_id.clone().map(|id| self.scope_request_id(id)),
            age: write.age.unwrap_or_default(),
            actor: self.recorded_actor(write.actor.as_deref())?,
            bytes: self.body_bytes,
            explain: false,
            principal: caller.map(|caller| caller.principal_id()).unwrap_or_default(),
            client: self.client.clone(),
            timeout: self.timeout,
            trace: self.trace.clone(),
        })
    }

    /// The name that the history shows for a write that the caller makes on behalf of `user`.
    pub(in crate::service) fn recorded_actor(&self, user: Option<&str>) -> Result<Option<String>> {
        match &self.caller {
            Some(caller) => Ok(Some(caller.actor(user)?)),
            None => Ok(user.map(str::to_owned)),
        }
    }

    pub(in crate::service) fn scope_request_id(&self, id: RequestId) -> RequestId {
        match &self.caller {
            Some(caller) => caller.scope_request_id(id),
            None => id,
        }
    }
}

impl Service {
    /// Validates and proposes a command that the state machine may reject. The outer error is a
    /// failed request; the inner one is a rejection.
    pub(in crate::service) async fn execute(
        &self,
        options: WriteOptions,
        command: Command,
    ) -> Result<Result<Proposed<Reply>, Rejection>> {
        if let Some(rejection) = validate(&command)? {
            return Ok(Err(rejection));
        }
        self.interpret(self.propose_and_wait(options, command).await).await
    }

    /// Validates and proposes a command whose response cannot carry a rejection.
    pub(in crate::service) async fn execute_admin(
        &self,
        context: &RequestContext,
        command: Command,
    ) -> Result<Reply> {
        Ok(self.propose_admin(context, command).await?.reply)
    }

    /// Like [`Service::execute_admin`], but also returns the index of the proposal.
    pub(in crate::service) async fn propose_admin(
        &self,
        context: &RequestContext,
        command: Command,
    ) -> Result<Proposed<Reply>> {
        if let Some(rejection) = validate(&command)? {
            return Err(ApiError::new(ProblemCode::TooLarge, rejection.detail, "send less data"));
        }
        Ok(self.propose_and_wait(context.write_options()?, command).await?)
    }

    async fn propose_and_wait(
        &self,
        mut options: WriteOptions,
        command: Command,
    ) -> Result<Proposed<Reply>, ProposeError> {
        if matches!(options.request_id, Some(RequestId::Key(_))) {
            let arrived = Instant::now();
            Box::pin(self.pace_keys(&options)).await?;
            options.note_delay(arrived.elapsed());
        }
        // Let other requests be parsed first, so that their proposals share one disk write.
        tokio::task::yield_now().await;
        let shares = self.admit(&mut options, 1).await?;
        // The node normally times out first, and knows whether the proposal may still be applied.
        let timeout = options.timeout.map(|timeout| timeout + TIMEOUT_SLACK);
        let submitted = self.submitted(self.node.submit(options.proposal(command))?, shares);
        with_timeout(timeout, submitted.result()).await.unwrap_or(Err(ProposeError::TimedOut))
    }

    /// Throttles a caller that uses idempotency keys faster than the cluster can keep them.
    pub(in crate::service) async fn pace_keys(
        &self,
        options: &WriteOptions,
    ) -> Result<(), ProposeError> {
        let Some(delay) = self.node.key_delay(options.principal) else { return Ok(()) };
        if delay > MAX_KEY_DELAY || options.timeout.is_some_and(|timeout| delay > timeout / 2) {
            return Err(ProposeError::Overloaded);
        }
        tokio::time::sleep(delay).await;
        Ok(())
    }

    /// Waits for the client's turn, and hands validated commands to the node, which applies them in
    /// order. Cancel-safe.
    pub(in crate::service) async fn submit_group(
        &self,
        mut options: WriteOptions,
        commands: Vec<GroupCommand<Registry>>,
    ) -> Result<Submitted<PendingGroup<Reply>>, ProposeError> {
        let len = u32::try_from(commands.len()).expect("a group is short");
        let shares = self.admit(&mut options, len).await?;
        Ok(self.submitted(self.node.submit_group(options.proposal(commands))?, shares))
    }

    fn submitted<P>(&self, pending: P, shares: (Slot, Permit)) -> Submitted<P> {
        Submitted { pending, node: self.node.clone(), shares: Some(shares) }
    }

    /// Charges a proposal to the shares of its client, and waits until it may enter the log.
    async fn admit(
        &self,
        options: &mut WriteOptions,
        commands: u32,
    ) -> Result<(Slot, Permit), ProposeError> {
        let WriteOptions { client, principal, bytes, .. } = &*options;
        // The minimum charge makes this one quota also cover the node's limit on the count.
        let quota = &self.shares.pending_proposals;
        let charge = (*bytes).clamp(quota.capacity() / MAX_PENDING_PROPOSALS, quota.capacity());
        let permit = quota.acquire(client.clone(), charge).ok_or(ProposeError::Overloaded)?;

        let arrived = Instant::now();
        let max_wait =
            options.timeout.map_or(MAX_ADMISSION_DELAY, |it| MAX_ADMISSION_DELAY.min(it / 2));
        let admit =
            self.admission.admit(client.clone(), *principal, Load { commands, bytes: *bytes });
        let slot = tokio::time::timeout(max_wait, admit).await.map_err(|_| {
            match self.node.inspect(|status| status.leader) {
                Some(_) => ProposeError::Overloaded,
                None => ProposeError::NoLeader { leader: None },
            }
        })?;
        options.note_delay(arrived.elapsed());
        Ok((slot, permit))
    }

    /// Separates rejections from other replies and from errors.
    pub(in crate::service) async fn interpret(
        &self,
        result: Result<Proposed<Reply>, ProposeError>,
    ) -> Result<Result<Proposed<Reply>, Rejection>> {
        let rejection =
            |code, error: ProposeError| Ok(Err(Rejection::new(code, error.to_string())));
        match result {
            // As an error, it makes clients retry, and keep the order of their lines.
            Ok(Proposed { reply, .. }) if is_busy(&reply) => {
                self.telemetry.count_outcome(RejectionCode::InstanceBusy.as_str());
                Err(ApiError::new(
                    ProblemCode::InstanceBusy,
                    "the instance must first process its overdue timers and deferred events",
                    "retry later, with the same key",
                ))
            }
            Ok(Proposed { reply: Reply::Rejected(rejected), .. }) => {
                Ok(Err(self.describe(rejected).await))
            }
            Ok(proposed) => Ok(Ok(proposed)),
            Err(error @ ProposeError::IdempotencyConflict) => {
                rejection(RejectionCode::IdempotencyConflict, error)
            }
            Err(error @ ProposeError::TooLarge { .. }) => rejection(RejectionCode::TooLarge, error),
            Err(error) => {
                let error = ApiError::from(error);
                self.telemetry.count_outcome(match error.code().status_codes().status {
                    429 => "overloaded",
                    503 => "unavailable",
                    504 => "unknown",
                    _ => "error",
                });
                Err(error)
            }
        }
    }

    /// Converts a rejection for the client. Only misspelled names need a read, for the suggestion.
    pub(in crate::service) async fn describe(&self, rejected: Rejected) -> Rejection {
        if !rejected.needs_lookup() {
            return rejected.into();
        }
        let fallback = rejected.clone();
        let lookup = self.node.peek(move |registry| registry.describe(rejected));
        match Box::pin(tokio::time::timeout(DESCRIBE_TIMEOUT, lookup)).await {
            Ok(Ok(described)) => described.value,
            _ => fallback.into(),
        }
    }

    /// Converts the result of a creation or a proposal, and counts it in the metrics.
    pub(in crate::service) fn record_outcome(
        &self,
        result: Result<Proposed<Reply>, Rejection>,
    ) -> Result<Outcome> {
        let outcome = match result {
            Ok(proposed) => accepted_outcome(proposed.reply)?,
            Err(rejection) => Outcome::Rejected(rejection),
        };
        self.telemetry.count_outcome(outcome.label());
        Ok(outcome)
    }
}

/// Whether a command was rejected because its instance has not caught up yet.
pub(in crate::service) fn is_busy(reply: &Reply) -> bool {
    reply.rejection().is_some_and(|it| it.reason.code() == RejectionCode::InstanceBusy)
}

/// Converts the reply to a creation or a proposal that was not rejected.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other replies belong to other commands")]
pub(in crate::service) fn accepted_outcome(reply: Reply) -> Result<Outcome> {
    match reply {
        Reply::Created(created) => Ok(Outcome::Created(created.into())),
        Reply::Committed(committed) => Ok(Outcome::Committed(committed.into())),
        Reply::Ignored(ignored) => Ok(Outcome::Ignored(ignored.into())),
        Reply::Appended(appended) => Ok(Outcome::Appended(appended)),
        Reply::Deferred(deferred) => Ok(Outcome::Deferred(deferred.into())),
        _ => Err(ApiError::unexpected_reply()),
    }
}

/// Keeps invalid commands out of the log. An oversized command is rejected; a malformed one fails.
pub(in crate::service) fn validate(command: &Command) -> Result<Option<Rejection>> {
    match command.check() {
        Ok(()) => Ok(None),
        Err(error @ CheckError::TooLarge { .. }) => {
            Ok(Some(Rejection::new(RejectionCode::TooLarge, error.to_string())))
        }
        Err(CheckError::Malformed { detail })
            if matches!(command, Command::Task(_) | Command::Append(_) | Command::Repair(_)) =>
        {
            Err(ApiError::invalid_argument(
                detail,
                "correct this field; /openapi.json describes the request",
            ))
        }
        Err(CheckError::Malformed { detail }) => Err(ApiError::invalid_argument(
            detail,
            "names may contain ASCII letters, digits, `_` and `-`, and those of events and states also dots and spaces; ids may be any text without control characters",
        )),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::join_all;

    use super::*;
    use crate::tests::support::{Cluster, until};

    #[tokio::test]
    async fn failed_proposals_are_counted_by_outcome() {
        let cluster = Cluster::one().await;
        for (error, outcome) in [
            (ProposeError::Overloaded, "overloaded"),
            (ProposeError::NoLeader { leader: None }, "unavailable"),
            (ProposeError::TimedOut, "unknown"),
        ] {
            assert!(cluster.service().interpret(Err(error)).await.is_err());
            let page = cluster.service().telemetry.page(|_| true).unwrap();
            let line = format!("quorate_outcomes_total{{outcome=\"{outcome}\"}} 1\n");
            assert!(page.contains(&line), "{page}");
        }
    }

    #[tokio::test]
    async fn one_principal_gets_half_of_the_pending_proposals() {
        let cluster = Cluster::one().await;
        let propose = |name: &str| {
            let mut options = cluster.context_of(name).write_options().unwrap();
            options.bytes = 1 << 20;
            cluster.service().propose_and_wait(options, Command::Compact)
        };
        let results =
            join_all([["ann"; 33].as_slice(), &["bob"]].concat().into_iter().map(propose)).await;
        let errors = Vec::from_iter(results.into_iter().map(Result::err));
        assert_eq!(errors.iter().flatten().collect::<Vec<_>>(), [&ProposeError::Overloaded]);
        assert_eq!(errors.last(), Some(&None));
    }

    /// Otherwise a client could fill the log by disconnecting.
    ///
    /// Threat: a client uses more than its share of apply time.
    #[tokio::test]
    async fn an_abandoned_proposal_fills_its_clients_window_until_it_is_applied() {
        let cluster = Cluster::one().await;
        let options = |name: &str| {
            let options = cluster.context_of(name).write_options().unwrap();
            WriteOptions { bytes: 1 << 20, timeout: Some(Duration::from_millis(20)), ..options }
        };
        let (unblock, blocked) = std::sync::mpsc::channel::<()>();
        let mut blocker = Box::pin(cluster.node().read_stale(move |_| blocked.recv()));
        assert!((&mut blocker).now_or_never().is_none());
        let group = || vec![GroupCommand::new(&Command::Compact, None).unwrap()];
        drop(cluster.service().submit_group(options("ann"), group()).await.unwrap());

        let refused = cluster.service().submit_group(options("ann"), group()).await;
        assert_eq!(refused.err(), Some(ProposeError::Overloaded));
        assert!(cluster.service().submit_group(options("bob"), group()).await.is_ok());
        drop(unblock);
        until(async || cluster.service().submit_group(options("ann"), group()).await.is_ok()).await;
    }
}
