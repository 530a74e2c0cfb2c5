//! Reads a page of a stream.

use quorate_api::feed::LogPosition;
use quorate_api::stream::{StreamCursor, StreamEnd, StreamExtent, StreamPage};
use quorate_definition::invocation::FinalResult;
use quorate_definition::meter::Meter;
use quorate_definition::{MAX_NAME_BYTES, did_you_mean};

use crate::error::{MAX_SUGGESTION_CANDIDATES, QueryError};
use crate::instance::{Database, InstanceHeader};
use crate::stream::{Head, StreamKey, StreamStart};

impl Database {
    /// Implements [`View::read_stream`](crate::View::read_stream).
    pub(crate) fn read_stream(
        &self,
        machine: &str,
        id: &str,
        name: &str,
        start: StreamStart,
        limit: usize,
    ) -> Result<StreamPage, QueryError> {
        let instance = self.load_header(self.catalog.find(machine)?, id, &Meter::default());
        let instance = instance.ok_or_else(|| QueryError::InstanceNotFound {
            machine: machine.to_owned(),
            id: id.to_owned(),
        })?;
        let key = StreamKey { owner: instance.created, name };
        let head = self.find_head(&instance, key, start)?;
        let StreamExtent { first_offset, next_offset, length } = head.extent;
        let offset = match start {
            StreamStart::Oldest => first_offset,
            StreamStart::Offset(offset) => offset,
            StreamStart::After(cursor) => cursor.offset,
        };
        let records = head.read_records(&self.storage, offset, limit)?;

        let cursor = match start {
            // On an empty page, return the caller's cursor: a restore may invalidate a newer one.
            StreamStart::After(cursor) if records.is_empty() => cursor,
            StreamStart::After(_) | StreamStart::Oldest | StreamStart::Offset(_) => StreamCursor {
                epoch: self.events.position(LogPosition { index: head.index, sub: 0 }).epoch,
                index: head.index,
                stream: key.fingerprint(),
                offset: offset + records.len() as u64,
            },
        };
        let more = cursor.offset < next_offset;
        let end = instance.stream_end().filter(|_| !more && head.open_attempts == 0);
        Ok(StreamPage { records, cursor, more, first_offset, next_offset, length, end })
    }

    /// Validates the cursor in `start`, and returns the stream's metadata (empty if never written).
    fn find_head(
        &self,
        instance: &InstanceHeader,
        key: StreamKey<'_>,
        start: StreamStart,
    ) -> Result<Head, QueryError> {
        if let StreamStart::After(cursor) = start {
            if !self.events.has_entry(cursor.epoch, cursor.index) {
                return Err(QueryError::UnknownPosition);
            }
            if cursor.stream != key.fingerprint() {
                return Err(QueryError::ForeignCursor);
            }
        }
        if key.name.len() <= MAX_NAME_BYTES
            && let Some(head) = Head::read(&self.storage, key)
        {
            return Ok(head);
        }
        let machine = self.catalog.known(instance.definition.name());
        if machine.declaring(key.name).is_some() {
            return Ok(Head::empty_at(self.events.end().index));
        }
        let names = machine.streams().map(|(name, _)| &**name).take(MAX_SUGGESTION_CANDIDATES);
        let suggestion = did_you_mean(key.name, names).map(str::to_owned);
        Err(QueryError::StreamNotFound { stream: key.name.to_owned(), suggestion })
    }
}

impl InstanceHeader {
    /// Returns the end-of-stream marker for readers, if the instance is in a final state.
    fn stream_end(&self) -> Option<StreamEnd> {
        let InstanceHeader { definition, state, .. } = self;
        let error = match &definition.node(*state).result {
            Some(FinalResult::Error(error)) => Some(error.code.to_string()),
            _ => None,
        };
        let end = || StreamEnd { state: definition.state_name(*state).to_owned(), error };
        definition.is_final(*state).then(end)
    }
}
