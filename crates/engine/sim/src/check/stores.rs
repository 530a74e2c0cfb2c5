//! Checks that the stores of all nodes have the same entries at a maintenance entry (ADR 9). Repair
//! by key range and the hashes of `quorate storage verify` depend on that.

use std::collections::BTreeMap;
use std::io;

use quorate_raft::types::{Index, NodeId};
use quorate_replica::state_machine::{KeyValue, Pinned};

use super::violation::Violation;

/// So small that most stores take several pages.
const PAGE_BYTES: usize = 1_000;

/// What the first node to read its whole store has found, for each maintenance entry.
#[derive(Debug, Default)]
pub(crate) struct StoreContents(BTreeMap<Moment, (NodeId, Vec<KeyValue>)>);

/// The level of a node's baseline, and an index. Both releases of a full-stop upgrade may apply an entry.
pub(crate) type Moment = (u16, Index);

impl StoreContents {
    /// Compares a node's checkpoint at `moment` with the first one. Returns whether there was one to
    /// compare it with, or `None` if the checkpoint cannot be read.
    ///
    /// # Errors
    /// When they differ.
    pub(crate) fn on_pinned(
        &mut self,
        node: NodeId,
        moment: Moment,
        pinned: &dyn Pinned,
    ) -> Result<Option<bool>, Violation> {
        let Ok(found) = read_all(pinned) else { return Ok(None) };
        let Some((first, expected)) = self.0.get(&moment) else {
            self.0.insert(moment, (node, found));
            return Ok(Some(false));
        };
        if found == *expected {
            return Ok(Some(true));
        }
        let same = found.iter().zip(expected).take_while(|(a, b)| a == b).count();
        let [found, expected] = [&found, expected].map(|entries| {
            entries.get(same).map_or("nothing".to_owned(), |(key, value)| {
                format!("{} = {}", key.escape_ascii(), value.escape_ascii())
            })
        });
        let what = format!("at {moment:?}, {node} has {found} where {first} has {expected}");
        Err(Violation::safety("stores are equal at a maintenance entry", what))
    }

    /// Answers the scan of a node that repairs its store.
    ///
    /// # Errors
    /// If no peer has read its store at `moment` yet.
    pub(crate) fn scan_peer(
        &self,
        node: NodeId,
        moment: Moment,
        from: &[u8],
        to: &[u8],
    ) -> io::Result<Vec<KeyValue>> {
        let contents = self.0.get(&moment).filter(|(first, _)| *first != node);
        let (_, entries) = contents.ok_or(io::ErrorKind::NotFound)?;
        Ok(entries
            .iter()
            .filter(|(key, _)| (from..to).contains(&key.as_slice()))
            .cloned()
            .collect())
    }
}

fn read_all(pinned: &dyn Pinned) -> io::Result<Vec<KeyValue>> {
    let mut entries: Vec<KeyValue> = Vec::new();
    loop {
        let from = entries.last().map(|(key, _)| [key, &[0][..]].concat()).unwrap_or_default();
        let page = pinned.scan(&from, None, PAGE_BYTES)?;
        if page.is_empty() {
            return Ok(entries);
        }
        entries.extend(page);
    }
}
