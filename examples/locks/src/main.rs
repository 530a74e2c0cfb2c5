//! A lock service with leases, built on durable timers: `cargo run -p locks`.
//!
//! A lock that its owner does not renew is released when its lease ends, even if the leader fails
//! in the meantime.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use std::{error::Error, io};

use quorate::testing::TestCluster;
use quorate::{Context, Json, Snapshot, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Locks {
    leases: BTreeMap<String, Lease>,
    /// The expiry time and lock name of each lease, earliest first.
    expiries: BTreeSet<(u64, String)>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Lease {
    owner: String,
    /// Milliseconds since the Unix epoch, by the clock of the log.
    expires_ms: u64,
}

#[derive(Serialize, Deserialize)]
enum Command {
    /// Takes a free lock, or renews the owner's lease.
    Acquire {
        lock: String,
        owner: String,
        lease_ms: u64,
    },
    Release {
        lock: String,
        owner: String,
    },
}

#[derive(PartialEq, Debug, Serialize, Deserialize)]
enum Reply {
    Done,
    HeldBy(String),
}

impl Locks {
    fn release(&mut self, lock: &str) {
        if let Some(lease) = self.leases.remove(lock) {
            self.expiries.remove(&(lease.expires_ms, lock.to_owned()));
        }
    }
}

impl StateMachine for Locks {
    type Command = Json<Command>;
    type Reply = Json<Reply>;

    fn apply(&mut self, context: &Context, Json(command): Json<Command>) -> Json<Reply> {
        let (Command::Acquire { lock, owner, .. } | Command::Release { lock, owner }) = &command;
        if let Some(lease) = self.leases.get(lock).filter(|lease| lease.owner != *owner) {
            return Json(Reply::HeldBy(lease.owner.clone()));
        }
        self.release(lock);
        if let Command::Acquire { lock, owner, lease_ms } = command {
            // The entry's timestamp is the same on every node. The system clock is not.
            let expires_ms = context.timestamp_ms.saturating_add(lease_ms);
            self.expiries.insert((expires_ms, lock.clone()));
            self.leases.insert(lock, Lease { owner, expires_ms });
        }
        Json(Reply::Done)
    }

    fn wake_at_ms(&self) -> Option<u64> {
        self.expiries.first().map(|(expires_ms, _)| *expires_ms)
    }

    fn wake(&mut self, context: &Context) {
        while let Some((expires_ms, lock)) = self.expiries.first().cloned()
            && expires_ms <= context.timestamp_ms
        {
            self.release(&lock);
        }
    }

    fn snapshot(&self, _level: u16) -> Snapshot {
        let copy = self.clone();
        Box::new(move |out| Ok(serde_json::to_writer(out, &copy)?))
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        *self = serde_json::from_reader(source)?;
        Ok(())
    }
}

fn acquire(owner: &str, lease_ms: u64) -> Json<Command> {
    Json(Command::Acquire { lock: "printer".to_owned(), owner: owner.to_owned(), lease_ms })
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut cluster = TestCluster::start(3, Locks::default).await?;
    let attempts = [("alice", 600_000), ("bob", 1_000), ("alice", 1_000)];
    for (node, (owner, lease_ms)) in cluster.nodes().iter().zip(attempts) {
        let Json(reply) = node.propose(acquire(owner, lease_ms)).await?;
        println!("{owner} asks for {lease_ms} ms: {reply:?}");
    }

    println!("alice stops renewing, and the leader fails");
    cluster.stop_node(cluster.leader().await).await?;
    let node = cluster.node(cluster.leader().await);
    while node.propose(acquire("bob", 1_000)).await? != Json(Reply::Done) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    println!("bob has the lock");
    Ok(())
}
