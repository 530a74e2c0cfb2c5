//! Transactions, and the [`Write`]s of which they and batches consist.

use std::time::Duration;

use quorate_api::batch::Mutation;
use quorate_api::instance::CreateInstance;
use quorate_api::outcome::RejectionCode;
use quorate_api::problem::ProblemCode;
use quorate_api::proposal;
use quorate_api::task::{CompleteTask, Lease};
use quorate_api::transaction::{Transaction, TransactionOutcome};
use ring::digest::{SHA256, digest};
use serde::Serialize;

use super::append::{Append, AppendFields};
use super::single::{Create, Propose};
use crate::http::Operation;
use crate::operations::draft::{Draft, RequestId, ResponseFuture, random_key};
use crate::worker::appends::settle_appends;
use crate::{Accepted, Client, ClientError, Machine};

/// The pause before a transaction that completes a task is sent again.
const COMPLETION_PAUSE: Duration = Duration::from_millis(500);

const LINE: &str = "a line of a batch or a transaction";

/// A line of a batch, or a step of a transaction.
///
/// Convert it from the request that [`Client::create`], [`Client::propose`] or [`Client::append`]
/// returns, instead of awaiting that. Such a request cannot be forced, signed or explained, and
/// cannot have an actor, an age or a trace; the batch or the transaction then fails with
/// [`ClientError::InvalidArgument`].
#[derive(Debug)]
#[must_use = "a write does nothing until it is sent"]
pub struct Write {
    pub(crate) line: Result<Mutation, ClientError>,
    has_random_id: bool,
}

impl Write {
    /// A step of a [transaction](Client::transact) that completes a task, so that its `onDone` runs
    /// atomically with the other steps. The transaction is rejected with `lease_lost` if the lease
    /// has ended. A batch cannot have such a line.
    ///
    /// The transaction first waits for the attempt's [appends](crate::Task::append).
    pub fn complete_task(machine: impl Machine, lease: Lease, output: impl Serialize) -> Write {
        let line = match serde_json::to_value(output) {
            Ok(output) => Ok(Mutation {
                machine: machine.name().to_owned(),
                complete: Some(CompleteTask { lease, output: Some(output), append_failed: false }),
                ..Mutation::default()
            }),
            Err(error) => Err(ClientError::InvalidArgument(format!("invalid output: {error}"))),
        };
        Write { line, has_random_id: false }
    }

    fn new(mut draft: Draft, line: Mutation) -> Write {
        if !draft.headers.is_empty() || !draft.age.is_zero() {
            draft.fail(format!("{LINE} cannot have an actor, an age or a trace"));
        }
        let checked = draft.check();
        let line = Mutation { machine: draft.machine, ..line };
        let line = checked.map(|()| match draft.request_id {
            Some(RequestId::Key(key)) => Mutation { key: Some(key), ..line },
            Some(RequestId::Session(id)) => Mutation { request: Some(id.to_string()), ..line },
            None => line,
        });
        Write { line, has_random_id: false }
    }
}

impl From<Mutation> for Write {
    fn from(line: Mutation) -> Write {
        Write { line: Ok(line), has_random_id: false }
    }
}

impl<M> From<Create<M>> for Write {
    fn from(Create { draft, body, .. }: Create<M>) -> Write {
        let CreateInstance { id, context, state, created_ms, entered_ms, allow_overdue, skip_undo } =
            body;

        // From a request id, the server derives the same id as for a single creation.
        let generate_id = id.is_none() && draft.request_id.is_some();
        let has_random_id = id.is_none() && !generate_id;
        let id = if has_random_id { random_key() } else { id.unwrap_or_default() };
        let line = Mutation {
            id,
            generate_id,
            context,
            state,
            created_ms,
            entered_ms,
            allow_overdue,
            skip_undo,
            ..Mutation::default()
        };
        Write { has_random_id, ..Write::new(draft, line) }
    }
}

/// A transaction that is repeated with its request id must name the same instances.
fn derive_id(request_id: &RequestId, step: usize) -> String {
    // No key contains a line break.
    let text = match request_id {
        RequestId::Key(key) => format!("{key}\n{step}"),
        RequestId::Session(id) => format!("{}/{}\n{step}", id.session, id.sequence),
    };
    hex::encode(&digest(&SHA256, text.as_bytes()).as_ref()[..16])
}

impl<M> From<Propose<M>> for Write {
    fn from(Propose { mut draft, id, body, explain, signer, .. }: Propose<M>) -> Write {
        let proposal::Propose { event, to, data, expect, create, context, force, skip_undo } = body;
        if force.is_some() || skip_undo || signer.is_some() || explain {
            draft.fail(format!("{LINE} cannot be forced, signed or explained"));
        }
        let line = Mutation { id, event, to, data, expect, create, context, ..Mutation::default() };
        Write::new(draft, line)
    }
}

impl From<Append> for Write {
    fn from(Append { draft, fields: AppendFields { id, stream, body } }: Append) -> Write {
        let line = Mutation {
            id,
            stream: Some(stream),
            items: Some(body.items),
            lease: body.lease,
            ..Mutation::default()
        };
        Write::new(draft, line)
    }
}

/// Transactions.
impl Client {
    /// Applies several creations and proposals atomically, and returns the outcome of each.
    ///
    /// If it completes a task and you give it no key, it waits for as long as a machine is suspended
    /// or an instance is busy. The timeout then applies to each try.
    ///
    /// # Errors
    ///
    /// If a step is rejected, as in [`create`](Self::create) or [`propose`](Self::propose), none is
    /// applied, and [`ClientError::Rejected`] has its position. Refused with `invalid_argument` if
    /// a step has a key of its own. See also the [common errors](Client#errors).
    ///
    /// # Examples
    ///
    /// ```
    #[doc = connect!()]
    /// use quorate_client::Write;
    ///
    /// # client.propose("lifecycle", "old", "start").or_create(()).await?;
    /// let stop = client.propose("lifecycle", "old", "stop");
    /// let replace = client.create("lifecycle", ()).id("new");
    /// let steps = client.transact([Write::from(stop), Write::from(replace)]).await?;
    /// assert_eq!(steps[0].state(), Some("Stopped"));
    /// # Ok(()) }
    /// ```
    pub fn transact(&self, steps: impl IntoIterator<Item = impl Into<Write>>) -> Transact {
        Transact { draft: Draft::new(self, ""), steps: steps.into_iter().map(Into::into).collect() }
    }
}

/// A transaction; [`Client::transact`] has its errors.
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Transact {
    draft: Draft,
    steps: Vec<Write>,
}

impl Transact {
    write_options!();
}

impl IntoFuture for Transact {
    type Output = Result<Vec<Accepted>, ClientError>;
    type IntoFuture = ResponseFuture<Vec<Accepted>>;

    fn into_future(self) -> Self::IntoFuture {
        let Transact { draft, steps } = self;
        Box::pin(async move {
            let steps = steps.into_iter().enumerate().map(|(position, step)| {
                step.line.map(|line| match &draft.request_id {
                    Some(request_id) if step.has_random_id => {
                        Mutation { id: derive_id(request_id, position), ..line }
                    }
                    Some(_) | None => line,
                })
            });
            let mut transaction = Transaction { steps: steps.collect::<Result<_, _>>()? };
            for complete in transaction.steps.iter_mut().filter_map(|it| it.complete.as_mut()) {
                complete.append_failed = settle_appends(complete.lease).await;
            }
            // An error would fail an attempt whose work is done.
            let may_wait = transaction.steps.iter().any(|step| step.complete.is_some());
            loop {
                let operation = Operation::post(&["v1", "transactions"]).json(&transaction)?;
                let error = match draft.send(operation).await {
                    Ok(TransactionOutcome::Committed { steps }) => {
                        return steps.into_iter().map(Accepted::try_from).collect();
                    }
                    Ok(TransactionOutcome::Rejected { step, rejection }) => {
                        ClientError::Rejected { rejection: Box::new(rejection), step }
                    }
                    Err(error) => error,
                };
                // Waiting for the quota would block the tasks that let instances finish and free it.
                let is_transient =
                    error.rejection().is_some_and(|it| it.code == RejectionCode::MachineSuspended)
                        || error.problem().is_some_and(|it| it.code == ProblemCode::InstanceBusy);
                if !may_wait || !is_transient {
                    return Err(error);
                }
                tokio::time::sleep(COMPLETION_PAUSE).await;
            }
        })
    }
}
