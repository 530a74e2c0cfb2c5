//! A durable counter. Run `cargo run -p counter -- ID 5 127.0.0.1:7581,127.0.0.1:7582,127.0.0.1:7583` in three terminals, with ID = 1, 2 and 3.
use quorate::{Bytes, Context, Json, Node, Proposal, RequestId, Snapshot, StateMachine};
use std::{error::Error, io, time::Duration, time::UNIX_EPOCH};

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
    let [_, id, add, peers] = &args[..] else { return Err("usage: counter ID ADD PEER1,PEER2,PEER3".into()) };
    let (id, peers) = (id.parse()?, (1..).zip(peers.split(',')));
    let builder = Node::builder(format!("counter-data/n{id}")).id(id).cluster("counter").peers(peers);
    let node = builder.start(Counter(0)).await?;
    node.ready().await?; // the first time, waits until all three nodes run
    let key = Bytes::from(UNIX_EPOCH.elapsed()?.as_nanos().to_string()); // a retry with this key is applied once
    let add = Proposal { request_id: Some(RequestId::Key(key)), ..Proposal::new(Json(Add(add.parse()?))) };
    println!("after the addition: {}", node.propose_with(add).await?.reply); // durable on two of three nodes
    println!("read on node {id}: {}", node.read(|counter| counter.0).await?); // linearizable
    tokio::time::sleep(Duration::from_secs(600)).await; // serve the others for ten minutes
    Ok(())
}
