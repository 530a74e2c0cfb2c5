//! Reads streams.

use quorate_api::stream::StreamPage;

use super::View;
use crate::error::{QueryError, reading};
use crate::stream::StreamStart;

impl View {
    /// Returns consecutive records of a stream, from `start`. A page has at most `limit` records
    /// (clamped to between 1 and 1,000), and fewer if they exceed 1 MiB.
    ///
    /// # Errors
    /// If the machine, the instance or the stream does not exist; if the start has expired, is
    /// beyond the end or is yet to be imported; if the cursor is of another stream, or of a log
    /// entry that this view does not have; or if the store fails.
    pub fn read_stream(
        &self,
        machine: &str,
        id: &str,
        stream: &str,
        start: StreamStart,
        limit: usize,
    ) -> Result<StreamPage, QueryError> {
        reading(|| self.db.read_stream(machine, id, stream, start, limit))
    }
}
