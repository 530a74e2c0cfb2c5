//! The explorer, a model checker: a breadth-first search over every state that a small cluster of real Raft cores can reach.
//!
//! A state is all nodes with their disks, the messages in flight, and the remaining fault budgets. From each state everything that may
//! happen next is tried. The nodes are [`quorate_core::raft::Raft`] as shipped; only the disk and the network are modelled. States are
//! made of few distinct parts: each node state and each message has a number, what an event does to a node state is computed once, and
//! a state is a handful of numbers ([`state`]).
//!
//! # Equal states
//!
//! - *Time.* Timers fire when the explorer says so: a campaign, a heartbeat and the loss of a quorum may come at any moment,
//!   independent of the timers. That is more than can happen in reality, so nothing unsafe is missed. Campaigns go without a
//!   pre-vote, as if an operator had asked for them.
//! - *Randomness.* The generator only spreads timers, so it is switched off.
//! - *Numbers of writes*, which are only compared with each other. *Empty writes*, which only hold messages back until the write before
//!   them is durable, are a part of that write. In reality such messages may leave a little later, or be lost in a crash in
//!   between; here they may come later, or never.
//! - *Loss.* A message that stays in flight for ever is a lost one. An event that changes nothing at its node and sends
//!   nothing is not followed: what can happen without a message can also happen while it is in flight.
//! - *Repetition*, if it is wanted: then sent messages stay in flight and may come any number of times. The messages in
//!   flight are a set that only grows, so that a state does not remember the deliveries.
//! - *Messages that can have no effect any more* (`dead.rs`). They are forgotten.
//! - *Snapshots.* A snapshot's state is the list of all entries that it covers. A snapshot that was ever taken may come to any node at any
//!   time, whether it was offered there or not: that is more than can happen. It covers all that its node could apply.
//!
//! A search can also keep the messages that have no effect. Tests compare both kinds of search: their states, broken rules and path lengths.
//!
//! # Omissions
//!
//! The explorer does not model: turns with several inputs, writes that partly survive a crash, reads, entries that must be read back from disk,
//! snapshots of less than could be applied, pre-votes, and leaders that give up a transfer. The simulator covers all of them.

pub mod action;
mod dead;
mod disk;
pub mod event;
pub mod facts;
pub mod fingerprint;
mod frontier;
pub mod interner;
pub mod local;
mod members;
pub mod model;
mod outcomes;
pub mod parts;
mod rules;
pub mod search;
pub mod snapshot;
mod start;
pub mod state;
pub mod story;
pub mod world;
