//! Sends a client's write as part of a group: several commands in one log entry (ADR 8).
//!
//! The group holds the write between two *markers*, which are appends without a request id to a
//! list of their own. The markers show whether the commands were applied in order, and once. A
//! short write is in the group twice, as in a batch that repeats a line.
//!
//! Any command may fill the entry, which must leave out exactly the commands after it (ADR 8). A
//! client treats a write that was left out like any other that was not accepted.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_raft::types::NodeId;
use quorate_replica::effect::ProposeResult;
use quorate_replica::error::ProposeError;
use quorate_replica::request::{CommandEnvelope, CommandKind};
use quorate_replica::state_machine::Codec;
use quorate_replica::wire::group::{decode_results, encode_command};

use crate::check::Violation;
use crate::workload::combined::Combined;
use crate::workload::ledger::{Append, Appended, Ledger};
use crate::workload::request::PROBES;

/// The number of the list to which the markers append.
const MARKERS: u32 = PROBES.0 - 1;
/// A longer write is not repeated in its group.
const MAX_REPEATED_BYTES: usize = 256;
/// A run whose nodes accept fewer bytes of pending proposals has no groups.
pub(crate) const MIN_PENDING_BYTES: usize = 4096;

/// Puts `write` into a group. `number` must be unique within the run.
pub(crate) fn wrap(write: &CommandEnvelope, number: u64) -> CommandEnvelope {
    let marker = |value| {
        let mut body = Vec::new();
        Append { client: MARKERS, value, command: None }.encode(&mut body);
        encode_command(None, &body).expect("it has no key")
    };
    let command = encode_command(write.request_id.as_ref(), &write.body).expect("keys are short");
    let copies = if write.body.len() <= MAX_REPEATED_BYTES { 2 } else { 1 };
    let body = [marker(2 * number), command.repeat(copies).into(), marker(2 * number + 1)].concat();
    let kind = if number.is_multiple_of(2) { CommandKind::Group } else { CommandKind::Pack };
    CommandEnvelope { kind, request_id: None, body: body.into(), ..write.clone() }
}

/// Returns the outcome of the write, given the outcome of its group.
///
/// # Errors
/// If the commands were not applied in order and in one entry, or the write was applied twice.
pub(crate) fn unwrap(outcome: ProposeResult) -> Result<ProposeResult, Violation> {
    let reply = match outcome {
        Ok(reply) => reply,
        // This concerns the id that the node gave to the group. That of the write may still be good.
        Err(ProposeError::RequestIdExpired | ProposeError::SessionUnknown) => {
            return Ok(Err(ProposeError::TimedOut));
        }
        Err(error) => return Ok(Err(error)),
    };
    let results = decode_results(&reply).unwrap_or_default();
    let appended = |reply: &Bytes| Some(Combined::<Appended>::decode(reply).ok()?.builtin);
    let is_left_out = |result: &ProposeResult| *result == Err(ProposeError::EntryFull);
    let follows = |first: &Appended, last: &ProposeResult| {
        let last = last.as_ref().ok().and_then(appended);
        last.is_some_and(|last| (first.entry, first.position + 1) == (last.entry, last.position))
    };
    // After its term, a group applies nothing. The write may still be a retry.
    if let [Err(ProposeError::TermChanged { .. }), write, .., Err(_)] = &results[..] {
        return Ok(write.clone());
    }
    if let [Ok(first), write, repeats @ .., last] = &results[..]
        && results.is_sorted_by_key(is_left_out)
        && appended(first).is_some_and(|first| is_left_out(last) || follows(&first, last))
        && repeats.iter().all(|repeat| repeat.is_err() || repeat == write)
    {
        return Ok(write.clone());
    }
    Err(Violation::safety("a group is applied in order", format!("its results are {results:?}")))
}

/// Checks at the end of a run that no group was applied twice.
///
/// # Errors
/// If a marker is in its list twice.
pub(crate) fn check_final(node: NodeId, state: &Ledger) -> Result<(), Violation> {
    let mut seen = BTreeSet::new();
    match state.list(MARKERS).iter().find(|value| !seen.insert(**value)) {
        Some(value) => {
            Err(Violation::safety("no group is applied twice", format!("marker {value} on {node}")))
        }
        None => Ok(()),
    }
}
