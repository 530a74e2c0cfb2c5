//! The cursors of operations that write in steps: bulk operations, migrations, repairs of incidents
//! and retries of tasks.
//!
//! Such a cursor says that everything before it is done. In a restored cluster, that may no longer
//! be true, and the operation would leave out the undone steps and still report success. A restored
//! cluster has a new id, so the server puts the id in front of the state machine's own cursor, and
//! never goes on from a cursor with any other id.

use std::fmt::Display;
use std::str::FromStr;

use quorate::{ClusterId, ReadError};
use quorate_api::problem::ProblemCode;

use crate::error::{ApiError, Result};
use crate::service::Service;

/// A cursor as a client has sent it.
pub(in crate::service) struct StepCursor<T> {
    cluster: ClusterId,
    /// The cursor of the state machine.
    pub(in crate::service) inner: T,
}

impl<T: FromStr> FromStr for StepCursor<T> {
    type Err = ApiError;

    fn from_str(text: &str) -> Result<Self> {
        let cursor = text.split_once('-').and_then(|(cluster, inner)| {
            Some(StepCursor { cluster: cluster.parse().ok()?, inner: inner.parse().ok()? })
        });
        cursor.ok_or_else(|| {
            ApiError::invalid_argument(
                "invalid cursor",
                "pass the `cursor` of an earlier step unchanged",
            )
        })
    }
}

impl Service {
    /// Converts a cursor of the state machine for a response.
    pub(in crate::service) fn encode_step_cursor(
        &self,
        inner: Option<impl Display>,
    ) -> Result<Option<String>> {
        inner.map(|inner| Ok(format!("{}-{inner}", self.joined_cluster()?))).transpose()
    }

    /// Converts the cursor of a request for the state machine, for an operation that is safe to
    /// start again.
    pub(in crate::service) fn decode_step_cursor<T: FromStr>(
        &self,
        text: Option<String>,
    ) -> Result<Option<T>> {
        let Some(text) = text else { return Ok(None) };
        let cursor: StepCursor<T> = text.parse()?;
        if self.is_foreign(&cursor)? {
            return Err(foreign_cursor());
        }
        Ok(Some(cursor.inner))
    }

    /// Whether another cluster has returned the cursor.
    pub(in crate::service) fn is_foreign<T>(&self, cursor: &StepCursor<T>) -> Result<bool> {
        Ok(cursor.cluster != self.joined_cluster()?)
    }

    /// A node that has not joined yet cannot judge a cursor, so the client should try another.
    fn joined_cluster(&self) -> Result<ClusterId> {
        self.node.cluster_id().ok_or_else(|| ReadError::NoLeader { leader: None }.into())
    }
}

pub(in crate::service) fn foreign_cursor() -> ApiError {
    let detail =
        "the operation began in another cluster, so a restore may have undone some of its steps";
    let hint = "check what is left to do, and start the operation again without a cursor";
    ApiError::new(ProblemCode::Compacted, detail, hint)
}
