//! A replicated key-value store whose data does not have to fit in memory: `cargo run -p kv`.

use std::{error::Error, io};

use quorate::testing::TestCluster;
use quorate::{Context, Index, Json, Node, OnDisk, Snapshot, StateMachine, storage_failed};
use quorate_store::{LsmStore, Slice, Store, Table};
use serde::{Deserialize, Serialize};

const CACHE_BYTES: u64 = 64 << 20;
const MAX_KEY_BYTES: usize = 1_000;

struct Kv(Table);

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Put { key: String, value: String },
    Delete { key: String },
}

#[derive(PartialEq, Debug, Serialize, Deserialize)]
enum Reply {
    /// The value that the key had before the command.
    Previous(Option<String>),
    KeyTooLong,
}

/// A table reserves the keys that are empty or start with a zero byte, so each key gets a prefix.
fn table_key(key: &str) -> Slice {
    Slice::fused(b"k", key.as_bytes())
}

impl Kv {
    fn new(store: impl Store, cache_bytes: u64) -> Kv {
        // Hash tables are faster for keys that are never read as a range, and serve as a cache.
        Kv(Table::new(store, cache_bytes).with_hashed_prefix(b'k'))
    }

    fn get(&self, key: &str) -> io::Result<Option<String>> {
        let value = self.0.get(&table_key(key))?;
        Ok(value.map(|value| String::from_utf8_lossy(&value).into_owned()))
    }
}

impl StateMachine for Kv {
    type Command = Json<Command>;
    type Reply = Json<Reply>;

    fn apply(&mut self, _: &Context, Json(command): Json<Command>) -> Json<Reply> {
        let (Command::Put { key, .. } | Command::Delete { key }) = &command;
        if key.len() > MAX_KEY_BYTES {
            return Json(Reply::KeyTooLong);
        }
        // Only this node's disk has failed, so the error must not become the reply.
        let previous = self.get(key).unwrap_or_else(|error| storage_failed(error));
        match command {
            Command::Put { key, value } => self.0.put(table_key(&key), value.into()),
            Command::Delete { key } => self.0.delete(table_key(&key)),
        }
        Json(Reply::Previous(previous))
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

/// A linearizable read. It takes a view on the apply thread, and waits for the disk on another.
async fn get(node: &Node<Kv>, key: &str) -> Result<Option<String>, Box<dyn Error>> {
    let view = node.read(|kv| Kv(kv.0.view())).await?;
    let key = key.to_owned();
    // If the value is damaged, only this read fails, and another node can serve it.
    Ok(tokio::task::spawn_blocking(move || view.get(&key)).await??)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut cluster = TestCluster::new(3, || Kv::new(LsmStore::new(CACHE_BYTES), CACHE_BYTES))?;
    // This is tiny, so that a few writes cause checkpoints.
    cluster.config_mut().max_unsaved_bytes = 64 << 10;
    let nodes = cluster.start_all().await?;
    for number in 0..100 {
        let (key, value) = (format!("user/{number}"), format!("{number:2000}"));
        nodes[0].propose(Json(Command::Put { key, value })).await?;
    }
    nodes[0].propose(Json(Command::Delete { key: "user/2".into() })).await?;

    for id in cluster.ids() {
        let node = cluster.restart_node(id).await?;
        let has_checkpoint = node.status().snapshot_index > Index(0);
        println!("{id} has restarted from a checkpoint: {has_checkpoint}");
        for key in ["user/1", "user/2"] {
            println!("  {key} = {:?}", get(&node, key).await?.as_deref().map(str::trim));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_sim::{Rng, Simulation};

    use super::{Command, Json, Kv};

    /// The nodes have different caches, and crash in checkpoints. They must still agree on every
    /// reply and on the whole state.
    #[test]
    fn nodes_agree_through_crashes_and_storage_faults() {
        let command = |rng: &mut Rng| {
            let key = rng.below(20).to_string();
            Json(match rng.below(3) {
                0 => Command::Delete { key },
                _ => Command::Put { key, value: rng.below(1_000).to_string() },
            })
        };
        Simulation::on_disk(Kv::new, command).seeds(1..=6).check();
    }
}
