//! A replicated counter. In three terminals, with N set to 1, 2 and 3, run
//! `cargo run -p counter -- 127.0.0.1:758N 5 127.0.0.1:7581,127.0.0.1:7582,127.0.0.1:7583`.
use std::{error::Error, io};

use quorate::{Context, Json, Node, Snapshot, StateMachine};

struct Counter(u64);

#[derive(serde::Serialize, serde::Deserialize)]
struct Add(u64);

impl StateMachine for Counter {
    type Command = Json<Add>;
    type Reply = u64;

    fn apply(&mut self, _: &Context, Json(Add(number)): Json<Add>) -> u64 {
        self.0 = self.0.wrapping_add(number);
        self.0
    }

    fn snapshot(&self, _level: u16) -> Snapshot {
        let value = self.0;
        Box::new(move |out| write!(out, "{value}"))
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        self.0 = io::read_to_string(source)?.parse().map_err(io::Error::other)?;
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().collect();
    let [_, address, number, peers] = &args[..] else {
        return Err("usage: counter ADDRESS NUMBER ADDRESS1,ADDRESS2,ADDRESS3".into());
    };
    let node = Node::builder(format!("counter-data/{address}"))
        .address(address)
        .peers(peers.split(','))
        .start(Counter(0))
        .await?;
    node.ready().await?; // A new cluster forms once all three nodes are running.

    // Durable on two of the three nodes, and applied exactly once.
    println!("after the addition: {}", node.propose(Json(Add(number.parse()?))).await?);
    // Linearizable, on any node.
    println!("read on {}: {}", node.id(), node.read(|counter| counter.0).await?);

    tokio::signal::ctrl_c().await?;
    Ok(node.stop().await?)
}
