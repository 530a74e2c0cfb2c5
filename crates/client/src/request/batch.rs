//! Many writes at once: batches, transactions and bulk operations.

use futures_util::stream;
use quorate_api::batch::{LineResult, Mutation};
use quorate_api::bulk::{Bulk, BulkOutcome, BulkStep};
use quorate_api::proposal;
use quorate_api::transaction::{Transaction, TransactionOutcome};
use ring::digest::{SHA256, digest};

use super::{Create, Draft, Propose, ResponseFuture};
use crate::operations::options::random_key;
use crate::{Accepted, Client, ClientError, Items, Machine, RequestId, WriteOptions};

/// A line of a batch, or a step of a transaction.
///
/// Convert it from the request that [`Client::create`] or [`Client::propose`] returns, instead of
/// awaiting that. Such a request cannot have an actor or be forced.
#[derive(Debug)]
#[must_use = "a write does nothing until it is sent"]
pub struct Write {
    pub(crate) line: Result<Mutation, ClientError>,
    has_random_id: bool,
}

impl Write {
    fn new(mut draft: Draft, line: Mutation) -> Write {
        if draft.options.actor.is_some() {
            draft.fail("a line of a batch or a transaction cannot have an actor".to_owned());
        }
        let checked = draft.check();
        let line = Mutation { machine: draft.machine, ..line };
        let line = checked.map(|()| match draft.options.request_id {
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

impl From<Create> for Write {
    fn from(Create { draft, body }: Create) -> Write {
        let id = body.id.or_else(|| draft.options.request_id.as_ref().map(|it| derive_id(it, "")));
        let (has_random_id, id) = (id.is_none(), id.unwrap_or_else(random_key));
        let line = Mutation { id, context: body.context, ..Mutation::default() };
        Write { has_random_id, ..Write::new(draft, line) }
    }
}

/// A creation that is repeated with its request id must name the same instance.
fn derive_id(request_id: &RequestId, suffix: &str) -> String {
    let text = match request_id {
        RequestId::Key(key) => format!("{key}{suffix}"),
        RequestId::Session(id) => format!("{}/{}{suffix}", id.session, id.sequence),
    };
    hex::encode(&digest(&SHA256, text.as_bytes()).as_ref()[..16])
}

impl<M> From<Propose<M>> for Write {
    fn from(Propose { mut draft, id, body, .. }: Propose<M>) -> Write {
        let proposal::Propose { event, to, data, expect, create, context, force, .. } = body;
        if force.is_some() {
            draft.fail("a line of a batch or a transaction cannot be forced".to_owned());
        }
        let line = Mutation { id, event, to, data, expect, create, context, ..Mutation::default() };
        Write::new(draft, line)
    }
}

/// Many writes at once.
impl Client {
    /// Sends many creations and proposals, and returns their outcomes in the same order. Each line
    /// succeeds or fails by itself; [`Raw::propose_all`](crate::Raw::propose_all) describes how
    /// they are split and retried.
    ///
    /// # Errors
    ///
    /// If any line fails or is rejected, [`ClientError::Batch`] has the result of each. The other
    /// errors mean that no line has received a response.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// use serde_json::json;
    ///
    /// let mails = ["ann", "bob"].map(|to| client.create("mail", json!({ "to": to })));
    /// client.propose_all(mails).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn propose_all(
        &self,
        lines: impl IntoIterator<Item = impl Into<Write>>,
    ) -> impl Future<Output = Result<Vec<Accepted>, ClientError>> + Send {
        let lines: Result<Vec<_>, _> = lines.into_iter().map(|line| line.into().line).collect();
        async move {
            let results = self.raw().propose_all(&lines?).await?;
            let results: Vec<_> = results.into_iter().map(accepted).collect();
            if results.iter().any(Result::is_err) {
                return Err(ClientError::Batch { results });
            }
            results.into_iter().collect()
        }
    }

    /// Applies several creations and proposals atomically, and returns the outcome of each.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # use quorate_client::{Client, ClientError, Job, Write};
    /// # async fn example(client: Client, job: Job) -> Result<(), ClientError> {
    /// let finish = client.propose("encode", &job.id, "finish").lease(job.lease);
    /// let next = client.create("upload", ()).id(&job.id);
    /// client.transact([Write::from(finish), Write::from(next)]).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn transact(&self, steps: impl IntoIterator<Item = impl Into<Write>>) -> Transact {
        Transact { draft: Draft::new(self, ""), steps: steps.into_iter().map(Into::into).collect() }
    }

    /// Proposes an event to, or deletes, all instances that match a filter. Each item that you read
    /// carries out one step. To resume after an error, pass the `cursor` of the last step.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// use quorate_client::api::bulk::Bulk;
    ///
    /// let (state, event) = (Some("Dead".into()), Some("redrive".into()));
    /// let mut steps = client.bulk("jobs", Bulk { state, event, ..Bulk::default() });
    /// while let Some(step) = steps.try_next().await? {
    ///     println!("redrove {}; {} were rejected", step.counts.committed, step.counts.rejected);
    ///     // Something else has changed these meanwhile. A new operation covers them.
    ///     println!("{} were left out", step.counts.skipped);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn bulk(&self, machine: impl Machine, bulk: Bulk) -> Items<BulkStep> {
        let draft = Draft::new(self, machine.name());
        Items::new(stream::try_unfold((draft, Some(bulk)), |(draft, bulk)| async move {
            let Some(bulk) = bulk else { return Ok(None) };
            match draft.client.raw().bulk(&draft.machine, &bulk, &WriteOptions::default()).await? {
                BulkOutcome::Processed(step) => {
                    let next = step.cursor.clone().map(|it| Bulk { cursor: Some(it), ..bulk });
                    Ok(Some((step, (draft, next))))
                }
                BulkOutcome::Rejected(rejection) => Err(rejection.into()),
            }
        }))
    }
}

pub(crate) fn accepted(result: LineResult) -> Result<Accepted, ClientError> {
    match result {
        LineResult::Outcome(outcome) => outcome.try_into(),
        LineResult::Problem(problem) => Err(problem.into()),
    }
}

/// A transaction; see [`Client::transact`].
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
                step.line.map(|line| match &draft.options.request_id {
                    // No key contains a line break.
                    Some(request_id) if step.has_random_id => {
                        Mutation { id: derive_id(request_id, &format!("\n{position}")), ..line }
                    }
                    Some(_) | None => line,
                })
            });
            let transaction = Transaction { steps: steps.collect::<Result<_, _>>()? };
            match draft.client.raw().transact(&transaction, &draft.options).await? {
                TransactionOutcome::Committed { steps } => {
                    steps.into_iter().map(Accepted::try_from).collect()
                }
                TransactionOutcome::Rejected { step, rejection } => {
                    Err(ClientError::Rejected { rejection: Box::new(rejection), step })
                }
            }
        })
    }
}
