//! A lock service with leases: `cargo run -p locks`. A lock that its owner does not renew becomes free when its lease ends.
use std::collections::{BTreeMap, BTreeSet};
use std::{error::Error, io, net::TcpListener};

use quorate::{Context, Node, Snapshot, StateMachine};

/// The locks that are held, and the ends of their leases.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Locks {
    /// Lock, owner, and end of the lease in milliseconds since 1970.
    held: BTreeMap<String, (String, u64)>,
    /// The end time and lock name of each lease in `held`, sorted by end time.
    ends: BTreeSet<(u64, String)>,
}

impl Locks {
    fn free(&mut self, lock: &str) {
        if let Some((_, end_ms)) = self.held.remove(lock) {
            self.ends.remove(&(end_ms, lock.to_owned()));
        }
    }

    fn lend(&mut self, lock: &str, owner: &str, end_ms: u64) {
        self.free(lock);
        self.held.insert(lock.to_owned(), (owner.to_owned(), end_ms));
        self.ends.insert((end_ms, lock.to_owned()));
    }
}

impl StateMachine for Locks {
    /// A command is a line of text. `lock NAME OWNER MILLISECONDS` takes a lock or renews its lease. `unlock NAME OWNER` releases the lock.
    type Command = String;
    type Reply = String;

    fn apply(&mut self, context: &Context, command: String) -> String {
        let words: Vec<&str> = command.split(' ').collect();
        let (lock, owner) = (words.get(1).copied().unwrap_or(""), words.get(2).copied().unwrap_or(""));
        match (self.held.get(lock), words[0], words.get(3).and_then(|word| word.parse::<u64>().ok())) {
            (Some((holder, _)), _, _) if holder != owner => return format!("{lock} is held by {holder}"),
            (_, "lock", Some(lease_ms)) => {
                self.lend(lock, owner, context.timestamp_ms.saturating_add(lease_ms))
            }
            (Some(_), "unlock", None) => self.free(lock),
            _ => return format!("cannot do: {command}"),
        }
        "done".into()
    }

    fn wake_at_ms(&self) -> Option<u64> {
        self.ends.first().map(|(end_ms, _)| *end_ms)
    }

    fn wake(&mut self, context: &Context) {
        while let Some((_, lock)) =
            self.ends.first().filter(|(end_ms, _)| *end_ms <= context.timestamp_ms).cloned()
        {
            self.free(&lock);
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

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let directory = tempfile::tempdir()?; // Three nodes in one process, so that one command shows it all.
    let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").expect("a free port"));
    let peers = listeners.each_ref().map(|listener| listener.local_addr().expect("bound").to_string());
    let mut nodes = Vec::new();
    for (id, listener) in (1..).zip(listeners) {
        let builder = Node::builder(directory.path().join(id.to_string())).id(id).cluster("locks");
        let builder = builder.peers((1..).zip(peers.clone())).listen_on(listener);
        nodes.push(builder.start(Locks::default()).await?);
    }
    for (node, command) in
        [(0, "lock printer alice 60000"), (1, "lock printer bob 1000"), (2, "lock printer alice 1000")]
    {
        println!("{command}: {}", nodes[node].propose(command.into()).await?);
    }
    println!("alice is gone, and her lease ends by itself");
    while nodes[1].propose("lock printer bob 1000".into()).await? != "done" {
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    println!("lock printer bob 1000: done");
    Ok(())
}
