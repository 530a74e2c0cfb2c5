//! A full table of idempotency keys: a request whose reply may have been evicted is refused and
//! never applied again.

use std::io::Read;
use std::time::Duration;

use bytes::Bytes;
use quorate::{Context, Proposal, ProposeError, RequestId, Snapshot, StateMachine, WasApplied};

use crate::support::{bounded, n, new_cluster};

/// A state machine that counts commands. Each command sets the length of its reply, so a few large
/// replies can fill the table of idempotency keys.
struct LargeReplies(u64);

impl StateMachine for LargeReplies {
    type Command = u64;
    type Reply = Vec<u8>;

    fn apply(&mut self, _: &Context, reply_bytes: u64) -> Vec<u8> {
        self.0 += 1;
        vec![7; usize::try_from(reply_bytes).expect("a reply fits in memory")]
    }

    fn snapshot(&self, _level: u16) -> Snapshot {
        let count = self.0;
        Box::new(move |out| out.write_all(&count.to_le_bytes()))
    }

    fn restore(&mut self, source: &mut dyn Read) -> std::io::Result<()> {
        let mut count = [0; 8];
        source.read_exact(&mut count)?;
        self.0 = u64::from_le_bytes(count);
        Ok(())
    }
}

fn keyed(key: &str, reply_bytes: u64, age: Duration) -> Proposal<u64> {
    let request_id = RequestId::Key(Bytes::copy_from_slice(key.as_bytes()));
    Proposal::new(reply_bytes).with_request_id(request_id).with_age(age)
}

/// A client retries a request whose reply was evicted from the table of idempotency keys. The
/// request must not be applied again. The error must report an unknown outcome, because "not
/// accepted" would make the client resend the request with a new key.
#[tokio::test(flavor = "multi_thread")]
async fn request_with_an_evicted_key_is_not_applied_again() {
    let cluster = new_cluster(1);
    let node =
        cluster.builder(n(1)).unwrap().start(LargeReplies(0)).await.expect("the node starts");
    let first = bounded(node.propose_with(keyed("first", 1, Duration::ZERO)))
        .await
        .expect("the node is the leader");
    assert_eq!(first.reply.len(), 1);
    // Fill the table of keys, which holds 128 MiB, so that the first key is evicted.
    for number in 0..32 {
        let large = keyed(&format!("large {number}"), 4 << 20, Duration::ZERO);
        bounded(node.propose_with(large)).await.expect("the node is the leader");
    }
    for age in [Duration::ZERO, Duration::from_secs(1), Duration::from_secs(3_600)] {
        let again =
            bounded(node.propose_with(keyed("first", 1, age))).await.map(|proposed| proposed.reply);
        assert_eq!(again, Err(ProposeError::RequestIdExpired), "sent first {age:?} ago");
    }
    assert_eq!(ProposeError::RequestIdExpired.applied(), WasApplied::Unknown);
    let count = bounded(node.read(|machine| machine.0)).await.expect("the node is the leader");
    assert_eq!(count, 33, "each request was applied once");
    let kept = bounded(node.propose_with(keyed("large 31", 4 << 20, Duration::from_secs(1)))).await;
    assert_eq!(kept.expect("its reply is cached").reply.len(), 4 << 20);
}
