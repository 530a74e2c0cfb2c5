//! Reading the stream of an instance: one page, or all records up to its end.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use quorate_api::stream::{StreamCursor, StreamEnd, StreamPage, StreamRecord};

use crate::http::Operation;
use crate::operations::draft::ResponseFuture;
use crate::retry::policy::Jitter;
use crate::{Client, ClientError, Machine};

/// The wait of each request of a [`StreamReader`]. A node that hangs goes unnoticed for this long.
const FOLLOW_WAIT: Duration = Duration::from_secs(5);

/// Reading streams.
impl Client {
    /// Reads a page of a stream, by default from offset 0. To get all records, and new ones as they
    /// come, call [`follow`](ReadStream::follow) instead of awaiting the request.
    ///
    /// # Errors
    ///
    /// - Refused with `machine_not_found`, `instance_not_found` or `stream_not_found`.
    /// - Refused with `compacted` if the first record has expired, if the cursor is from another
    ///   instance, or if a restore has undone its records.
    /// - Refused with `invalid_argument` if the offset is beyond the end.
    /// - The [common errors](Client#errors).
    pub fn read_stream(&self, machine: impl Machine, id: &str, stream: &str) -> ReadStream {
        let path = ["v1", "machines", machine.name(), "instances", id, "streams", stream];
        ReadStream {
            client: self.clone(),
            operation: Operation::get(&path),
            from: None,
            after: None,
        }
    }
}

/// A request for a page of a stream; [`Client::read_stream`] has its errors.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct ReadStream {
    client: Client,
    operation: Operation,
    /// It counts only without `after`.
    from: Option<String>,
    after: Option<StreamCursor>,
}

impl ReadStream {
    /// Starts with the record at this offset.
    pub fn from(self, offset: u64) -> Self {
        ReadStream { from: Some(offset.to_string()), after: None, ..self }
    }

    /// Starts with the oldest record that has not expired.
    pub fn oldest(self) -> Self {
        ReadStream { from: Some("oldest".to_owned()), after: None, ..self }
    }

    /// Continues an earlier read. Unlike an offset, a cursor detects that the instance was replaced
    /// or restored since.
    pub fn after(self, cursor: StreamCursor) -> Self {
        ReadStream { after: Some(cursor), ..self }
    }

    /// Sets the maximum number of records in a page, from 1 to 1,000 (the default).
    pub fn limit(self, limit: u32) -> Self {
        ReadStream { operation: self.operation.query("limit", Some(limit)), ..self }
    }

    /// Waits this long for a record or the end, before it returns an empty page.
    pub fn wait(self, wait: Duration) -> Self {
        ReadStream { operation: self.operation.long_poll(wait), ..self }
    }

    /// Returns a reader of all records from the start of this request to the end of the stream.
    pub fn follow(self) -> StreamReader {
        StreamReader { request: self, records: VecDeque::new(), end: None }
    }
}

impl IntoFuture for ReadStream {
    type Output = Result<StreamPage, ClientError>;
    type IntoFuture = ResponseFuture<StreamPage>;

    fn into_future(self) -> Self::IntoFuture {
        let ReadStream { client, operation, from, after } = self;
        let operation =
            operation.query("from", from.filter(|_| after.is_none())).query("after", after);
        Box::pin(async move { client.call(&operation).await })
    }
}

/// Follows a stream. It yields each record once and in order, also when nodes fail.
///
/// # Examples
///
/// ```
#[doc = connect!()]
/// let definition = r#"
///     format = 1
///     machine = "chat"
///     version = 1
///     initial = "Open"
///     streams.lines.items.type = "string"
///     states.Open.on.close = "Closed"
///     states.Closed.type = "final"
/// "#;
/// client.apply("chat", definition).await?;
/// client.create("chat", ()).id("7").await?;
/// client.append("chat", "7", "lines", ["hello", "goodbye"]).await?;
/// client.propose("chat", "7", "close").await?;
///
/// let mut reader = client.read_stream("chat", "7", "lines").follow();
/// while let Some(record) = reader.next().await? {
///     println!("{}: {:?}", record.offset, record.item);
/// }
/// assert!(reader.end().is_some_and(|end| end.state == "Closed"));
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a reader does nothing until `next` is called"]
pub struct StreamReader {
    /// The request for the page after `records`.
    request: ReadStream,
    records: VecDeque<StreamRecord>,
    end: Option<StreamEnd>,
}

impl StreamReader {
    /// Waits for the next record. Returns `None` at the [end](Self::end) of the stream. Cancel safe.
    ///
    /// # Errors
    ///
    /// - [`ClientError::NotAccepted`]: no node has responded within the call timeout (30 seconds if
    ///   there is none). Call `next` again to keep trying; no record is lost.
    /// - Those of [`Client::read_stream`]. The deletion of the instance is an error, not an end.
    pub async fn next(&mut self) -> Result<Option<StreamRecord>, ClientError> {
        while self.records.is_empty() && self.end.is_none() {
            let page = self.next_page().await?;
            self.request.after = Some(page.cursor);
            self.records = page.records.into();
            self.end = page.end;
        }
        Ok(self.records.pop_front())
    }

    /// Why the stream has ended, once all its records were returned.
    pub fn end(&self) -> Option<&StreamEnd> {
        self.end.as_ref().filter(|_| self.records.is_empty())
    }

    /// A reader that starts [`after`](ReadStream::after) this cursor receives the records that this
    /// one has not returned yet. `None` until a reader that started without a cursor has a
    /// response.
    pub fn cursor(&self) -> Option<StreamCursor> {
        let cursor = self.request.after?;
        let offset = self.records.front().map_or(cursor.offset, |record| record.offset);
        Some(StreamCursor { offset, ..cursor })
    }

    async fn next_page(&self) -> Result<StreamPage, ClientError> {
        // Fetch a cursor immediately: a retry without one could continue in another instance with
        // this id.
        if self.request.after.is_none() {
            return self.request.clone().wait(Duration::ZERO).await;
        }
        let client = &self.request.client;
        let patience = client.reconnect_timeout().saturating_add(FOLLOW_WAIT);
        let started = Instant::now();
        let mut failures = 0;
        loop {
            match self.request.clone().wait(FOLLOW_WAIT).await {
                Err(ClientError::NotAccepted { .. })
                    if started.elapsed() < patience && !client.has_stopped() => {}
                result => return result,
            }
            failures += 1;
            let delay = Jitter::from_entropy().up_to(client.retry_policy().delay_bound(failures));
            tokio::time::sleep(delay).await;
        }
    }
}
