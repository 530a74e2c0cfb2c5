//! Updates the entries of the `indexes` that a machine declares.

use std::sync::Arc;

use quorate_definition::expr::{Data, IndexPart, Timestamp};
use quorate_definition::meter::{JSON_BYTES_PER_UNIT, Meter};
use quorate_definition::{StateId, field};
use quorate_store::Slice;
use serde::{Deserialize, Serialize};

use super::age::Entered;
use super::keys::{BEFORE_ID, Generation, encode};
use super::{Indexed, Reindexing};
use crate::cost::{INDEX_ENTRY_COST, LOOKUP_COST};
use crate::quota::Quota;
use crate::storage::Storage;
use crate::storage::key::Key;

/// The declared indexes of one machine. They are built and removed together.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct IndexSet {
    pub(super) generation: Generation,
    /// The parts of each index. Fields are stored by name, so that one set covers all versions.
    pub(super) indexes: Arc<[Vec<IndexPart>]>,
    /// The bytes that the index entries count against the storage quota.
    pub(super) bytes: u64,
}

impl IndexSet {
    /// Iterates over the indexes, each with the prefix of its keys.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Key, &[IndexPart])> {
        let numbered = (0..=u8::MAX).zip(&*self.indexes);
        numbered.map(|(number, parts)| (self.generation.prefix().bytes(&[number]), &parts[..]))
    }

    pub(super) fn update(
        &mut self,
        storage: &mut Storage,
        quota: &mut Quota,
        change: &Reindexing<'_>,
        meter: &Meter,
    ) {
        let keys = |instance| self.keys(change.id, instance, meter);
        let before = change.old.map(keys).unwrap_or_default();
        let after = change.new.map(keys).unwrap_or_default();
        let old_bytes = self.bytes;
        for key in before.iter().filter(|key| after.binary_search(key).is_err()) {
            meter.charge(INDEX_ENTRY_COST);
            self.bytes -= key.len() as u64;
            storage.delete(key.clone());
        }
        for key in after.iter().filter(|key| before.binary_search(key).is_err()) {
            meter.charge(INDEX_ENTRY_COST);
            self.bytes += key.len() as u64;
            storage.insert(key.clone(), Slice::new(&[]));
        }
        quota.resize(old_bytes, self.bytes);
    }

    /// Returns the index keys of an instance. In a parallel state, an index on `state` or `entered`
    /// has one more for each region, as the age index does.
    fn keys(&self, id: &str, instance: Indexed<'_>, meter: &Meter) -> Vec<Slice> {
        meter.charge(LOOKUP_COST);
        let mut keys = Vec::new();
        for (prefix, parts) in self.iter() {
            for leaf in instance.leaves() {
                let mut key = prefix.to_vec();
                instance.encode(parts, leaf, id, &mut key);
                meter.charge(key.len() / JSON_BYTES_PER_UNIT);
                keys.push(key.into());
            }
        }
        keys.sort_unstable();
        keys.dedup();
        keys
    }
}

impl Indexed<'_> {
    /// Appends the values of `parts` and the id, for one of the instance's [leaves](Self::leaves).
    pub(super) fn encode(
        &self,
        parts: &[IndexPart],
        (leaf, entered): (StateId, Entered),
        id: &str,
        out: &mut Vec<u8>,
    ) {
        for part in parts {
            let value = match part {
                IndexPart::Field(name) => field::position(self.definition.context(), name)
                    .map_or(Data::Null, |index| self.context[index].clone()),
                IndexPart::State => Data::String(self.definition.shared_state(leaf)),
                IndexPart::Created => Data::Timestamp(Timestamp::from_ms(self.created_ms)),
                IndexPart::Entered => Data::Timestamp(Timestamp::from_ms(entered.time_ms())),
            };
            encode(part, &value, out);
        }
        out.push(BEFORE_ID);
        out.extend(id.as_bytes());
    }
}
