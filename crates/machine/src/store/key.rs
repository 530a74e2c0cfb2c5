//! The keys of the table. Numbers are big-endian, so that keys sort by them.
//!
//! | key | value |
//! |---|---|
//! | `HEAD` | the [`Head`](super::Head) |
//! | `DEFINITION` version | its author and its canonical JSON |
//! | `INSTANCE` machine, id | the [`Instance`](super::instance::Instance) |
//! | `AGE` version, state, event | the id of the instance that entered the state with the event |
//! | `DEADLINE` time, event | the machine and the id of that instance |
//! | `GROUP` machine, state, value | the number of instances, for `limit.per` |
//! | `BLOCK` number | a block of the event log |
//! | `SEGMENT` machine's name, block | a [`Segment`](super::feed::Segment) of the feed |
//! | `LANDMARK` instance, revision | the event with that revision |
//! | `REJECTION` instance, number | a rejected proposal |
//! | `SIGNATURE` expiry time, hash | nothing |
//! | `INDEX` generation, … | an entry of a [declared index](super::index::keys) |
//! | `PARKED` webhook, position | a copy of an event that the webhook has [parked](super::parked) |
//! | `STATISTICS` machine | its [`Statistics`](super::statistics::Statistics) |
//! | `START` instance | the time from which its next [duration](super::statistics) counts |
//! | `TIME_ZONES` | the rules of all [time zones](crate::time_zone) |
//! | 48 to 63 | private to [tasks](crate::task) |
//!
//! Machines and versions are given by their [`Handle`], and an instance by the event that created
//! it, which tells it from earlier instances with the same id.

use quorate_api::feed::LogPosition;
use quorate_definition::{Hash, StateId};
use quorate_store::Slice;

use super::broken_invariant;
use super::log::EventId;
use super::machine::Handle;

pub(crate) const HEAD: &[u8] = &[1];
const DEFINITION: u8 = 2;
/// Instances are looked up by every command, so the table keeps their changes in a hash table.
pub(crate) const INSTANCE: u8 = 3;
const AGE: u8 = 4;
const DEADLINE: u8 = 5;
const GROUP: u8 = 6;
const BLOCK: u8 = 7;
const SEGMENT: u8 = 8;
const LANDMARK: u8 = 9;
const REJECTION: u8 = 10;
const SIGNATURE: u8 = 11;
pub(super) const INDEX: u8 = 16;
const PARKED: u8 = 20;
const STATISTICS: u8 = 21;
const START: u8 = 22;
pub(crate) const TIME_ZONES: &[u8] = &[40];

/// Fits the longest key, that of an instance.
const MAX_KEY_BYTES: usize = 16 + quorate_definition::MAX_ID_BYTES;

#[inline(always)]
fn join(kind: u8, parts: &[&[u8]]) -> Slice {
    let (mut key, mut len) = ([kind; MAX_KEY_BYTES], 1);
    for part in parts {
        key[len..len + part.len()].copy_from_slice(part);
        len += part.len();
    }
    Slice::new(&key[..len])
}

pub(crate) fn definition(version: Handle) -> Slice {
    join(DEFINITION, &[&version.to_be_bytes()])
}

/// `id` must not be longer than a valid id.
pub(crate) fn instance(machine: Handle, id: &str) -> Slice {
    join(INSTANCE, &[&machine.to_be_bytes(), id.as_bytes()])
}

/// Returns the bounds of the instances whose id starts with `prefix` and is greater than `after`.
/// Both may be any text.
pub(crate) fn instances(machine: Handle, prefix: &str, after: Option<&str>) -> (Vec<u8>, Vec<u8>) {
    let (base, after) = (instance(machine, ""), after.unwrap_or_default().as_bytes());
    let from = [&base, &after[..after.len().min(MAX_KEY_BYTES)], &[0]].concat();
    let first = [&base, prefix.as_bytes()].concat();
    // UTF-8 has no such byte.
    let to = [&first[..], &[0xff]].concat();
    (from.clamp(first, to.clone()), to)
}

pub(crate) fn id_of(instance: &[u8]) -> &str {
    let id = instance.get(1 + size_of::<Handle>()..).and_then(|id| str::from_utf8(id).ok());
    id.unwrap_or_else(|| broken_invariant("invalid instance id"))
}

pub(crate) fn age(version: Handle, state: StateId, entered: EventId) -> Slice {
    join(AGE, &[&version.to_be_bytes(), &state.0.to_be_bytes(), &entered.0.to_be_bytes()])
}

pub(crate) fn deadline((at_ms, entered): (u64, EventId)) -> Slice {
    join(DEADLINE, &[&at_ms.to_be_bytes(), &entered.0.to_be_bytes()])
}

/// `value` is [encoded](super::index::keys::value).
pub(crate) fn group(machine: Handle, state: &str, value: &[u8]) -> Slice {
    // A path may be longer than an id.
    Slice::new(&[&[GROUP][..], &machine.to_be_bytes(), state.as_bytes(), &[0], value].concat())
}

pub(crate) fn block(number: u64) -> Slice {
    join(BLOCK, &[&number.to_be_bytes()])
}

/// A machine's events outlive it and its handle, so this key has its name.
pub(crate) fn segment(machine: &str, block: u64) -> Slice {
    join(SEGMENT, &[machine.as_bytes(), &[0], &block.to_be_bytes()])
}

pub(crate) fn landmark(instance: EventId, revision: u64) -> Slice {
    join(LANDMARK, &[&instance.0.to_be_bytes(), &revision.to_be_bytes()])
}

pub(crate) fn rejection(instance: EventId, number: u64) -> Slice {
    join(REJECTION, &[&instance.0.to_be_bytes(), &number.to_be_bytes()])
}

pub(crate) fn signature(until_ms: u64, text: Hash) -> Slice {
    join(SIGNATURE, &[&until_ms.to_be_bytes(), &text.0])
}

/// A webhook is given by the log index at which it was created.
pub(crate) fn parked(webhook: u64, LogPosition { index, sub }: LogPosition) -> Slice {
    join(PARKED, &[&webhook.to_be_bytes(), &index.to_be_bytes(), &sub.to_be_bytes()])
}

pub(crate) fn statistics(machine: Handle) -> Slice {
    join(STATISTICS, &[&machine.to_be_bytes()])
}

pub(crate) fn start(instance: EventId) -> Slice {
    join(START, &[&instance.0.to_be_bytes()])
}

/// The first key after all signatures.
pub(crate) const END: &[u8] = &[SIGNATURE + 1];

/// Returns the `u64` that a key starts with, after its kind.
pub(crate) fn first_number(key: &[u8]) -> u64 {
    let bytes = key.get(1..).and_then(<[u8]>::first_chunk);
    u64::from_be_bytes(*bytes.unwrap_or_else(|| broken_invariant("short key")))
}

/// Returns the `u64` that a key ends with.
pub(crate) fn last_number(key: &[u8]) -> u64 {
    u64::from_be_bytes(*key.last_chunk().unwrap_or_else(|| broken_invariant("short key")))
}
