//! The classes of fault that happen at a point in time. Conditions that last for a whole run (loss,
//! delay, tiny limits) are in `profile.rs`.

/// A class of scheduled fault.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Class {
    /// One node loses power. Its unsynced data may be lost.
    PowerLoss,
    /// One process dies; the operating system keeps its unsynced writes.
    Kill,
    /// A node is down for more than five election timeouts.
    Outage,
    /// The leader's host has a power failure.
    PowerLossOfLeader,
    /// All nodes lose power simultaneously.
    PowerLossOfAll,
    /// All processes die simultaneously.
    KillOfAll,
    /// One process dies again and again, each time soon after its start.
    CrashLoop,
    /// The nodes fall into two groups that cannot reach each other.
    Partition,
    /// One node is cut off in both directions.
    Isolation,
    /// The leader is cut off in both directions.
    IsolationOfLeader,
    /// One directed link is cut.
    OneWayCut,
    /// Either all messages from the leader or all messages to the leader are lost.
    OneWayIsolationOfLeader,
    /// Responses reach the leader late, when another node may already be the leader.
    LateResponses,
    /// The leader is isolated and appends many entries, while the other nodes commit fewer entries
    /// and compact their logs.
    DivergentLog,
    /// The nodes are split into two groups, and only one node is connected to both.
    Bridge,
    /// Only the links to and from one follower work. With more than three voters, the leader loses
    /// its quorum. Only that follower can then still reach a quorum, but the leader does not know
    /// this.
    QuorumLoss,
    /// Each node reaches only its two neighbours in a chain.
    Chain,
    /// The leader is isolated. Among the other nodes, only the links to and from one node work, and
    /// that node's log may be outdated.
    Constrained,
    /// One directed link is slow, or the leader's links have little bandwidth.
    SlowLink,
    /// The connections of one node are reset: the messages in flight are lost.
    Reset,
    /// Some nodes are told that the leader refuses connections, although it is running.
    FalseRefusal,
    /// The network drops all messages of one kind.
    KindLost,
    /// Large messages are dropped.
    LargeLost,
    /// Large messages from the leader are dropped.
    LargeLostOfLeader,
    /// One process stops for a while, and finds its inbox full when it resumes.
    Pause,
    /// One host is suspended for a while: the process stops and its ticks freeze, while its
    /// monotonic clock keeps running.
    Suspend,
    /// One disk stops for a while, or only its reads do.
    DiskStall,
    /// A checkpoint hangs until its node has fallen behind and installed a snapshot.
    StalledCheckpoint,
    /// One process restarts, and applies entries slowly for seconds.
    SlowReplay,
    /// One disk is slow for a while.
    SlowDisk,
    /// The leader's disk is slow for seconds, and the others are not.
    SlowDiskOfLeader,
    /// One wall clock or all of them jump by minutes, days or months, forwards or back. Sometimes
    /// an operator confirms the new time.
    WallJump,
    /// A clock changes its rate.
    ClockRate,
    /// A clock is frozen for a while.
    ClockFreeze,
    /// One node campaigns without waiting for its timeout.
    Campaign,
    /// A write fails; some of its sectors are written.
    WriteError,
    /// A sync fails, but the operating system marks the cached pages as clean. Reads return the new
    /// bytes, while the disk keeps the old bytes.
    SyncError,
    /// One disk is full for a while.
    DiskFull,
    /// A read from the disk returns an I/O error.
    ReadError,
    /// A write fails after its beginning was written.
    ShortWrite,
    /// The file system allows no change for a while.
    ReadOnly,
    /// One stored bit on a disk is flipped.
    BitRot,
    /// A write goes to the wrong offset in its file.
    Misdirect,
    /// A read returns the bytes from another offset in the file.
    MisdirectedRead,
    /// A sync reports success, but makes nothing durable.
    LostWrite,
    /// A node's disk is wiped.
    Wipe,
    /// An operator requests a leadership transfer, to a named node or to any node.
    Transfer,
    /// An operator changes the members: a new node, a promotion, a demotion, a removal.
    Members,
    /// Some nodes lose power, and entries or a snapshot on their disks are damaged. Another node
    /// always keeps an intact copy.
    Corruption,
    /// One node is rolled back to an older copy of its disk, as after a restored snapshot of a
    /// virtual machine.
    DiskRollback,
    /// A second process of a node starts on a copy of its disk.
    SecondProcess,
    /// Tests leases for stale reads: the leader is isolated and receives reads, while the other
    /// nodes elect a new leader as early as possible.
    LeaseAttack,
    /// Forged messages, which no correct node would send, are sent in the name of one member.
    Forgery,
}

/// All classes of fault that the simulator can schedule.
pub const CLASSES: [Class; 53] = [
    Class::PowerLoss,
    Class::Kill,
    Class::PowerLossOfLeader,
    Class::PowerLossOfAll,
    Class::KillOfAll,
    Class::CrashLoop,
    Class::Partition,
    Class::Isolation,
    Class::IsolationOfLeader,
    Class::OneWayCut,
    Class::OneWayIsolationOfLeader,
    Class::LateResponses,
    Class::Bridge,
    Class::QuorumLoss,
    Class::Chain,
    Class::Constrained,
    Class::SlowLink,
    Class::Reset,
    Class::KindLost,
    Class::LargeLost,
    Class::LargeLostOfLeader,
    Class::Pause,
    Class::Suspend,
    Class::DiskStall,
    Class::SlowDisk,
    Class::SlowDiskOfLeader,
    Class::WallJump,
    Class::ClockRate,
    Class::ClockFreeze,
    Class::Campaign,
    Class::WriteError,
    Class::SyncError,
    Class::DiskFull,
    Class::ReadError,
    Class::ShortWrite,
    Class::ReadOnly,
    Class::BitRot,
    Class::Misdirect,
    Class::MisdirectedRead,
    Class::LostWrite,
    Class::Wipe,
    Class::Transfer,
    Class::Members,
    Class::Corruption,
    Class::LeaseAttack,
    Class::Forgery,
    Class::Outage,
    Class::DiskRollback,
    Class::DivergentLog,
    Class::SecondProcess,
    Class::FalseRefusal,
    Class::StalledCheckpoint,
    Class::SlowReplay,
];

impl Class {
    /// The name of the counter for this class of fault.
    pub fn name(self) -> &'static str {
        match self {
            Class::PowerLoss => "power loss",
            Class::Kill => "kill",
            Class::Outage => "long outage",
            Class::PowerLossOfLeader => "power loss of the leader",
            Class::PowerLossOfAll => "power loss of all",
            Class::KillOfAll => "kill of all",
            Class::CrashLoop => "crash loop",
            Class::Partition => "partition",
            Class::Isolation => "isolation",
            Class::IsolationOfLeader => "isolation of the leader",
            Class::OneWayCut => "one-way cut",
            Class::OneWayIsolationOfLeader => "one-way isolation of the leader",
            Class::LateResponses => "late responses to a leader",
            Class::DivergentLog => "divergent log on an isolated leader",
            Class::Bridge => "bridge",
            Class::QuorumLoss => "partial partition: quorum loss",
            Class::Chain => "partial partition: chain",
            Class::Constrained => "partial partition: constrained election",
            Class::SlowLink => "slow link",
            Class::Reset => "connection reset",
            Class::FalseRefusal => "false hint that the leader has died",
            Class::KindLost => "one kind of message lost",
            Class::LargeLost => "large messages lost",
            Class::LargeLostOfLeader => "large messages of the leader lost",
            Class::Pause => "pause",
            Class::Suspend => "suspended",
            Class::DiskStall => "disk stall",
            Class::StalledCheckpoint => "checkpoint stalled",
            Class::SlowReplay => "slow replay",
            Class::SlowDisk => "disk becomes slow",
            Class::SlowDiskOfLeader => "disk of the leader becomes slow",
            Class::WallJump => "wall clock jump",
            Class::ClockRate => "clock changes its rate",
            Class::ClockFreeze => "clock freeze",
            Class::Campaign => "forced campaign",
            Class::WriteError => "disk: write error due",
            Class::SyncError => "disk: sync error due",
            Class::DiskFull => "disk: becomes full",
            Class::ReadError => "disk: read error due",
            Class::ShortWrite => "disk: short write due",
            Class::ReadOnly => "disk: becomes read-only",
            Class::BitRot => "disk: bit rot",
            Class::Misdirect => "disk: misdirected write due",
            Class::MisdirectedRead => "disk: misdirected read due",
            Class::LostWrite => "disk: lost write due",
            Class::Wipe => "wipe of a node",
            Class::Transfer => "leadership transfer",
            Class::Members => "membership change",
            Class::Corruption => "recoverable corruption",
            Class::LeaseAttack => "lease attack",
            Class::Forgery => "forged messages",
            Class::SecondProcess => "copy of a disk for a second process",
            Class::DiskRollback => "copy of a disk for a rollback",
        }
    }

    /// Whether the fault destroys synced data or makes a read return wrong data. Such faults hit
    /// fewer than half of the nodes, so each committed entry keeps an intact copy.
    pub fn damages(self) -> bool {
        matches!(
            self,
            Class::BitRot
                | Class::Misdirect
                | Class::MisdirectedRead
                | Class::LostWrite
                | Class::Wipe
        )
    }
}
