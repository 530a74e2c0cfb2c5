//! Three nodes with an SQLite database each, one of which gets lost: `cargo run -p sqlite`.

use std::error::Error;

use quorate::testing::TestCluster;
use quorate::{Json, NodeId};
use sqlite::{Bank, Payment};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut cluster = TestCluster::new(3, Bank::default)?;
    // This is tiny, so that a few commands cause a commit.
    cluster.config_mut().min_snapshot_entries = 2;
    let nodes = cluster.start_all().await?;

    for (from, to, cents) in [(None, "ada", 100), (Some("ada"), "bo", 30), (Some("bo"), "ada", 50)]
    {
        let payment = Payment { from: from.map(String::from), to: to.into(), cents };
        let Json(reply) = nodes[0].propose(Json(payment)).await?;
        println!("{cents} from {} to {to}: {reply:?}", from.unwrap_or("cash"));
    }

    let unlucky = NodeId::new(3);
    cluster.stop_node(unlucky).await?;
    std::fs::remove_dir_all(cluster.data_dir(unlucky).join("state"))?;
    println!("{unlucky} has lost its database");
    cluster.start_node(unlucky).await?;

    for id in cluster.ids() {
        let node = cluster.node(id);
        let (ada, bo) = node.read(|bank| (bank.balance("ada"), bank.balance("bo"))).await?;
        println!("{id}: ada has {ada}, and bo has {bo}");
    }
    Ok(())
}
