//! Tests of a node that was removed from the cluster. No leader will ever respond to this node, so
//! calls to it must fail immediately, not after a timeout.

use quorate_raft::config::Config;
use quorate_raft::entry::Membership;
use quorate_raft::raft::Raft;
use quorate_raft::stored::Stored;
use quorate_raft::types::NodeId;
use quorate_replica::admin::{AdminRequest, ClusterError};
use quorate_replica::config::ReplicaConfig;
use quorate_replica::effect::{Effect, ProposalResponse};
use quorate_replica::error::{ProposeError, ReadError, WasApplied};
use quorate_replica::input::{Input, Now, Ticket};
use quorate_replica::replica::Replica;

use crate::support::single_node::{ME, key, propose};

/// Runs one turn of the replica. Returns, as text, the errors of proposals and reads and the
/// results of cluster requests.
fn turn(replica: &mut Replica, inputs: Vec<Input>) -> Vec<String> {
    replica.begin_turn(Now { monotonic_us: 1_000, wall_ms: 1 });
    inputs.into_iter().for_each(|input| replica.step(input));
    let describe = |effect: Effect| match effect {
        Effect::Respond { ticket, response: ProposalResponse { outcome: Err(error), .. } } => {
            Some(format!("{} {error:?}", ticket.0))
        }
        Effect::RejectRead { ticket, error } => Some(format!("{} {error:?}", ticket.0)),
        Effect::RespondAdmin { ticket, result } => Some(format!("{} {result:?}", ticket.0)),
        _ => None,
    };
    replica.drain().into_iter().filter_map(describe).collect()
}

/// When a node learns that it was removed, it refuses waiting callers and later ones immediately.
/// If the removal was never committed and is taken back, callers wait for a leader again.
#[test]
fn a_removed_node_refuses_its_callers_immediately() {
    let stored = Stored::bootstrap(Membership::from_voters((1..=3).map(NodeId::new)));
    let raft = Raft::new(Config::new(ME), stored);
    let mut replica = Replica::new(ReplicaConfig::new(77, 1), raft);
    let ask = |first: u64| {
        let request = AdminRequest::Transfer { to: None };
        vec![
            propose(first, key(), 1, false),
            Input::Read { ticket: Ticket(first + 1) },
            Input::Admin { ticket: Ticket(first + 2), request },
        ]
    };
    let refused = |first: u64| {
        let errors = ["Removed", "Removed", "Err(Removed)"];
        (first..).zip(errors).map(|(ticket, error)| format!("{ticket} {error}")).collect::<Vec<_>>()
    };
    assert!(turn(&mut replica, ask(1)).is_empty(), "a member waits for a leader");
    let mut responses = turn(&mut replica, vec![Input::RejectedAsNonMember(true)]);
    responses.sort();
    assert_eq!(responses, refused(1));
    let mut responses = turn(&mut replica, ask(4));
    responses.sort();
    assert_eq!(responses, refused(4));
    assert!(turn(&mut replica, vec![Input::RejectedAsNonMember(false)]).is_empty());
    assert!(
        turn(&mut replica, ask(7)).is_empty(),
        "requests wait for a leader again once the node is no longer rejected"
    );
    assert_eq!(ProposeError::Removed.applied(), WasApplied::No);
    assert_eq!(ClusterError::Removed.applied(), WasApplied::No);
    assert!(ReadError::Removed.to_string().contains("removed from the cluster"));
}
