//! Commands that do not decode (ADR 93).

use std::io;
use std::marker::PhantomData;
use std::path::Path;

use quorate::{
    Bytes, Codec, CommandError, Context, DecodeError, GroupCommand, Json, Node, NodeError,
    ProposeError, Snapshot, StateMachine,
};

use crate::support::bounded;

/// Counts commands of the type `C`, which stands for a release of the application.
struct Counter<C> {
    count: u64,
    command: PhantomData<C>,
}

impl<C: Codec> StateMachine for Counter<C> {
    type Command = C;
    type Reply = u64;

    fn apply(&mut self, _: &Context, _: C) -> u64 {
        self.count += 1;
        self.count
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

async fn start<C: Codec>(dir: &Path) -> Node<Counter<C>> {
    let counter = Counter { count: 0, command: PhantomData };
    Node::builder(dir).start(counter).await.expect("the node starts")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_that_cannot_decode_the_log_stops_and_the_old_one_loses_nothing() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let old = start::<String>(dir.path()).await;
    assert_eq!(bounded(old.propose("deposit".into())).await, Ok(1));
    bounded(old.stop()).await.expect("the node stops");

    let new = start::<u64>(dir.path()).await;
    let cause = bounded(new.stopped()).await.expect_err("the command is not a number");
    assert!(matches!(cause, NodeError::Undecodable(_)), "{cause}");
    assert!(cause.to_string().contains("expected eight bytes, found 7"), "{cause}");

    let old = start::<String>(dir.path()).await;
    assert_eq!(bounded(old.read(|counter| counter.count)).await, Ok(1));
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
    let dir = tempfile::tempdir().expect("a temporary directory");
    let node = start::<Json<f64>>(dir.path()).await;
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
    assert_eq!(bounded(node.propose(Json(1.5))).await, Ok(1));
}
