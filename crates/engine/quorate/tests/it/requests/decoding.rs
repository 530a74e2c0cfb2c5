//! Commands and replies that do not decode (ADR 11).

use std::io;
use std::marker::PhantomData;

use quorate::error::CommandError;
use quorate::group::GroupCommand;
use quorate::{
    Bytes, Codec, Context, DecodeError, Json, Node, NodeError, ProposeError, Snapshot,
    StateMachine, WasApplied,
};

use crate::support::{Cluster, bounded, n, new_cluster, start, words};

/// Counts commands of the type `C`. Its replies do not decode, because JSON has no NaN.
struct Counter<C> {
    count: u64,
    command: PhantomData<C>,
}

impl<C: Codec> StateMachine for Counter<C> {
    type Command = C;
    type Reply = Json<f64>;

    fn apply(&mut self, _: &Context, _: C) -> Json<f64> {
        self.count += 1;
        Json(f64::NAN)
    }

    fn snapshot(&self, _level: u16) -> Snapshot {
        let count = self.count;
        Box::new(move |out| out.write_all(&count.to_le_bytes()))
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        let mut bytes = [0; 8];
        source.read_exact(&mut bytes)?;
        self.count = u64::from_le_bytes(bytes);
        Ok(())
    }
}

async fn start_counter(cluster: &Cluster) -> Node<Counter<Json<f64>>> {
    let counter = Counter { count: 0, command: PhantomData };
    cluster.builder(n(1)).expect("a free port").start(counter).await.expect("the node starts")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_that_cannot_decode_the_log_stops_and_the_old_one_loses_nothing() {
    let mut cluster = new_cluster(1);
    cluster.config_mut().auto_raise_feature_level = false;
    let old = start(&mut cluster, n(1)).await;
    assert_eq!(bounded(old.propose("deposit".into())).await, Ok(1));
    bounded(old.shutdown_now()).await.expect("the node stops");

    let new = start_counter(&cluster).await;
    let cause = bounded(new.stopped()).await.expect_err("the command is not a number");
    assert!(matches!(cause, NodeError::Undecodable(_)), "{cause}");
    assert!(cause.to_string().contains("expected value"), "{cause}");

    let old = start(&mut cluster, n(1)).await;
    assert_eq!(words(&old).await, ["deposit"]);
}

struct PanicsInDecode;

impl Codec for PanicsInDecode {
    fn encode(&self, _: &mut Vec<u8>) {}

    fn decode(_: &Bytes) -> Result<Self, DecodeError> {
        panic!("out of bounds")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_does_not_decode_again_is_refused() {
    let cluster = new_cluster(1);
    let node = start_counter(&cluster).await;
    for error in [
        bounded(node.propose(Json(f64::NAN))).await.err(),
        GroupCommand::<Counter<_>>::new(&Json(f64::NAN), None).err(),
        GroupCommand::<Counter<_>>::new(&PanicsInDecode, None).err(),
    ] {
        assert!(
            matches!(error, Some(ProposeError::InvalidCommand(CommandError::Decode(_)))),
            "{error:?}"
        );
    }
    assert_eq!(bounded(node.read(|counter| counter.count)).await, Ok(0));
}

/// The error must say that the command was applied. Otherwise the caller would send it again, and
/// it would be applied twice.
#[tokio::test(flavor = "multi_thread")]
async fn undecodable_reply_is_reported_as_applied() {
    let cluster = new_cluster(1);
    let node = start_counter(&cluster).await;
    let error = bounded(node.propose(Json(1.5))).await.expect_err("the reply is NaN");
    assert_eq!(bounded(node.read(|counter| counter.count)).await, Ok(1));
    assert_eq!(error.applied(), WasApplied::Yes, "{error}");
}
