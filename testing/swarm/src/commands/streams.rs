//! Draws appends, and imports of streams.

use std::collections::BTreeMap;

use quorate_api::stream::StreamExtent;
use quorate_api::task::Lease;
use quorate_machine::{AppendCommand, Command, ImportCommand, RecordContent, StoredRecord};
use serde_json::{Value, json};

use super::Draft;
use crate::definitions::chart::STREAM;
use crate::definitions::extras::STREAMS;
use crate::setup::Feature;

/// Imported streams begin at this offset, as if their earlier records had expired.
const FIRST_IMPORTED_OFFSET: u64 = 2;

/// The item that every import has at `offset`.
pub(crate) fn imported_item(offset: u64) -> Value {
    json!({ "value": 0, "text": format!("imported {offset}") })
}

impl Draft<'_> {
    fn stream(&mut self) -> String {
        let names = if self.setup.has(Feature::StreamSettings) { &STREAMS[..] } else { &[STREAM] };
        if self.rng.chance(20) { "unknown" } else { self.one_of(names) }.to_owned()
    }

    pub(super) fn append(&mut self, lease: impl FnOnce(&mut Self) -> Option<Lease>) -> Command {
        let len = self.odd(20, |_| 0).unwrap_or_else(|| self.one_of(&[1, 1, 2, 4]));
        Command::Append(AppendCommand {
            machine: self.subject.machine.to_owned(),
            id: self.subject.id.clone(),
            stream: self.stream(),
            items: (0..len).map(|_| self.data()).collect(),
            lease: lease(self),
            roles: self.roles(),
        })
    }

    /// The offsets that the import of an instance reserves. Now and then they make no sense.
    pub(super) fn extents(&mut self) -> BTreeMap<String, StreamExtent> {
        let usual = FIRST_IMPORTED_OFFSET + self.rng.below(5);
        let next_offset = self.maybe(50, |it| it.one_of(&[0, u64::MAX])).unwrap_or(usual);
        let extent =
            StreamExtent { first_offset: FIRST_IMPORTED_OFFSET, next_offset, length: next_offset };
        BTreeMap::from([(self.one_of(&STREAMS).to_owned(), extent)])
    }

    /// The records may repeat earlier ones, leave a gap, or exceed what is reserved.
    pub(super) fn import_records(&mut self) -> Command {
        let offset = FIRST_IMPORTED_OFFSET + self.one_of(&[0, 0, 0, 1, 2]);
        let time_ms = self.imported_time_ms();
        let record = |offset| StoredRecord {
            time_ms,
            attempt: None,
            content: RecordContent::Item(imported_item(offset).to_string()),
        };
        Command::Import(ImportCommand::Records {
            machine: self.subject.machine.to_owned(),
            id: self.subject.id.clone(),
            stream: self.stream(),
            offset,
            records: (offset..offset + self.rng.between(1, 3)).map(record).collect(),
        })
    }
}
