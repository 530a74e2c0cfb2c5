//! The command that appends to a stream, and its stateless validation.

use std::collections::BTreeMap;

use quorate_api::stream::{
    AttemptEnd, MAX_APPEND_BYTES, MAX_APPEND_ITEMS, MAX_ITEM_BYTES, StreamExtent,
};
use quorate_api::token::Lease;
use quorate_definition::object::check_value;
use quorate_definition::{MAX_NAME_BYTES, check_name};
use serde::{Deserialize, Serialize};

use super::record::{RecordContent, StoredRecord};
use crate::error::{CheckError, at_most, check_instance, malformed};

/// The highest stream offset that can be imported, well below JavaScript's largest exact integer.
const MAX_IMPORTED_OFFSET: u64 = 1 << 52;

/// Appends items to a stream, all or none. The instance's revision does not change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AppendCommand {
    /// The machine's name.
    pub machine: String,
    /// The instance's id.
    pub id: String,
    /// The stream's name.
    pub stream: String,
    /// 1 to [`MAX_APPEND_ITEMS`] JSON texts, with at most [`MAX_ITEM_BYTES`] each and
    /// [`MAX_APPEND_BYTES`] together.
    pub items: Vec<String>,
    /// The lease of a running task of the instance. If set, the items are tagged with its attempt.
    pub lease: Option<Lease>,
    /// The roles that the caller has for this machine. `None` stands for every role.
    pub roles: Option<Vec<String>>,
}

impl AppendCommand {
    pub(crate) fn check(&self) -> Result<(), CheckError> {
        check_instance(&self.machine, &self.id)?;
        check_stream(&self.stream)?;
        check_count("items", self.items.len())?;
        check_items(self.items.iter().map(String::as_str))
    }
}

/// Validates the stream records of an import. `offset` is the offset of the first record.
pub(crate) fn check_records(
    stream: &str,
    offset: u64,
    records: &[StoredRecord],
) -> Result<(), CheckError> {
    check_stream(stream)?;
    check_count("records", records.len())?;
    if offset > MAX_IMPORTED_OFFSET {
        return Err(malformed("offset")("must be at most 2^52"));
    }
    for record in records {
        if let Some(attempt) = &record.attempt {
            check_name(&attempt.task).map_err(malformed("attempt.task"))?;
        }
        if let RecordContent::Ended(end) = record.content
            && (end == AttemptEnd::Other || record.attempt.is_none())
        {
            return Err(malformed("ended")("needs a known value and an `attempt`"));
        }
    }
    check_items(records.iter().filter_map(StoredRecord::item))
}

/// Validates the name and the offset range of each stream of an imported instance.
pub(crate) fn check_extents(extents: &BTreeMap<String, StreamExtent>) -> Result<(), CheckError> {
    for (name, extent) in extents {
        check_stream(name)?;
        let least = extent.first_offset.max(extent.length);
        if !(least..=MAX_IMPORTED_OFFSET).contains(&extent.next_offset) {
            let detail = format!(
                "streams.{name}: `next_offset` must be at least `first_offset` and `length`, and at most 2^52"
            );
            return Err(CheckError::Malformed { detail });
        }
    }
    Ok(())
}

fn check_stream(name: &str) -> Result<(), CheckError> {
    let is_identifier = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if is_identifier && (1..=MAX_NAME_BYTES).contains(&name.len()) {
        return Ok(());
    }
    Err(malformed("stream")(format!("a name has 1 to {MAX_NAME_BYTES} letters, digits or `_`")))
}

fn check_count(what: &str, count: usize) -> Result<(), CheckError> {
    if (1..=MAX_APPEND_ITEMS).contains(&count) {
        return Ok(());
    }
    Err(malformed(what)(format!("an append must have 1 to {MAX_APPEND_ITEMS}, found {count}")))
}

fn check_items<'a>(items: impl Iterator<Item = &'a str>) -> Result<(), CheckError> {
    let mut bytes = 0;
    for item in items {
        at_most("item", item.len(), MAX_ITEM_BYTES)?;
        check_value(item).map_err(malformed("item"))?;
        bytes += item.len();
    }
    at_most("append", bytes, MAX_APPEND_BYTES)
}
