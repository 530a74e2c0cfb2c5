//! Single proposals, signed proposals, transactions, and the sessions that make retries safe.

use std::mem::take;

use quorate::ProposeError;
use quorate::trace::{Step, StepKind};
use quorate_api::access::Role;
use quorate_api::batch::Mutation;
use quorate_api::cluster::{OpenSession, SessionOpened};
use quorate_api::header::{format_session, parse_session};
use quorate_api::outcome::{self, ExplainStep, ProposalResponse};
use quorate_api::problem::ProblemCode;
use quorate_api::proposal::Propose;
use quorate_api::signed::{SignedText, from_hex};
use quorate_api::stream::Append;
use quorate_api::transaction::{Transaction, TransactionOutcome};
use quorate_machine::{CheckError, Command, ProposeCommand, Reply, SignedProposal};

use crate::error::{ApiError, Result};
use crate::service::request::write::{WriteOptions, accepted_outcome};
use crate::service::tasks::task_command;
use crate::service::{RequestContext, Service, StreamPath, parse_json};

const SIGNING_HINT: &str = "sign with `quorate propose --sign KEYFILE`, or see the header `Quorate-Signature` in /openapi.json";

impl Service {
    /// Proposes an event or a target state. With `explain`, the response lists the proposal's steps
    /// through the cluster.
    pub(crate) async fn propose(
        &self,
        context: &RequestContext,
        machine: String,
        id: String,
        request: Propose,
        explain: bool,
    ) -> Result<ProposalResponse> {
        self.authorize_machine(context, Role::Proposer, &machine)?;
        if let Some(reason) = &request.force {
            self.authorize_force(context, &machine, reason)?;
        }
        let command = propose_command(context, machine, id, request)?;
        self.execute_proposal(context.write_options()?, command, explain).await
    }

    /// Verifies and proposes a signed text. Only the state machine checks its expiry, so a retry of
    /// an applied proposal receives the original response even after the proposal has expired.
    pub(crate) async fn propose_signed(
        &self,
        context: &RequestContext,
        machine: String,
        id: String,
        text: &[u8],
        signature: &str,
        explain: bool,
    ) -> Result<ProposalResponse> {
        self.authorize_machine(context, Role::Proposer, &machine)?;
        if context.write.request_id.is_some() || context.write.actor.is_some() {
            return Err(ApiError::invalid_argument(
                "the headers Idempotency-Key, Quorate-Request and Quorate-Actor are not signed",
                "omit them: the signed text contains the key and the signer",
            ));
        }
        let fields: SignedText = parse_json("signed text", text)?;
        let signature = from_hex(signature).ok_or_else(|| {
            let hint = "send the 64 bytes of an Ed25519 signature as 128 lower-case hex digits";
            ApiError::invalid_argument("invalid Quorate-Signature", hint)
        })?;
        let signed = SignedProposal { text: String::from_utf8_lossy(text).into_owned(), signature };
        let statement = signed.parse().map_err(|error| match error {
            CheckError::Malformed { .. } => {
                ApiError::invalid_argument(error.to_string(), SIGNING_HINT)
            }
            CheckError::TooLarge { .. } => {
                ApiError::new(ProblemCode::TooLarge, error.to_string(), "send less data")
            }
        })?;

        let forbidden = |detail| ApiError::forbidden(detail, SIGNING_HINT);
        if (&fields.machine, &fields.id) != (&machine, &id) {
            return Err(forbidden(format!(
                "the proposal was signed for {}/{}",
                fields.machine, fields.id
            )));
        }
        if let Some(caller) = context.caller.as_ref().filter(|caller| *caller.name != fields.by) {
            return Err(forbidden(format!(
                "the proposal was signed by {} but sent by {}",
                fields.by, caller.name
            )));
        }
        signed
            .verify(&statement, &self.auth.principals().await?, crate::clock::now_ms())
            .map_err(|error| forbidden(error.to_string()))?;

        let mut options = context.write_options()?;
        options.request_id = Some(statement.request_id());
        self.execute_proposal(options, Command::Signed(signed), explain).await
    }

    async fn execute_proposal(
        &self,
        mut options: WriteOptions,
        command: Command,
        explain: bool,
    ) -> Result<ProposalResponse> {
        options.explain = explain;
        let mut result = self.execute(options, command).await?;
        let steps =
            result.as_mut().ok().and_then(|proposed| proposed.steps.take()).filter(|_| explain);
        let explain = steps.map(|steps| steps.iter().map(explain_step).collect());
        Ok(ProposalResponse { outcome: self.record_outcome(result)?, explain })
    }

    /// Applies all steps of a transaction, or none.
    pub(crate) async fn transact(
        &self,
        context: &RequestContext,
        request: Transaction,
    ) -> Result<TransactionOutcome> {
        self.authorize(context, Role::Proposer)?;
        let steps = request.steps.into_iter().map(|step| self.step_command(context, step));
        let command = Command::Transact(steps.collect::<Result<_>>()?);
        let transacted = match self
            .execute(context.write_options()?, command)
            .await?
            .map(|proposed| proposed.reply)
        {
            Ok(Reply::Transacted(transacted)) => transacted,
            Ok(_) => return Err(ApiError::unexpected_reply()),
            Err(rejection) => return Ok(TransactionOutcome::Rejected { step: None, rejection }),
        };
        let mut steps = Vec::with_capacity(transacted.replies.len());
        for reply in transacted.replies {
            if let Reply::Rejected(rejected) = reply {
                let rejection = self.describe(rejected).await;
                return Ok(TransactionOutcome::Rejected { step: transacted.failed, rejection });
            }
            steps.push(accepted_outcome(reply)?);
        }
        Ok(TransactionOutcome::Committed { steps })
    }

    /// Authorizes one step of a transaction, and converts it to a command.
    fn step_command(&self, context: &RequestContext, mut step: Mutation) -> Result<Command> {
        let Some(complete) = step.complete.take() else {
            return self.mutation_command(context, step);
        };
        let machine = take(&mut step.machine);
        self.authorize_machine(context, Role::Worker, &machine)?;
        if step != Mutation::default() {
            return Err(ApiError::invalid_argument(
                "a step with `complete` can have no other field but `machine`",
                "the lease names the instance; put a proposal in a step of its own",
            ));
        }
        Ok(task_command(&machine, complete.into()))
    }

    /// Converts a line or a step from which `stream` was taken.
    fn append_line_command(
        &self,
        context: &RequestContext,
        stream: String,
        mut line: Mutation,
    ) -> Result<Command> {
        let path = StreamPath { machine: take(&mut line.machine), id: take(&mut line.id), stream };
        let request = Append {
            items: line.items.take().unwrap_or_default(),
            lease: line.lease.take(),
            records: take(&mut line.records),
        };
        if line != Mutation::default() {
            return Err(ApiError::invalid_argument(
                "an append consists only of `machine`, `id`, `stream`, `items` and `lease`",
                "to append together with a proposal, make them two steps of a transaction",
            ));
        }
        self.append_command(context, path, request)
    }

    /// Authorizes a line of a batch or a step of a transaction, and converts it to a command.
    pub(in crate::service) fn mutation_command(
        &self,
        context: &RequestContext,
        mut mutation: Mutation,
    ) -> Result<Command> {
        if let Some(stream) = mutation.stream.take() {
            return self.append_line_command(context, stream, mutation);
        }
        let import = super::take_import(&mut mutation)?;
        let Mutation {
            machine,
            id,
            event,
            to,
            context: fields,
            data,
            expect,
            create,
            state: _,
            created_ms: _,
            entered_ms: _,
            allow_overdue: _,
            skip_undo: _,
            streams: _,
            stream: _,
            items,
            lease,
            records,
            complete,
            key,
            request,
            generate_id,
            age_ms,
            actor,
            trace,
        } = mutation;
        self.authorize_machine(context, Role::Proposer, &machine)?;
        if complete.is_some() {
            let hint = "use a transaction, or `POST /v1/machines/{machine}/tasks/report`";
            return Err(ApiError::invalid_argument("a batch cannot complete a task", hint));
        }
        if items.is_some() || lease.is_some() || !records.is_empty() {
            let detail = "`items`, `lease` and `records` are only for an append";
            return Err(ApiError::invalid_argument(detail, "set `stream` to the stream's name"));
        }
        if generate_id {
            let detail = "`generate_id` is only for a creation in a batch that has no `id`";
            return Err(ApiError::invalid_argument(detail, "set `id` instead"));
        }
        if id.is_empty() {
            let hint = "set `id` to the instance to create or to propose to";
            return Err(ApiError::invalid_argument("`id` is missing or empty", hint));
        }
        if key.is_some()
            || request.is_some()
            || age_ms.is_some()
            || actor.is_some()
            || trace.is_some()
        {
            let detail = "a step cannot have `key`, `request`, `age_ms`, `actor` or `trace`";
            return Err(ApiError::invalid_argument(
                detail,
                "set the headers of the whole transaction",
            ));
        }
        if event.is_none() && to.is_none() {
            if data.is_some() || expect.is_some() || create {
                let detail = "without `event` or `to` this creates an instance, which takes no `data`, `expect` or `create`";
                return Err(ApiError::invalid_argument(
                    detail,
                    "use `context` to set the fields of a new instance",
                ));
            }
            let fields = super::encode_context(fields);
            return self.authorize_import(context, Command::creation(machine, id, fields, import));
        }
        if import.is_some() {
            let hint = "use `to` for a target state, or `expect.state` for a precondition";
            return Err(ApiError::invalid_argument("only a creation can have `state`", hint));
        }
        let request =
            Propose { event, to, data, expect, create, context: fields, ..Propose::default() };
        propose_command(context, machine, id, request)
    }

    /// An import can set any state and time, so it needs an operator.
    pub(in crate::service) fn authorize_import(
        &self,
        context: &RequestContext,
        command: Command,
    ) -> Result<Command> {
        if let Command::Import(import) = &command {
            self.authorize_machine(context, Role::Operator, import.machine())?;
        }
        Ok(command)
    }

    /// Opens a session. Opening it again has no effect.
    pub(crate) async fn open_session(
        &self,
        context: &RequestContext,
        request: OpenSession,
    ) -> Result<SessionOpened> {
        self.authorize(context, Role::Worker)?;
        let session = parse_session(&request.id).map_err(|error| {
            ApiError::invalid_argument(
                format!("invalid `id`: {error}"),
                "use 128 random bits as 32 hex digits",
            )
        })?;
        let open = match &context.caller {
            Some(caller) => {
                self.node.open_session_for(caller.scope_session(session), caller.principal_id())
            }
            None => self.node.open_session_for(session, Default::default()),
        };
        crate::service::request::read::with_timeout(context.timeout, open)
            .await
            .unwrap_or(Err(ProposeError::TimedOut))?;
        Ok(SessionOpened { id: format_session(session) })
    }
}

fn propose_command(
    context: &RequestContext,
    machine: String,
    id: String,
    request: Propose,
) -> Result<Command> {
    if request.context.is_some() && !request.create {
        return Err(ApiError::invalid_argument(
            "a proposal cannot have `context` without `create`",
            "use `data` for its payload, or set `create` to create the instance if it is missing",
        ));
    }
    if request.skip_undo && request.force.is_none() {
        let hint = r#"send {"to": "Done", "force": "a reason", "skip_undo": true}"#;
        return Err(ApiError::invalid_argument("`skip_undo` requires `force`", hint));
    }
    let roles = context.roles_for(&machine);
    let command = ProposeCommand::from_request(machine, id, request).ok_or_else(|| {
        ApiError::invalid_argument(
            "a proposal needs exactly one of `event` and `to`; `force` requires `to` and excludes `data`",
            r#"send {"event": "start"} or {"to": "Running"}"#,
        )
    })?;
    Ok(Command::Propose(ProposeCommand { roles, ..command }))
}

fn explain_step(step: &Step) -> ExplainStep {
    let kind = match &step.kind {
        StepKind::Accepted => outcome::StepKind::Accepted,
        StepKind::Forwarded { leader } => outcome::StepKind::Forwarded { leader: leader.get() },
        StepKind::Appended { entry } => {
            outcome::StepKind::Appended { index: entry.index.0, term: entry.term.0 }
        }
        StepKind::Acknowledged { by } => outcome::StepKind::Acknowledged { by: by.get() },
        StepKind::Committed => outcome::StepKind::Committed,
        StepKind::Applied => outcome::StepKind::Applied,
    };
    ExplainStep { node: step.node.get(), at_us: step.at_us, step: kind }
}
