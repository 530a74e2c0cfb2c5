//! The state machine: a map of strings that does not have to fit in memory.

use std::io;

use quorate::{BoxError, Context, Json, OnDisk, Snapshot, StateMachine, storage_failed};
use quorate_store::{Slice, Store, Table};
use serde::{Deserialize, Serialize};

const MAX_KEY_BYTES: usize = 1_000;

pub(crate) struct Kv(Table);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Command {
    pub(crate) key: String,
    pub(crate) change: Change,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    Put(String),
    Delete,
    /// Puts `value` only if the key has the value `expected`. New in the second release.
    CompareAndSwap {
        expected: Option<String>,
        value: String,
    },
}

/// A table reserves the keys that are empty or start with a zero byte, so each key gets a prefix.
fn table_key(key: &str) -> Slice {
    Slice::fused(b"k", key.as_bytes())
}

impl Kv {
    pub(crate) fn new(store: impl Store, cache_bytes: u64) -> Kv {
        // Hash tables are faster for keys that are never read as a range, and serve as a cache.
        Kv(Table::new(store, cache_bytes).with_hashed_prefix(b'k'))
    }

    /// Returns a consistent copy for reading, which is cheap.
    pub(crate) fn view(&self) -> Kv {
        Kv(self.0.view())
    }

    pub(crate) fn get(&self, key: &str) -> io::Result<Option<String>> {
        let value = self.0.get(&table_key(key))?;
        Ok(value.map(|value| String::from_utf8_lossy(&value).into_owned()))
    }
}

impl StateMachine for Kv {
    type Command = Json<Command>;
    /// The value that the key had before the command.
    type Reply = Json<Option<String>>;

    fn max_feature_level(&self) -> u16 {
        2
    }

    fn required_level(Json(command): &Json<Command>) -> u16 {
        match command.change {
            Change::Put(_) | Change::Delete => 1,
            Change::CompareAndSwap { .. } => 2,
        }
    }

    fn check(Json(command): &Json<Command>) -> Result<(), BoxError> {
        if command.key.len() > MAX_KEY_BYTES { Err("the key is too long".into()) } else { Ok(()) }
    }

    fn apply(&mut self, _: &Context, Json(Command { key, change }): Json<Command>) -> Self::Reply {
        // Only this node's disk has failed, so the error must not become the reply.
        let previous = self.get(&key).unwrap_or_else(|error| storage_failed(error));
        match change {
            Change::CompareAndSwap { expected, .. } if expected != previous => {}
            Change::Put(value) | Change::CompareAndSwap { value, .. } => {
                self.0.put(table_key(&key), value.into());
            }
            Change::Delete => self.0.delete(table_key(&key)),
        }
        Json(previous)
    }

    fn snapshot(&self, _level: u16) -> Snapshot {
        self.0.snapshot()
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        self.0.restore(source)
    }

    fn on_disk(&mut self) -> Option<&mut dyn OnDisk> {
        Some(&mut self.0)
    }
}

#[cfg(test)]
mod tests {
    use quorate_sim::{Rng, Simulation};

    use super::{Change, Command, Json, Kv};

    /// The nodes have different caches, and crash in checkpoints. They must still agree on every
    /// reply and on the whole state.
    #[test]
    fn nodes_agree_through_crashes_and_storage_faults() {
        let command = |rng: &mut Rng| {
            let [key, expected, value] = [20, 3, 3].map(|limit| rng.below(limit).to_string());
            let change = match rng.below(3) {
                0 => Change::Delete,
                1 => Change::Put(value),
                _ => Change::CompareAndSwap { expected: Some(expected), value },
            };
            Json(Command { key, change })
        };
        Simulation::on_disk(Kv::new, command).seeds(1..=6).check();
    }
}
