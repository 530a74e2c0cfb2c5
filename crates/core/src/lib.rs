//! quorate-core: the Raft protocol as a pure state machine.
//!
//! The core **knows nothing of** time, disks, sockets, threads, or the meaning of a command. Its inputs are ticks, messages and the ends of
//! writes. Its outputs are messages, writes and permissions to apply entries. The same inputs always give the same outputs, so the
//! simulator tests the code that ships.
//!
//! # The protocol in one page
//!
//! Section numbers are those of Diego Ongaro's thesis, "Consensus: Bridging Theory and Practice" (2014).
//!
//! *Terms (3.3).* Time is divided into terms, each with at most one leader. A node that sees a newer term adopts it. A node that asks in an
//! older term is told the newer one. A node writes its term and vote to disk before another node may rely on them.
//!
//! *Elections (3.4, 3.6.1, 9.6, 6.2).* A follower that hears no leader for a random time first asks whether it would win (pre-vote). Only
//! then does it raise the term, vote for itself and ask for votes. A node votes once in a term, for a candidate whose log is at least as
//! new as its own, and ignores candidates while it hears a leader. A leader steps down when no quorum has answered for an election timeout,
//! and also when its own disk has not answered for four of them while the other nodes could go on. Pre-vote and check-quorum belong
//! together: a partly isolated node cannot depose a leader, and a partly isolated leader cannot keep the others from electing a new one.
//!
//! *Replication (3.5).* Only the leader adds entries. With the entries it names the entry that must precede them. A follower that lacks
//! that entry refuses with a hint, and the leader goes back a whole term at a time until the logs agree (probe). From there on the leader
//! streams entries, with many messages unanswered (10.2.2). A follower truncates only entries that contradict the leader's log. Answers may
//! be late, repeated or out of order: then the leader learns less from them, but never something wrong.
//!
//! *Commitment (3.6.2).* An entry of the leader's own term is committed once it is on the disks of a quorum, and so are all entries before
//! it. The leader's own disk counts like any other, when its write is durable (10.2.1). The no-op at the start of each term commits the
//! entries of earlier leaders. The commit index travels with appends, up to the last entry that the message covers, and with heartbeats, up
//! to the last entry that the follower has acknowledged.
//!
//! *Reads (6.4).* A read takes the commit index and waits for a quorum to answer a heartbeat round that began after the read arrived. The
//! answers prove that no newer leader had committed anything before the read. It needs no log entry and no disk. With leases (6.4.1) a read
//! does not wait while a quorum has promised to vote for no other node.
//!
//! *Time.* Entries carry the leader's wall clock, which is kept close to the clocks of a quorum and never falls along the log. The protocol
//! itself does not depend on it. State machines use it, for example to expire data.
//!
//! *Leadership transfer (3.10).* A leader that is being stopped, or that an operator wants to replace, takes no more proposals, brings its
//! successor up to date and tells it to stand for election at once. If the successor has not taken over after an election timeout, the
//! leader takes proposals again.
//!
//! *Members (chapter 4).* A membership is an entry, in force as soon as it is in a log. Voters change through a joint membership, in which
//! a majority of the old set and a majority of the new set must agree. Only one change is under way at a time, and none begins before an
//! entry of the leader's own term is committed. Learners receive the log and never count; a learner that has caught up is promoted. Node
//! ids are never reused.
//!
//! *Durability (3.8).* [`ready::Ready`] separates messages that promise nothing from messages that depend on a write. The latter are kept
//! in the [`ready::Barrier`] of the write, and only the proof of its fsync releases them. Writes are numbered, because a term and an index
//! do not identify a write: an entry may be written, truncated and written again at the same index.
//!
//! *Snapshots (5).* Entries that a snapshot covers are removed from the log. If a follower needs them, the leader offers the snapshot. The
//! follower fetches it outside of the protocol, starts a new log after it, and replication continues from there. A snapshot covers only
//! committed entries, so it is valid in every term and may come from any node.
//!
//! *Damage.* A node never guesses which entries its disk has lost. An entry whose bytes are lost still counts by its id: the node compares
//! logs with it when it votes, does not stand for election, and neither acknowledges nor applies any entry after it until a peer has given
//! the bytes back.
//!
//! *Old copies.* A node whose data folder is an older copy holds less than it acknowledged. The leader's heartbeats or the node's peers
//! tell it so, and then it neither votes nor counts until it has caught up.
//!
//! *Memory.* The newest entries are in memory, bounded in bytes. Of all older entries the core knows only the terms. If a follower needs
//! older entries, they are read back from the log ([`ready::Fetch`]).
//!
//! # Reading order
//!
//! The modules below are declared in reading order: first the vocabulary, then the interface, then the data of a node, then its
//! behaviour. The files of data import no file of behaviour. Start with `raft.rs` if you know Raft.
//! `invariants.rs` lists on one page all rules that must hold.

// Vocabulary: ids, entries, messages, limits.
pub mod types;

pub mod level;

pub mod entry;

pub mod membership;

pub mod message;

pub mod snapshot;

pub mod config;

// Interface: inputs, outputs, status.
pub mod ready;

pub mod stored;

pub mod status;

// What a node remembers: its log, the state of its role, and the rest.
mod log;

mod damage;

mod role;

mod progress;

mod read_index;

mod state;

// The behaviour of a node. The module `raft` calls the other modules of this group.
pub mod raft;

mod claims;

mod election;

mod donation;

mod follower;

mod leader;

mod changes;

mod transfer;

mod watch;

mod fitness;

mod lease;

mod log_time;

mod install;

mod pause;

mod repair;

mod behind;

pub mod invariants;

// Pure functions, binary formats, random numbers.
pub mod quorum;

pub mod seal;

pub mod codec;

mod rng;

// Planted bugs, which prove that the checks work.
pub mod planted;
