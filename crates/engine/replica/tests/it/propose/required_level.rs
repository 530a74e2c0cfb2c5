//! A node sends a command only once the cluster has the feature level that it needs.

use quorate_replica::error::ProposeError;
use quorate_replica::input::{Input, Ticket};
use quorate_replica::request::{CommandEnvelope, CommandKind};

use crate::apply::applier::envelope;
use crate::support::single_node::{SingleNode, key, proposal_response, respond};

fn propose_at_level_two(driver: &mut SingleNode, ticket: u64) {
    let command = CommandEnvelope { required_level: 2, ..envelope(key(), 5) };
    let ticket = Ticket(ticket);
    driver.turn(vec![Input::Propose { ticket, command, explain: false, timeout_ticks: None }]);
}

/// Replies to the only forwarded command, which must be of this kind.
fn reply(driver: &mut SingleNode, kind: CommandKind, reply: u64) {
    let [(leader, ticket, command)] = driver.forwarded().try_into().unwrap();
    assert_eq!(CommandEnvelope::decode(&command).unwrap().kind, kind);
    driver.turn(vec![respond(leader, ticket, proposal_response(reply))]);
}

#[test]
fn a_command_is_refused_unsent_by_a_query_that_began_after_it() {
    let mut driver = SingleNode::follower(|_| {});
    propose_at_level_two(&mut driver, 1);
    propose_at_level_two(&mut driver, 2);
    reply(&mut driver, CommandKind::QueryLevel, 1);
    assert_eq!(driver.outcomes(), [(1, Err(ProposeError::LevelTooLow { required: 2, level: 1 }))]);

    // The follower has not applied the entry that raised the level, and need not wait for it.
    reply(&mut driver, CommandKind::QueryLevel, 2);
    reply(&mut driver, CommandKind::User, 5);
    assert_eq!(driver.outcomes(), [(2, Ok(5))]);
}
