//! Reads and writes of single instances, transactions and sessions.

use quorate_api::cluster::{OpenSession, SessionOpened};
use quorate_api::header::{QUORATE_SIGNATURE, format_session};
use quorate_api::history::{HistoryList, HistoryPage};
use quorate_api::instance::{Count, CreateInstance, Instance, ListPage};
use quorate_api::outcome::{Outcome, ProposalResponse};
use quorate_api::proposal::Propose;
use quorate_api::take::Deletion;
use quorate_api::token::Etag;
use quorate_api::transaction::{Transaction, TransactionOutcome};

use crate::auth::signing::SignedProposal;
use crate::client::Client;
use crate::error::ClientError;
use crate::http::Operation;
use crate::machine::Machine;
use crate::operations::Raw;
use crate::operations::options::{HistoryQuery, ListQuery, WriteOptions};

/// Counts and sessions.
impl Client {
    /// Counts the instances of a machine by state.
    pub async fn count(&self, machine: impl Machine) -> Result<Count, ClientError> {
        self.call(&Operation::get(&["v1", "machines", machine.name(), "count"])).await
    }

    /// Counts the instances that match an expression, e.g. `ctx.customer == "c7"`, by state.
    ///
    /// The count is exact at its `position`. Unless the expression has an equality on an indexed
    /// field, the server reads every instance, and the call may fail with `timed_out`.
    pub async fn count_where(
        &self,
        machine: impl Machine,
        condition: &str,
    ) -> Result<Count, ClientError> {
        let operation = Operation::get(&["v1", "machines", machine.name(), "count"]);
        self.call(&operation.query("where", Some(condition))).await
    }

    /// Opens a session for [`RequestId::Session`](crate::RequestId::Session). Opening it again has
    /// no effect.
    pub async fn open_session(&self, session: u128) -> Result<SessionOpened, ClientError> {
        let body = OpenSession { id: format_session(session) };
        self.call(&Operation::post(&["v1", "sessions"]).json(&body)?.idempotent()).await
    }
}

/// Instances.
impl Raw<'_> {
    /// Creates an instance. The outcome is `Created` or `Rejected`.
    pub async fn create(
        self,
        machine: &str,
        create: &CreateInstance,
        options: &WriteOptions,
    ) -> Result<Outcome, ClientError> {
        let operation = Operation::post(&["v1", "machines", machine, "instances"]).json(create)?;
        self.0.call(&operation.options(&self.0.with_key(options))?).await
    }

    /// Proposes an event or a target state. The outcome is `Committed`, `Ignored` or `Rejected`.
    pub async fn propose(
        self,
        machine: &str,
        id: &str,
        propose: &Propose,
        options: &WriteOptions,
    ) -> Result<ProposalResponse, ClientError> {
        self.0.call(&proposal(machine, id, &self.0.with_key(options))?.json(propose)?).await
    }

    /// Sends a signed proposal. Ignores `options.request_id` and `options.actor`, because the
    /// signed text already has an idempotency key and the signer's name.
    pub async fn propose_signed(
        self,
        signed: &SignedProposal,
        options: &WriteOptions,
    ) -> Result<ProposalResponse, ClientError> {
        let options = WriteOptions { request_id: None, actor: None, ..options.clone() };
        let operation = proposal(&signed.machine, &signed.id, &options)?
            .header(QUORATE_SIGNATURE, Some(&signed.signature))?
            .body("application/json", signed.text.clone())
            .idempotent();
        self.0.call(&Operation { age: Some(options.age), ..operation }).await
    }

    /// Applies several creations and proposals atomically.
    pub async fn transact(
        self,
        transaction: &Transaction,
        options: &WriteOptions,
    ) -> Result<TransactionOutcome, ClientError> {
        let operation = Operation::post(&["v1", "transactions"]).json(transaction)?;
        self.0.call(&operation.options(&self.0.with_key(options))?).await
    }

    /// Deletes an instance and its history. The deletion is rejected unless the instance is in a
    /// final state.
    pub async fn delete(
        self,
        machine: &str,
        id: &str,
        options: &WriteOptions,
    ) -> Result<Deletion, ClientError> {
        self.delete_with(machine, id, None, None, options).await
    }

    /// Deletes an instance in any state. Requires the operator role; the node logs `reason`.
    pub async fn force_delete(
        self,
        machine: &str,
        id: &str,
        reason: &str,
        options: &WriteOptions,
    ) -> Result<Deletion, ClientError> {
        self.delete_with(machine, id, Some(reason), None, options).await
    }

    pub(crate) async fn delete_with(
        self,
        machine: &str,
        id: &str,
        force_reason: Option<&str>,
        etag: Option<Etag>,
        options: &WriteOptions,
    ) -> Result<Deletion, ClientError> {
        let operation = deletion(machine, id, &self.0.with_key(options))?
            .query("force", force_reason.map(|_| true))
            .query("reason", force_reason)
            .query("etag", etag);
        self.0.call(&operation).await
    }

    /// Reads an instance.
    pub async fn instance(self, machine: &str, id: &str) -> Result<Instance, ClientError> {
        self.0.call(&Operation::get(&["v1", "machines", machine, "instances", id])).await
    }

    /// Lists one page of the instances that match `query`.
    pub async fn list(self, machine: &str, query: &ListQuery) -> Result<ListPage, ClientError> {
        self.0.call(&list(machine, query)).await
    }

    /// Returns one page of an instance's history, oldest first.
    pub async fn history(
        self,
        machine: &str,
        id: &str,
        query: &HistoryQuery,
    ) -> Result<HistoryPage, ClientError> {
        let operation = Operation::get(&["v1", "machines", machine, "instances", id, "history"]);
        self.0.call(&operation.query("from", query.from).query("limit", query.limit)).await
    }

    /// Returns the histories of some of the instances that match `query`, sorted by id. Its `limit`
    /// counts records. If a history has `next`, read its rest with [`Raw::history`].
    ///
    /// # Errors
    /// Besides the usual errors, if `query` has `older_than`.
    pub async fn histories(
        self,
        machine: &str,
        query: &ListQuery,
    ) -> Result<HistoryList, ClientError> {
        self.0.call(&histories(machine, query)?).await
    }
}

pub(crate) fn list(machine: &str, query: &ListQuery) -> Operation {
    Operation::get(&["v1", "machines", machine, "instances"])
        .query("prefix", query.prefix.as_ref())
        .query("state", query.state.as_ref())
        .query("older_than", query.older_than.map(|age| format!("{}ms", age.as_millis())))
        .query("where", query.condition.as_ref())
        .query("context", query.context.then_some(true))
        .query("limit", query.limit)
        .query("cursor", query.cursor.as_ref())
}

pub(crate) fn histories(machine: &str, query: &ListQuery) -> Result<Operation, ClientError> {
    if query.older_than.is_some() {
        return Err(ClientError::InvalidArgument("histories cannot be selected by age".into()));
    }
    Ok(Operation::get(&["v1", "machines", machine, "histories"])
        .query("prefix", query.prefix.as_ref())
        .query("state", query.state.as_ref())
        .query("where", query.condition.as_ref())
        .query("limit", query.limit)
        .query("cursor", query.cursor.as_ref()))
}

fn proposal(machine: &str, id: &str, options: &WriteOptions) -> Result<Operation, ClientError> {
    Operation::post(&["v1", "machines", machine, "instances", id, "proposals"])
        .query("explain", options.explain.then_some(true))
        .options(options)
}

fn deletion(machine: &str, id: &str, options: &WriteOptions) -> Result<Operation, ClientError> {
    Operation::delete(&["v1", "machines", machine, "instances", id]).options(options)
}
