//! quorate-raft: the Raft protocol as a pure state machine.
//!
//! The core **knows nothing of** time, disks, sockets, threads, or the meaning of a command. Its inputs are ticks, messages and the results of disk
//! writes. Its outputs are messages, disk writes and permissions to apply entries. The same inputs always give the same outputs, so the simulator can
//! test the production code.
//!
//! # The protocol in one page
//!
//! Section numbers refer to Diego Ongaro's thesis, "Consensus: Bridging Theory and Practice" (2014).
//!
//! *Terms (3.3).* Time is divided into terms, each with at most one leader. A node that sees a newer term adopts it. If a request carries an old
//! term, the receiver replies with its newer term. A node writes its term and vote to disk before another node may rely on them.
//!
//! *Elections (3.4, 3.6.1, 9.6, 6.2).* If a follower hears from no leader for a random time, it first asks the voters whether it would win
//! (pre-vote). Only then does it raise the term, vote for itself and ask for votes. A node votes once per term, and only for a candidate whose log is
//! at least as new as its own. It ignores candidates while it hears from a leader.
//!
//! A follower whose leader refuses connections starts its pre-vote at once, because the leader's process has probably died (`election/failover.rs`).
//!
//! A leader steps down if no quorum has answered for an election timeout (check-quorum). It also steps down if its own disk hangs for four election
//! timeouts and the other nodes form a quorum without it. With pre-vote, a partly isolated node cannot depose a leader. With check-quorum, a partly
//! isolated leader cannot block the election of a new leader.
//!
//! *Replication (3.5).* Only the leader adds entries. Each append request carries the id of the entry that precedes the new entries. If the follower
//! lacks that entry, it rejects the request and returns a hint. The leader then retries with earlier entries, skipping a whole term at a time, until
//! the logs agree (probing). After that, the leader sends entries without waiting for each answer (pipelining, 10.2.2). A follower truncates only
//! entries that conflict with the leader's log. Late, duplicate or reordered answers never mislead the leader.
//!
//! *Commitment (3.6.2).* An entry of the leader's own term is committed once it is on the disks of a quorum. This also commits all earlier entries.
//! The leader counts in that quorum only after its own write is durable (10.2.1). Each leader starts its term with a no-op entry, to commit the
//! entries of earlier leaders. Append requests carry the commit index, capped at the last entry that the request covers. Heartbeats also carry it,
//! capped at the last entry that the follower has acknowledged.
//!
//! *Reads (6.4).* For a read, the leader notes its commit index, starts a new heartbeat round, and waits until a quorum answers. The answers prove
//! that no newer leader had committed anything before the read arrived. A read needs no log entry and no disk access. With leases (6.4.1), the leader
//! skips the round as long as a quorum has promised not to vote for another node.
//!
//! *Time.* Each entry has a timestamp from the leader's wall clock. The leader keeps the timestamps close to the clocks of a quorum, and they never
//! decrease along the log. The protocol itself does not depend on timestamps. State machines use them, for example to expire data.
//!
//! *Leadership transfer (3.10).* A leader transfers its leadership when it shuts down, or when an operator requests it. The leader stops accepting
//! proposals, brings its successor up to date, and tells the successor to start an election at once. If the successor has not taken over after an
//! election timeout, the leader accepts proposals again.
//!
//! *Members (chapter 4).* A membership is a log entry. It takes effect as soon as it is in a node's log. Voters change through a joint membership, in
//! which a majority of the old voters and a majority of the new voters must agree. Only one change runs at a time. A leader starts no change until an
//! entry of its own term is committed. Learners receive the log but never count in quorums. A learner that has caught up is promoted to voter. Node
//! ids are never reused.
//!
//! *Durability (3.8).* [`ready::Ready`] separates two kinds of messages: some may be sent at once, and others must wait for a disk write. The
//! [`ready::Barrier`] of a write holds the waiting messages until the fsync of that write is confirmed. Writes are numbered, because a term and an
//! index do not identify a write: an entry may be written, truncated and written again at the same index.
//!
//! *Snapshots (5).* Entries that a snapshot covers are removed from the log. If a follower needs these entries, the leader offers the snapshot. The
//! follower fetches the snapshot outside of the protocol, and continues its log after the snapshot's last entry. A snapshot covers only committed
//! entries, so it is valid in every term and may come from any node.
//!
//! *Damage.* A node never guesses which entries its disk has lost. If the content of an entry is lost, the node keeps the entry's id, and still uses
//! that id to compare logs when it votes. Until a peer has sent the content again, the node does not stand for election, and neither acknowledges nor
//! applies any later entry.
//!
//! *Lost data.* A node that starts from an empty data directory or an older copy may have forgotten entries and votes. It neither votes nor counts in
//! quorums until the other voters have committed a new entry without it, and it holds that entry. A new cluster forms only if all initial members
//! confirm that they are empty ([`bootstrap`]).
//!
//! *Memory.* The core keeps the newest entries in memory, up to a limit in bytes. For older entries it keeps only the terms. If a follower needs
//! older entries, they are read from the log on disk ([`ready::Fetch`]).
//!
//! # Reading order
//!
//! The modules below are declared in reading order: basic types, the interface, the data of a node, and the behaviour of a node. The modules that
//! define data never import the modules that implement behaviour. Start with `raft.rs` if you know Raft. `invariants.rs` lists all invariants on one
//! page.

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
mod validate;

pub use config::Config;
pub use raft::Raft;
pub use ready::{Input, Ready};
pub use storage::stored;
pub use types::{entry, level, mac, message, snapshot};
