//! Proposing commands to the node.

use std::time::{Duration, Instant};

use quorate::group::{GroupCommand, PendingGroup};
use quorate::{Pending, PrincipalId, Proposal, ProposeError, Proposed, RequestId};
use quorate_api::outcome::{Outcome, Rejection, RejectionCode};
use quorate_api::problem::ProblemCode;
use quorate_machine::{CheckError, Command, Registry, Rejected, Reply};

use super::read::with_timeout;
use crate::error::{ApiError, Result};
use crate::net::quota::{ClientId, Permit};
use crate::service::{RequestContext, Service};
use crate::telemetry::ProposalContext;

/// The number of pending proposals that a node accepts (`docs/reference/limits.md`).
const MAX_PENDING_PROPOSALS: usize = 65_536;
/// How long to wait beyond a proposal's timeout, so that the node can report the timeout itself.
const TIMEOUT_SLACK: Duration = Duration::from_millis(500);
/// How long to wait for the suggestions in a rejection.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(1);

/// A longer wait could make a new key so old that the cluster takes it for an evicted one.
const MAX_KEY_DELAY: Duration = Duration::from_secs(2);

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

/// A proposal in flight. It counts against its client's share until it is dropped.
pub(in crate::service) struct Submitted<P> {
    pub(in crate::service) pending: P,
    _permit: Permit,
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

    /// Validates and proposes a command whose response has no place for a rejection.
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
            let waited = arrived.elapsed();
            options.age = options.age.saturating_add(waited);
            options.timeout = options.timeout.map(|timeout| timeout.saturating_sub(waited));
        }
        // Let other requests be parsed first, so that their proposals share one disk write.
        tokio::task::yield_now().await;
        // The node normally times out first, and knows whether the proposal may still be applied.
        let timeout = options.timeout.map(|timeout| timeout + TIMEOUT_SLACK);
        let mut submitted = self.submit(options, command)?;
        with_timeout(timeout, &mut submitted.pending).await.unwrap_or(Err(ProposeError::TimedOut))
    }

    /// Holds back a caller that uses idempotency keys faster than the cluster can keep them.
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

    /// Hands a validated command to the node.
    pub(in crate::service) fn submit(
        &self,
        options: WriteOptions,
        command: Command,
    ) -> Result<Submitted<Pending<Reply>>, ProposeError> {
        let (proposal, permit) = self.admit(options, command)?;
        Ok(Submitted { pending: self.node.submit(proposal)?, _permit: permit })
    }

    /// Hands validated commands to the node, which applies them in order.
    pub(in crate::service) fn submit_group(
        &self,
        options: WriteOptions,
        commands: Vec<GroupCommand<Registry>>,
    ) -> Result<Submitted<PendingGroup<Reply>>, ProposeError> {
        let (proposal, permit) = self.admit(options, commands)?;
        Ok(Submitted { pending: self.node.submit_group(proposal)?, _permit: permit })
    }

    /// Charges a proposal to the shares of its client.
    fn admit<C>(
        &self,
        options: WriteOptions,
        command: C,
    ) -> Result<(Proposal<C>, Permit), ProposeError> {
        if let ClientId::Principal(name) = &options.client
            && self.apply_time.is_over_share(name)
        {
            return Err(ProposeError::Overloaded);
        }
        // The minimum charge makes this one quota also cover the node's limit on the count.
        let capacity = self.shares.pending_proposals.capacity();
        let charge = options.bytes.clamp(capacity / MAX_PENDING_PROPOSALS, capacity);
        let permit = self
            .shares
            .pending_proposals
            .acquire(options.client, charge)
            .ok_or(ProposeError::Overloaded)?;

        let mut proposal = Proposal::new(command);
        proposal.request_id = options.request_id;
        proposal.age = options.age;
        proposal.principal = options.principal;
        proposal.actor = options.actor;
        proposal.timeout = options.timeout;
        // The spans of a traced proposal are built from its steps.
        proposal.explain = options.explain || options.trace.is_some();
        if let Some(trace) = options.trace {
            proposal.trace = Some(trace.traceparent);
            proposal.baggage = trace.baggage;
        }
        Ok((proposal, permit))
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
    use quorate::ProposeError;
    use quorate_machine::{Command, Format};

    use crate::tests::support::Cluster;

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
        let submit = |name: &str| {
            let mut options = cluster.context_of(name).write_options().unwrap();
            options.bytes = 1 << 20;
            let command =
                Command::Create { machine: "lifecycle".into(), id: name.into(), context: None };
            cluster.service().submit(options, command)
        };
        let _pending: Vec<_> = (0..32).map(|_| submit("ann").unwrap()).collect();
        assert!(matches!(submit("ann"), Err(ProposeError::Overloaded)));
        submit("bob").unwrap().pending.await.unwrap();
    }

    #[tokio::test]
    async fn a_principal_whose_expensive_commands_delay_another_is_refused() {
        let cluster = Cluster::one().await;
        let submit = |name: &str, command: &Command| {
            let options = cluster.context_of(name).write_options().unwrap();
            cluster.service().submit(options, command.clone())
        };
        let states: String = (0..1_000).map(|state| format!("[states.s{state}]\n")).collect();
        let source = format!("format = 1\nmachine = 'm'\nversion = 1\ninitial = 's0'\n{states}");
        let definition = quorate_machine::parse(&source, Format::Toml).definition.unwrap();
        let expensive = Command::force_define(&definition);
        let cheap = Command::Drop { machine: "none".into(), force: true };

        // How many commands it takes depends on the host.
        for burst in (4..12).map(|exponent| 1 << exponent) {
            let pending: Result<Vec<_>, _> =
                (0..burst).map(|_| submit("ann", &expensive)).collect();
            submit("bob", &cheap).unwrap().pending.await.unwrap();
            if let Err(error) = pending {
                return assert_eq!(error, ProposeError::Overloaded);
            }
        }
        panic!("ann was never refused");
    }
}
