//! The threads that look after the disk, and after the storage of a state machine on disk (ADR 9).
//!
//! - `compaction`: merges the files of the storage.
//! - `space`: measures the free space.
//! - `scrub`: reads all files at a gentle rate, to find damage early.
//! - `repair`: verifies the storage on request, and repairs it from the peers.
//!
//! Verifying and repairing compare nodes, whose files all differ. A *maintenance entry* in the log
//! makes that possible: each node takes a checkpoint at exactly that entry, and pins it for a while.

pub(super) mod compaction;
pub(super) mod repair;
pub(super) mod scrub;
pub(super) mod space;

use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_raft::types::{EntryId, Index};
use quorate_replica::state_machine::{Pinned, Snapshot};

use crate::status::StorageStatus;

/// Each pinned checkpoint may keep as much space as the state had.
const MAX_PINS: usize = 3;
/// A checkpoint stays pinned for this long after a peer has last asked for it.
const PIN_DURATION: Duration = Duration::from_secs(20);
/// The size at which the response to a scan ends, in bytes.
const PAGE_BYTES: usize = 1 << 20;

/// What the maintenance threads share with the rest of the node.
#[derive(Default)]
pub(crate) struct Shared {
    status: Mutex<StorageStatus>,
    /// The last entry of the newest complete checkpoint. A save that failed leaves a newer file.
    checkpoint: Mutex<Option<EntryId>>,
    /// The checkpoints of recent maintenance entries.
    pins: Mutex<Vec<Pin>>,
    /// The newest state that waits for the snapshot thread to hash it.
    unverified: Mutex<Option<(Index, Snapshot)>>,
    /// What the applier has last told the replica about damage.
    pub(super) is_damage_reported: AtomicBool,
    /// The index at which a quorum has outvoted this node, until it has shown that it agrees now.
    outvoted_at: Mutex<Option<Index>>,
}

struct Pin {
    index: Index,
    pinned: Arc<dyn Pinned>,
    used: Instant,
}

impl Shared {
    pub(crate) fn status(&self) -> MutexGuard<'_, StorageStatus> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn checkpoint(&self) -> Option<EntryId> {
        *self.checkpoint.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This must precede the report of the checkpoint, after which the older files are deleted.
    pub(super) fn set_checkpoint(&self, last: EntryId) {
        *self.checkpoint.lock().unwrap_or_else(PoisonError::into_inner) = Some(last);
    }

    pub(super) fn unverified(&self) -> MutexGuard<'_, Option<(Index, Snapshot)>> {
        self.unverified.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn outvoted_at(&self) -> MutexGuard<'_, Option<Index>> {
        self.outvoted_at.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pins(&self) -> MutexGuard<'_, Vec<Pin>> {
        self.pins.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add_pin(&self, index: Index, pinned: Arc<dyn Pinned>) {
        let mut pins = self.pins();
        // A peer may be in the middle of a repair from the oldest one.
        pins.sort_by_key(|pin| std::cmp::Reverse(pin.used));
        pins.truncate(MAX_PINS - 1);
        pins.push(Pin { index, pinned, used: Instant::now() });
    }

    pub(super) fn release_pins(&self) {
        self.pins().clear();
    }

    fn expire_pins(&self) {
        self.pins().retain(|pin| pin.used.elapsed() < PIN_DURATION);
    }

    /// Answers the scan of a peer that is repairing its storage.
    pub(super) fn scan(&self, index: Index, from: &[u8], to: &[u8]) -> Option<Vec<(Bytes, Bytes)>> {
        let pinned = self.pins().iter_mut().find(|pin| pin.index == index).map(|pin| {
            pin.used = Instant::now();
            Arc::clone(&pin.pinned)
        })?;
        let page = pinned.scan(from, Some(to), PAGE_BYTES).ok()?;
        Some(page.into_iter().map(|(key, value)| (key.into(), value.into())).collect())
    }
}

/// Lets a thread sleep until the other end of the channel is dropped.
pub(super) struct Sleeper(pub(super) mpsc::Receiver<()>);

impl Sleeper {
    /// Returns false if the thread must exit.
    fn sleep(&self, duration: Duration) -> bool {
        self.0.recv_timeout(duration) == Err(RecvTimeoutError::Timeout)
    }
}
