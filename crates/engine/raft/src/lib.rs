//! The Raft consensus protocol as a deterministic state machine.
//!
//! This crate does no I/O and has no clock or threads. The caller feeds a [`Raft`] with [`Input`]s
//! (ticks, messages, completed disk writes) and carries out the [`Ready`] that it gets back
//! (messages to send, data to persist, entries to apply). The same inputs always produce the same
//! outputs, so the simulator and the model checker run exactly the code that ships. See [`Raft`]
//! for an example.
//!
//! Throughout the crate, "thesis 3.5" refers to that section of Diego Ongaro's *Consensus: Bridging
//! Theory and Practice* (Stanford, 2014), and "ADR 4" to a record in `docs/adr`. Names follow the
//! thesis and etcd-io/raft where they have one.
//!
//! # Raft on one page
//!
//! **Terms (3.3).** Time is divided into terms, each with at most one leader. Every message carries
//! a term. A node that sees a higher one adopts it and becomes a follower, and a request with a
//! lower one is rejected.
//!
//! **Elections (3.4, 3.6.1).** A follower that hears from no leader for a randomized timeout first
//! checks that it could win (pre-vote, 9.6). It then increments its term and requests votes. A node
//! votes at most once per term, and only for a candidate whose log is at least as up-to-date as its
//! own. Any two quorums overlap, so the winner has every committed entry. A leader that loses
//! contact with a quorum steps down (check-quorum, 6.2).
//!
//! **Replication (3.5).** Only the leader creates entries. Each append request names the entry that
//! precedes the new ones, and a follower rejects it unless it has that entry. By induction, two
//! logs that share an entry are identical up to it (Log Matching). After a rejection the leader
//! probes backwards until the logs match, and then pipelines appends (10.2.2). A follower only ever
//! truncates entries that conflict with the leader's.
//!
//! **Commitment (3.6.2).** An entry of the leader's own term is committed once a quorum has
//! persisted it, and that commits all earlier entries too. Entries of earlier terms are never
//! committed by counting replicas, so each leader starts its term with a no-op.
//!
//! **Durability (3.8).** A node persists its term, vote and entries before it tells others about
//! them. The [`Barrier`](ready::Barrier) type enforces this.
//!
//! **Leadership transfer (3.10).** The leader stops accepting proposals, brings its successor up to
//! date, and tells it to start an election.
//!
//! **Membership changes (4).** A membership is a log entry and takes effect as soon as it is
//! appended. Voters change by joint consensus (4.3), one change at a time. New nodes catch up as
//! non-voting learners first (4.2.1).
//!
//! **Snapshots (5).** Entries that a snapshot covers can be discarded. A follower that needs them
//! gets the snapshot instead.
//!
//! **Reads (6.4).** The leader records its commit index and confirms its leadership with a round of
//! heartbeats. The read is linearizable once that index is applied. With leases (6.4.1), the round
//! is skipped while a quorum has promised not to vote.
//!
//! # Beyond the thesis
//!
//! - **Storage faults.** Nodes survive a full disk, repair damaged entries from their peers, and
//!   detect a wiped or rolled back data directory. A new cluster forms only on request, and only if
//!   all initial members confirm that they are empty ([`bootstrap`]).
//! - **Availability.** Followers start an early election when the leader's process dies, voters
//!   help an outdated candidate catch up, and a leader with a slow disk or a low priority yields.
//! - **Time.** Each entry has a timestamp that never decreases and stays close to the clocks of a
//!   quorum.
//! - **Validation.** Messages are checked before they have any effect, so a faulty peer cannot trip
//!   an assertion.
//!
//! # Reading order
//!
//! | source | contents |
//! |---|---|
//! | `types/` | ids, entries and messages |
//! | `ready.rs`, `raft.rs` | the interface, and the term rules common to all messages |
//! | `role.rs`, `election/` | roles, elections and leadership transfer |
//! | `log/`, `replication/`, `quorum.rs` | the in-memory log, replication and commitment |
//! | `read/` | ReadIndex and leases |
//! | `membership/`, `bootstrap.rs` | joint consensus, and forming a cluster |
//! | `upgrade.rs` | taking over a cluster whose entries another release has applied |
//! | `storage/` | full, damaged and rolled back disks |
//! | `validate.rs`, `invariants.rs` | what a node checks about its peers, and about itself |
//!
//! The scripts in `golden/` show each mechanism at work, message by message.

pub mod bootstrap;
pub mod codec;
pub mod config;
mod election;
mod event;
pub mod invariants;
mod log;
pub mod membership;
pub mod quorum;
pub mod raft;
mod read;
pub mod ready;
mod replication;
mod rng;
mod role;
pub mod status;
mod storage;
pub mod types;
pub mod upgrade;
mod validate;

pub use config::Config;
pub use raft::Raft;
pub use ready::{Input, Ready};
pub use storage::stored;
pub use types::{baseline, entry, level, mac, message, snapshot};
