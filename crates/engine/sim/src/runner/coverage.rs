//! Coverage: the faults and their effects that must occur over many runs. The simulator proves
//! nothing about a fault that never occurs.

use crate::disk::{Fault, SimDisk};
use crate::faults::class::CLASSES;
use crate::faults::expected_of_lease_attacks;
use crate::runner::profile::DRAWN;
use crate::world::network::NetworkCounters;

/// The names of the coverage counters that must be hit at least once over many runs.
pub fn expected() -> Vec<&'static str> {
    let faults = CLASSES.iter().map(|class| class.name());
    let drawn = DRAWN.map(|(name, _)| name);
    let disk = DISK_FAULTS.map(|(_, name)| name);
    faults.chain(drawn).chain(CONSEQUENCES).chain(disk).chain(expected_of_lease_attacks()).collect()
}

/// The fault counters of a simulated disk, with their names.
pub(crate) fn of_disk(disk: &SimDisk) -> impl Iterator<Item = (&'static str, u64)> {
    DISK_FAULTS.into_iter().map(|(fault, name)| (name, disk.count(fault)))
}

/// The counters of the simulated network, with their names.
pub(crate) fn of_network(network: NetworkCounters) -> [(&'static str, u64); 9] {
    [
        ("message lost", network.lost),
        ("message duplicated", network.repeated),
        ("message delayed 100-fold", network.straggled),
        ("message dropped by a partition", network.cut),
        ("message slowed by its link", network.slowed),
        ("message lost in a reset", network.reset),
        ("message dropped by kind", network.filtered),
        ("message dropped by size", network.too_large),
        ("message sent", network.sent),
    ]
}

/// The disk faults that are counted, each with the name of its counter.
const DISK_FAULTS: [(Fault, &str); 9] = [
    (Fault::WriteError, "disk: write failed"),
    (Fault::SyncError, "disk: sync failed, page marked clean"),
    (Fault::Full, "disk: no space"),
    (Fault::ReadError, "disk: read failed"),
    (Fault::ShortWrite, "disk: short write"),
    (Fault::ReadOnly, "disk: read-only"),
    (Fault::Misdirect, "disk: write misdirected"),
    (Fault::MisdirectRead, "disk: read misdirected"),
    (Fault::SyncLie, "disk: write lost"),
];

/// The names of coverage counters. Each counts one consequence of faults, and must be hit at least
/// once over many runs.
const CONSEQUENCES: [&str; 129] = [
    "checkpoint taken",
    "checkpoint: apply held back",
    "checkpoint: no space",
    "checkpoint: still running at an install",
    "checkpoint: power lost before the store committed",
    "checkpoint: power lost after the store committed",
    "start from a checkpoint",
    "state: lost or replaced",
    "state: no space to restore",
    "state: read failed",
    "state: snapshot installed",
    "state: snapshot pinned",
    "state: unused snapshot released",
    "maintenance: damage found",
    "maintenance: segment closed",
    "maintenance: segment retired",
    "maintenance: store compacted",
    "maintenance: store repaired",
    "maintenance: stores compared",
    "real store: step of a merge",
    "real store: power lost in a commit",
    "real store: power lost in a merge",
    "store: damage failed a read",
    "store: damage failed a snapshot",
    "store: damage stopped apply",
    "store: damage left after the faults",
    "store: false report of damage",
    "store: kept while a replacement is awaited",
    "store: used again after its damage was undone",
    "stepped down: damaged store",
    "two processes of one node",
    "older of two processes stopped",
    "disk rolled back",
    "rollback undetectable",
    "stale start rejected",
    "budget full: bytes in flight to a peer",
    "budget full: bytes of proposals pending",
    "budget full: bytes uncommitted",
    "candidate caught up by a voter",
    "leader suspected after a refused connection",
    "client abandoned a request",
    "client found an expired write applied",
    "client sent a refused write as a new request",
    "client's request id expired",
    "client's write came after its term",
    "client's write came before its feature level",
    "client's write was applied in a group",
    "client's write was left out of a full entry",
    "client retried a request",
    "client retried after its key could expire",
    "clock: skew resolved",
    "clock: skew detected",
    "clock: leap ignored",
    "clock: log time ahead",
    "clock: time confirmed",
    "clock: time refused",
    "crash loop: process died again",
    "damage: repair is durable",
    "damage: entries repaired by a peer",
    "damage: entries lost",
    "damage: node repaired",
    "damage: snapshot lost",
    "damage: commit inferred from a lost snapshot",
    "disk full: leader stepped down",
    "disk full: node paused",
    "disk full: node resumed",
    "entries read back from the log",
    "feature level: an older binary stopped",
    "feature level: raised",
    "fetch of a snapshot resumed",
    "fetch of a snapshot resumed among its files",
    "fetch of a snapshot skipped a stored file",
    "stepped down: lost entries",
    "stepped down: lower priority",
    "stepped down: replaying",
    "stepped down: stalled disk",
    "stepped down: slow disk",
    "healed: all",
    "healed: only a quorum",
    "forgery: false state checksum",
    "forgery: message rejected",
    "left broken: isolated",
    "left broken: dead",
    "left broken: disk full",
    "left broken: disk stuck",
    "left broken: frozen",
    "left broken: cannot receive",
    "left broken: cannot send",
    "lease: released for a transfer",
    "lease: none, read by a round",
    "lease: read",
    "lease: vote withheld after a start",
    "lease: vote withheld",
    "log compacted",
    "members: changed",
    "members: demoted",
    "members: joint",
    "members: leader removed",
    "members: refused",
    "members: skipped id added",
    "message lost in a reset",
    "message lost",
    "message dropped by a partition",
    "message dropped by kind",
    "message duplicated",
    "message slowed by its link",
    "message delayed 100-fold",
    "message dropped by size",
    "node stopped by its disk",
    "admin request: no response from a leader",
    "power lost between write and sync",
    "slow disk",
    "snapshot installed",
    "snapshot taken",
    "start from a snapshot",
    "start refused by a failing disk",
    "start refused on a damaged disk",
    "transfer: completed",
    "transfer: timed out",
    "transfer: refused",
    "transfer: successor replaying",
    "wiped node rejoined",
    "wiped node accepted by a peer",
    "bootstrap: disk wiped",
    "bootstrap: power lost",
    "bootstrap: called by a later member",
    "all initial members of a grown cluster wiped",
    "bootstrap: new cluster after all disks were lost",
    "stalled after the loss of a quorum",
];
