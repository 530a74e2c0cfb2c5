//! Why commands and queries fail. All features share these types.

mod check;
mod failure;
mod hazard;
mod query;
mod reason;
mod rejected;
mod table_outcome;

pub use self::check::{CheckError, MAX_DATA_BYTES};
pub(crate) use self::check::{at_most, check_instance, check_json, check_machine, malformed};
pub use self::failure::{Failure, HandlerError};
pub use self::hazard::{Hazard, Mismatch};
pub(crate) use self::query::{MAX_SUGGESTION_CANDIDATES, PAGE_BYTES, reading};
pub use self::query::{QueryError, page_bytes};
pub use self::reason::{FieldSource, MAX_MICROSTEPS, MAX_OUTPUT_BYTES, Reason, SignatureError};
pub(crate) use self::rejected::Applied;
pub use self::rejected::{InstanceState, Rejected};
pub use self::table_outcome::TableOutcome;

/// Returns the longest prefix of `text` that has at most `max_bytes`.
pub(crate) fn truncated(text: &str, max_bytes: usize) -> &str {
    (0..=max_bytes.min(text.len())).rev().find_map(|end| text.get(..end)).unwrap_or_default()
}
