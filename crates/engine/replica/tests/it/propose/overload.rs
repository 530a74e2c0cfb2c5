//! Overload, at the leader and at a node that forwards proposals to it: callers get `Overloaded`
//! immediately.

use quorate_raft::config::Config;
use quorate_raft::entry::Membership;
use quorate_raft::raft::Raft;
use quorate_raft::stored::Stored;
use quorate_raft::types::NodeId;
use quorate_replica::config::ReplicaConfig;
use quorate_replica::effect::{Effect, ProposalResponse};
use quorate_replica::error::{ProposeError, WasApplied};
use quorate_replica::input::{Input, Now};
use quorate_replica::replica::Replica;
use quorate_replica::wire::ForwardResponse;

use crate::support::single_node::{ME, PEER, SingleNode, heartbeat, key, propose, raft, respond};

/// An overloaded leader refuses a local proposal in the same turn, and does not keep the proposal
/// as pending.
#[test]
fn an_overloaded_leader_rejects_local_proposals_immediately() {
    let stored = Stored::bootstrap(Membership::from_voters([ME]));
    let protocol = Raft::new(Config { max_uncommitted_bytes: 200, ..Config::new(ME) }, stored);
    let mut replica = Replica::new(ReplicaConfig::new(77, 1), protocol);
    let mut turn = |inputs: Vec<Input>| {
        replica.begin_turn(Now { monotonic_us: 1, wall_ms: 1 });
        inputs.into_iter().for_each(|input| replica.step(input));
        let effects = replica.drain();
        (effects, replica.status().pending_len)
    };
    let (effects, _) = turn(vec![Input::Campaign]);
    let vote = effects
        .iter()
        .find_map(|effect| if let Effect::Persist(w) = effect { Some(w.number) } else { None });
    turn(vec![Input::Persisted(vote.expect("the own vote is written"))]);
    let (effects, pending_len) = turn((1..=20).map(|n| propose(n, key(), 1, false)).collect());
    let refused = effects.iter().filter_map(|effect| match effect {
        Effect::Respond { response: ProposalResponse { outcome: Err(error), .. }, .. } => {
            Some(error.clone())
        }
        _ => None,
    });
    let refused: Vec<ProposeError> = refused.collect();
    assert!(
        !refused.is_empty() && refused.iter().all(|error| *error == ProposeError::Overloaded),
        "{refused:?}"
    );
    assert_eq!(ProposeError::Overloaded.applied(), WasApplied::No);
    assert_eq!(refused.len() + pending_len, 20, "appended proposals stay pending");
}

/// After the leader has responded `Overloaded`, a follower refuses new proposals immediately for a
/// short time, instead of filling its queue with them.
#[test]
fn a_follower_rejects_new_proposals_while_the_leader_is_overloaded() {
    let mut driver = SingleNode::follower(|config| config.retry_delay_ticks = 20);
    driver.turn(vec![propose(1, key(), 5, false)]);
    let sent = driver.forwarded();
    driver.turn(vec![
        respond(PEER, sent[0].1, ForwardResponse::Overloaded),
        propose(2, None, 6, false),
    ]);
    assert_eq!(driver.outcomes(), [(2, Err(ProposeError::Overloaded))]);
    driver.tick(20);
    driver.turn(vec![propose(3, key(), 7, false)]);
    assert_eq!(driver.outcomes(), [], "proposals are accepted again after the retry delay");
}

/// After a proposal has been sent to the leader, it may be in the log. So the follower never
/// reports it as not accepted, even if the leader responds `Overloaded`. The follower retries with
/// growing pauses, so that the retries do not keep the leader overloaded.
#[test]
fn retries_to_an_overloaded_leader_back_off_exponentially() {
    let mut driver = SingleNode::follower(|config| config.retry_delay_ticks = 10);
    driver.turn(vec![propose(1, key(), 5, false)]);
    let ticket = driver.forwarded()[0].1;
    for least in [10, 20, 40, 80] {
        driver.turn(vec![respond(PEER, ticket, ForwardResponse::Overloaded)]);
        driver.tick(least - 1);
        assert_eq!(driver.forwarded(), [], "the retry waits at least {least} ticks");
        driver.tick(least + 1);
        assert_eq!(driver.forwarded().len(), 1, "the retry waits at most twice the minimum delay");
    }
    assert_eq!(driver.outcomes(), []);
    // When the follower learns of a new leader, it forwards the refused proposal again immediately,
    // without the usual pause.
    driver.turn(vec![respond(PEER, ticket, ForwardResponse::Overloaded)]);
    let heartbeat = heartbeat(0, 1);
    driver.turn(vec![raft(NodeId::new(3), 2, heartbeat)]);
    assert_eq!(driver.forwarded().len(), 1);
    driver.turn(vec![propose(2, key(), 6, false)]);
    assert_eq!(
        (driver.forwarded().len(), driver.outcomes()),
        (1, vec![]),
        "a new proposal is forwarded to the new leader, not rejected"
    );
}
