//! Three nodes replicate `Init → Running → Stopped → Init`, and lose their leader:
//! `cargo run -p lifecycle`.

use quorate::testing::TestCluster;
use quorate::trace::StepKind;
use quorate::{BoxError, Context, Json, Node, Proposal, SerdeStateMachine};
use serde::{Deserialize, Serialize};

#[derive(Copy, Clone, Debug, Serialize, Deserialize)]
enum State {
    Init,
    Running,
    Stopped,
}

impl SerdeStateMachine for State {
    type Command = Json<State>;
    type Reply = Json<Result<(), String>>;

    // Every node runs this for every committed proposal, in the same order.
    fn apply(&mut self, _: &Context, Json(next): Json<State>) -> Self::Reply {
        match (*self, next) {
            (State::Init, State::Running)
            | (State::Running, State::Stopped)
            | (State::Stopped, State::Init) => *self = next,
            _ => return Json(Err(format!("{self:?} cannot become {next:?}"))),
        }
        Json(Ok(()))
    }
}

async fn propose(node: &Node<State>, next: State) -> Result<(), BoxError> {
    println!("{} proposes {next:?}", node.id());
    let proposed = node.propose_with(Proposal::new(Json(next)).explained()).await?;
    for step in proposed.steps.unwrap_or_default() {
        if let StepKind::Acknowledged { by } = step.kind {
            println!("  acknowledged by {by}");
        }
    }
    println!("  committed as entry {}", proposed.index);
    match proposed.reply {
        Json(Ok(())) => println!("  accepted: the state is {next:?}"),
        Json(Err(reason)) => println!("  rejected: {reason}"),
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    // These are real nodes, each with its own socket and a log in a temporary directory.
    let mut cluster = TestCluster::start(3, || State::Init).await?;
    let leader = cluster.node(cluster.leader().await);
    propose(&leader, State::Stopped).await?;
    propose(&leader, State::Running).await?;

    println!("stopping the leader, {}", leader.id());
    cluster.stop_node(leader.id()).await?;
    propose(&cluster.node(cluster.leader().await), State::Stopped).await?;

    let restarted = cluster.start_node(leader.id()).await?;
    println!("{} is back, and reads {:?}", restarted.id(), restarted.read(|state| *state).await?);
    propose(&restarted, State::Init).await?;
    Ok(())
}
