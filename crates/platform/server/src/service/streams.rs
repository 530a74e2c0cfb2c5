//! Appending to the streams of instances, and reading them.
//!
//! A reader pulls one page after another from the table. Between two pages it holds only a cursor,
//! so a slow one blocks nothing and keeps no data alive.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use quorate_api::access::Role;
use quorate_api::outcome::Outcome;
use quorate_api::problem::ProblemCode;
use quorate_api::stream::{Append, MAX_PAGE_RECORDS, StreamPage};
use quorate_machine::{CheckError, Command, QueryError, StreamStart, Topic, View};
use serde::Deserialize;
use tokio::time::{Instant, timeout_at};

use crate::error::{ApiError, Result};
use crate::service::feed::HEARTBEAT_INTERVAL;
use crate::service::request::context::{MAX_TIMEOUT, parse_duration};
use crate::service::request::read::page_len;
use crate::service::{Consistency, RequestContext, Service, Subscription};
use crate::signals;

/// The pages of a subscription are short, because each stays in memory until the client reads it.
const SUBSCRIPTION_PAGE_LEN: usize = 100;

/// Names one stream of one instance.
#[derive(Clone, Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Path))]
pub(crate) struct StreamPath {
    /// The name of the machine.
    pub(crate) machine: String,
    /// The id of the instance.
    pub(crate) id: String,
    /// The name of the stream.
    pub(crate) stream: String,
}

/// Where a reader starts.
#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(crate) struct StreamStartParams {
    /// The offset of the first record, or `oldest` for the first that has not expired. The default
    /// is 0.
    pub(crate) from: Option<String>,
    /// Instead of `from`: the cursor of the previous page or record.
    pub(crate) after: Option<String>,
}

struct Reader {
    service: Service,
    context: RequestContext,
    path: StreamPath,
    start: StreamStart,
    limit: usize,
    changes: signals::Subscription,
    /// Whether the last page had all records that there were.
    is_caught_up: bool,
}

impl Service {
    /// Appends items to a stream, all or none.
    pub(crate) async fn append_to_stream(
        &self,
        context: &RequestContext,
        path: StreamPath,
        request: Append,
    ) -> Result<Outcome> {
        let command = self.append_command(context, path, request)?;
        self.record_outcome(self.execute(context.write_options()?, command).await?)
    }

    /// Authorizes an append, and converts it to a command.
    pub(super) fn append_command(
        &self,
        context: &RequestContext,
        StreamPath { machine, id, stream }: StreamPath,
        request: Append,
    ) -> Result<Command> {
        // A lease confines a worker to the instance of its task.
        let role = if request.lease.is_some() { Role::Worker } else { Role::Proposer };
        self.authorize_machine(context, role, &machine)?;
        let mut command = Command::append(machine, id, stream, request).map_err(invalid_request)?;
        if let Command::Append(append) = &mut command {
            append.roles = context.roles_for(&append.machine);
        }
        self.authorize_import(context, command)
    }

    /// Returns one page. With `wait`, a text such as `30s`, it waits for a record or the end.
    pub(crate) async fn read_stream(
        &self,
        context: RequestContext,
        path: StreamPath,
        start: StreamStartParams,
        limit: Option<i64>,
        wait: Option<&str>,
    ) -> Result<StreamPage> {
        let mut reader = self.open_reader(context, path, start)?;
        if limit.is_some() {
            reader.limit = page_len(limit)?;
        }
        let wait = wait.map(|text| parse_duration("wait", text)).transpose()?;
        let page = reader.read().await?;
        match wait {
            Some(wait) if !has_news(&page) => {
                let interrupt = self.register_interrupt(&reader.context)?;
                interrupt.guard(reader.next(wait.min(MAX_TIMEOUT))).await?
            }
            Some(_) | None => Ok(page),
        }
    }

    /// Streams pages up to the one with `end`. The empty ones in between are heartbeats.
    pub(crate) async fn follow_stream(
        &self,
        context: RequestContext,
        path: StreamPath,
        start: StreamStartParams,
    ) -> Result<Subscription<StreamPage>> {
        let mut reader = self.open_reader(context, path, start)?;
        reader.limit = SUBSCRIPTION_PAGE_LEN;
        let interrupt = self.register_interrupt(&reader.context)?;
        let first = interrupt.guard(reader.read()).await??;
        let rest = stream::try_unfold(first.end.is_none().then_some(reader), |reader| async move {
            let Some(mut reader) = reader else { return Ok(None) };
            let page = reader.next(HEARTBEAT_INTERVAL).await?;
            let reader = page.end.is_none().then_some(reader);
            Ok::<_, ApiError>(Some((page, reader)))
        });
        Ok(Subscription { interrupt, items: stream::iter([Ok(first)]).chain(rest).boxed() })
    }

    fn open_reader(
        &self,
        context: RequestContext,
        path: StreamPath,
        start: StreamStartParams,
    ) -> Result<Reader> {
        self.authorize_machine(&context, Role::Reader, &path.machine)?;
        Ok(Reader {
            service: self.clone(),
            context,
            start: start.parse()?,
            limit: MAX_PAGE_RECORDS,
            // Subscribing before the first read leaves no gap in which a record could go unnoticed.
            changes: self.signals.subscribe([Topic::streams(&path.machine, &path.id)]),
            path,
            is_caught_up: false,
        })
    }
}

impl Reader {
    /// Reads the next page, which may be empty.
    async fn read(&mut self) -> Result<StreamPage> {
        let StreamPath { machine, id, stream } = self.path.clone();
        let Reader { start, limit, .. } = *self;
        let query = move |view: &View| match view.read_stream(&machine, &id, &stream, start, limit)
        {
            // The usual advice for this error is meant for readers of the feed.
            Err(QueryError::UnknownPosition) => Ok(None),
            result => result.map(Some),
        };
        let page =
            self.service.look_up(&self.context, query).await?.value.ok_or_else(undone_cursor)?;
        // The first read is linearizable, or a node that lags would refuse a cursor from another
        // one. After it, this node has all that the caller can know of.
        self.context.consistency = Consistency::Stale;
        self.start = StreamStart::After(page.cursor);
        self.is_caught_up = !page.more;
        Ok(page)
    }

    /// Returns the next page that has a record or the end, or an empty one after `wait`.
    async fn next(&mut self, wait: Duration) -> Result<StreamPage> {
        let deadline = Instant::now() + wait;
        loop {
            if self.is_caught_up {
                let _ = timeout_at(deadline, self.changes.changed()).await;
            }
            let page = self.read().await?;
            if has_news(&page) || Instant::now() >= deadline {
                return Ok(page);
            }
        }
    }
}

fn undone_cursor() -> ApiError {
    ApiError::new(
        ProblemCode::Compacted,
        "a restore has undone the records before this cursor, or it is from another cluster",
        "discard what you have read, and read the stream from its start",
    )
}

fn has_news(page: &StreamPage) -> bool {
    !page.records.is_empty() || page.end.is_some()
}

impl StreamStartParams {
    fn parse(self) -> Result<StreamStart> {
        match (self.from.as_deref(), self.after) {
            (None, None) => Ok(StreamStart::Offset(0)),
            (Some("oldest"), None) => Ok(StreamStart::Oldest),
            (Some(offset), None) => offset.parse().map(StreamStart::Offset).map_err(|_| {
                ApiError::invalid_argument(
                    format!("invalid value {offset:?} for the parameter from"),
                    "use an offset such as 0, or `oldest`; pass a cursor as `after`",
                )
            }),
            (None, Some(cursor)) => cursor.parse().map(StreamStart::After).map_err(|_| {
                ApiError::invalid_argument(
                    format!("invalid cursor {cursor:?}"),
                    "pass the `cursor` of the previous page unchanged, or an offset as `from`",
                )
            }),
            (Some(_), Some(_)) => Err(ApiError::invalid_argument(
                "`from` cannot be combined with `after`",
                "use `from` for the first page, and only `after` for the later ones",
            )),
        }
    }
}

/// Converts the error of a request about streams from which no command can be built.
pub(super) fn invalid_request(error: CheckError) -> ApiError {
    match error {
        CheckError::Malformed { detail } => ApiError::invalid_argument(
            detail,
            "correct this field; /openapi.json describes the request",
        ),
        CheckError::TooLarge { .. } => {
            ApiError::new(ProblemCode::TooLarge, error.to_string(), "send less data")
        }
    }
}
