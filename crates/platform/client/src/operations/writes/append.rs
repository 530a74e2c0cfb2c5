//! Appending to the stream of an instance.

use quorate_api::outcome::Outcome;
use quorate_api::stream::{self, Appended};
use quorate_api::task::Lease;
use serde::Serialize;

use super::line;
use super::single::unexpected_outcome;
use crate::http::Operation;
use crate::operations::draft::{Draft, ResponseFuture};
use crate::{Accepted, Client, ClientError, Machine};

/// Appending to streams.
impl Client {
    /// Appends 1 to 1,000 items to a stream, all or none, without a transition. Concurrent calls
    /// share requests, and have no order. A handler uses [`Task::append`](crate::Task::append)
    /// instead. See [`StreamReader`](crate::StreamReader) for an example.
    ///
    /// # Errors
    ///
    /// - Rejected with `machine_not_found`, `instance_not_found` or `stream_not_found`.
    /// - Rejected with `payload_invalid` if an item does not have the stream's type, and with
    ///   `too_large` if one has more than 256 KiB of JSON, or all have more than 512 KiB.
    /// - Rejected with `forbidden`, `final`, `lease_lost` or `quota_exceeded`.
    /// - The [common errors](Client#errors).
    pub fn append(
        &self,
        machine: impl Machine,
        id: &str,
        stream: &str,
        items: impl IntoIterator<Item = impl Serialize>,
    ) -> Append {
        let mut draft = Draft::new(self, machine.name());
        let items = items.into_iter().map(|item| draft.encode("item", item)).collect();
        let body = stream::Append { items, ..stream::Append::default() };
        Append {
            draft,
            fields: AppendFields { id: id.to_owned(), stream: stream.to_owned(), body },
        }
    }
}

/// An append; [`Client::append`] has its errors.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Append {
    pub(crate) draft: Draft,
    pub(super) fields: AppendFields,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct AppendFields {
    pub(super) id: String,
    pub(super) stream: String,
    #[serde(flatten)]
    pub(super) body: stream::Append,
}

impl Append {
    /// Appends as the attempt that holds this lease, and tags the items with it.
    pub fn lease(mut self, lease: Lease) -> Self {
        self.fields.body.lease = Some(lease);
        self
    }

    write_options!();
}

impl IntoFuture for Append {
    type Output = Result<Appended, ClientError>;
    type IntoFuture = ResponseFuture<Appended>;

    fn into_future(self) -> Self::IntoFuture {
        let Append { draft, fields } = self;
        Box::pin(async move {
            let AppendFields { id, stream, body } = &fields;
            let path = ["v1", "machines", &draft.machine, "instances", id, "streams", stream];
            let operation = draft.prepare(Operation::post(&path).json(body)?)?;
            let outcome: Outcome = line::send(&draft, operation, Some(&fields)).await?;
            let accepted = Accepted::try_from(outcome)?;
            let Accepted::Appended(appended) = accepted else {
                return Err(unexpected_outcome("an append", accepted));
            };
            Ok(appended)
        })
    }
}
