//! The simulated disk. A crash keeps, loses or tears (at sector boundaries) each unsynced write
//! independently of all other writes. The creation, renaming or removal of a file survives a crash
//! only after a sync of its directory. Tests can make the disk return errors, run out of space,
//! flip bits, write to the wrong place, or report a sync that it did not do.

pub mod corruption;
mod database;
mod inode;
mod sim_store;
mod stores;

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::sync::{Arc, MutexGuard, PoisonError, Weak};

use quorate_wal::disk::{Disk, LockGuard};

pub(crate) use crate::disk::database::DatabaseDir;
use crate::disk::inode::{Change, CrashEffect, Inode, SECTOR, sectors};
pub use crate::disk::sim_store::SimStore;
pub(crate) use crate::disk::stores::{StoreDamage, Stores};
use crate::rng::Rng;

/// A handle of a simulated disk. Clones refer to the same disk.
#[derive(Clone, Debug)]
pub struct SimDisk(Arc<Shared>);

#[expect(clippy::disallowed_types, reason = "a store needs a `Sync` disk, but one thread uses it")]
type Shared = std::sync::Mutex<State>;

/// An open file. Every operation on it fails after the next crash.
#[derive(Clone, Debug)]
pub struct SimFile {
    inode: usize,
    generation: u64,
}

/// A way in which the disk can misbehave.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fault {
    /// A write fails; some of its sectors may have been written.
    WriteError,
    /// A sync fails, and the system marks the pages as clean: reads return the new bytes, the disk
    /// has the old bytes, and the next sync succeeds without writing them.
    SyncError,
    /// A sync reports success and writes nothing, and no later sync writes these bytes: reads
    /// return the new bytes, the disk has the old bytes. No log can survive this fault; it can only
    /// detect the fault after the next power loss.
    SyncLie,
    /// The disk is full: no file can be created, preallocated or extended. Writes into preallocated
    /// space succeed.
    Full,
    /// A read from the disk returns an I/O error.
    ReadError,
    /// One bit of a write is stored wrongly.
    BitFlip,
    /// A write goes to another sector of the file; the right sector keeps its old bytes.
    Misdirect,
    /// An injected fault: a read returns bytes from a random sector of the file instead of the
    /// requested bytes.
    MisdirectRead,
    /// A write stores only its first sectors, and then fails.
    ShortWrite,
    /// The file system is read-only; earlier writes can still be synced.
    ReadOnly,
}

#[derive(Clone, Debug)]
struct State {
    rng: Rng,
    inodes: Vec<Inode>,
    names: BTreeMap<String, usize>,
    durable_names: BTreeMap<String, usize>,
    /// The file creations, renames and removals whose directory is not synced yet. Invariant:
    /// applying them to `durable_names` in order gives `names`.
    pending_names: Vec<(String, NameChange)>,
    locks: BTreeMap<String, Weak<()>>,
    /// The number of crashes of the disk so far. It is used to reject file handles that were opened
    /// before the last crash.
    generation: u64,
    operations: u64,
    operations_left: Option<u64>,
    stopped: bool,
    due: Vec<(Fault, u64)>,
    rates: BTreeMap<Fault, u64>,
    counts: BTreeMap<Fault, u64>,
    /// The state directory, once a state machine on disk has used it.
    stores: Option<Stores>,
}

/// The creation, renaming or removal of a file in one directory.
#[derive(Clone, Debug)]
enum NameChange {
    Insert { name: String, inode: usize },
    Rename { from: String, to: String, inode: usize },
    Remove { name: String, inode: usize },
}

impl SimDisk {
    /// An empty disk, whose random decisions come from `rng`.
    pub fn new(rng: Rng) -> SimDisk {
        SimDisk(Arc::new(Shared::new(State {
            rng,
            inodes: Vec::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            pending_names: Vec::new(),
            locks: BTreeMap::new(),
            generation: 0,
            operations: 0,
            operations_left: None,
            stopped: false,
            due: Vec::new(),
            rates: BTreeMap::new(),
            counts: BTreeMap::new(),
            stores: None,
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A copy of the disk, with synced and unsynced contents, whose random decisions come from
    /// `rng`. Locks and open files are not copied.
    #[must_use]
    pub fn fork(&self, rng: Rng) -> SimDisk {
        let mut state = self.state().clone();
        state.rng = rng;
        state.stores = state.stores.as_ref().map(Stores::deep_copy);
        state.locks.clear();
        SimDisk(Arc::new(Shared::new(state)))
    }

    /// Simulates a power loss. Each unsynced write or change of a file name is kept or lost
    /// independently. Writes may be torn at sector boundaries.
    pub fn crash(&self) {
        self.state().crash(CrashEffect::Random);
    }

    /// Simulates a power loss that undoes all unsynced changes: writes, and the creation, renaming
    /// and removal of files.
    pub fn crash_losing_all(&self) {
        self.state().crash(CrashEffect::Lost);
    }

    /// A power loss just after everything has reached the disk.
    pub fn crash_keeping_all(&self) {
        self.state().crash(CrashEffect::Kept);
    }

    /// Allows `operations` more changes and syncs. After them every call fails, until the next crash.
    pub fn crash_after(&self, operations: u64) {
        self.state().operations_left = Some(operations);
    }

    /// Undoes [`crash_after`](Self::crash_after) without a power loss, as if only the process had
    /// died. What was not synced stays so.
    pub fn resume(&self) {
        let mut state = self.state();
        state.operations_left = None;
        state.stopped = false;
    }

    /// The number of modifications and syncs performed on this disk so far.
    pub fn operations(&self) -> u64 {
        self.state().operations
    }

    /// The fault occurs once: `skipped` operations of its kind succeed, and the next operation of
    /// that kind fails.
    pub fn inject(&self, fault: Fault, skipped: u64) {
        self.state().due.push((fault, skipped));
    }

    /// The fault occurs with this probability at each operation of its kind.
    pub fn set_rate(&self, fault: Fault, per_mille: u64) {
        self.state().rates.insert(fault, per_mille);
    }

    /// Removes all faults, both the injected ones and the random ones.
    pub fn heal(&self) {
        let mut state = self.state();
        state.due.clear();
        state.rates.clear();
    }

    /// Whether any fault may still occur.
    pub fn has_faults(&self) -> bool {
        let state = self.state();
        !state.due.is_empty() || state.rates.values().any(|rate| *rate > 0)
    }

    /// Bit rot: flips one stored bit of one file. Returns false if all files are empty.
    pub fn flip_random_bit(&self, rng: &mut Rng) -> bool {
        let mut state = self.state();
        let inodes: Vec<usize> = state.names.values().copied().collect();
        let full: Vec<usize> =
            inodes.into_iter().filter(|inode| state.inodes[*inode].on_disk().len() > 0).collect();
        let Some(inode) = rng.pick(&full) else { return false };
        // Prefer a non-zero byte: damage in the unused, zero-filled end of a file would never be
        // read.
        let durable = state.inodes[*inode].on_disk();
        let from = below(rng, durable.len());
        let at = durable.next_not_zero(from).unwrap_or(from);
        state.inodes[*inode].flip_bit(at, 1 << rng.below(8));
        true
    }

    /// How often a fault has happened.
    pub fn count(&self, fault: Fault) -> u64 {
        self.state().counts.get(&fault).copied().unwrap_or(0)
    }

    /// The names of all files, including names that are not durable yet.
    pub fn names(&self) -> Vec<String> {
        self.state().names.keys().cloned().collect()
    }

    /// The contents of a file as reads see them; `None` if there is no such file.
    pub fn contents(&self, name: &str) -> Option<Vec<u8>> {
        let state = self.state();
        state.names.get(name).map(|inode| state.inodes[*inode].current().to_vec())
    }

    /// Replaces the contents of a file durably, bypassing fault injection. Tests use this to damage
    /// a file, or to copy it from another disk.
    pub fn overwrite(&self, name: &str, bytes: &[u8]) {
        let mut state = self.state();
        let inode = state.inodes.len();
        state.inodes.push(Inode::durable(bytes));
        state.names.insert(name.to_owned(), inode);
        state.durable_names.insert(name.to_owned(), inode);
    }

    /// Removes a file durably, without faults.
    pub fn delete(&self, name: &str) {
        let mut state = self.state();
        state.names.remove(name);
        state.durable_names.remove(name);
    }
}

impl Disk for SimDisk {
    type File = SimFile;

    fn create_dir(&self, _name: &str) -> io::Result<()> {
        self.state().change()
    }

    fn open(&self, name: &str) -> io::Result<SimFile> {
        let state = self.state();
        state.check_running()?;
        Ok(state.file(state.inode_of(name)?))
    }

    fn create(&self, name: &str) -> io::Result<SimFile> {
        let mut state = self.state();
        state.change()?;
        state.check_space()?;
        state.create(name)
    }

    fn read_at(&self, file: &SimFile, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut state = self.state();
        state.check_file(file)?;
        state.check_running()?;
        if state.should_fail(Fault::ReadError) {
            return Err(failure());
        }
        let current = state.inodes[file.inode].current();
        let from = position(offset)?.min(current.len());
        let got = buffer.len().min(current.len() - from);
        let from = state.read_offset(file.inode, from, got);
        state.inodes[file.inode].current().read(from, &mut buffer[..got]);
        Ok(got)
    }

    fn write_at(&self, file: &SimFile, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut state = self.state();
        state.check_file(file)?;
        state.change()?;
        let offset = position(offset)?;
        if offset + bytes.len() > state.inodes[file.inode].current().len() {
            state.check_space()?;
        }
        let broken = state.should_fail(Fault::WriteError);
        let short = !bytes.is_empty() && state.should_fail(Fault::ShortWrite);
        let (offset, bytes) = state.distort(file.inode, offset, bytes);
        if broken {
            for (at, chunk) in sectors(offset, &bytes) {
                if state.rng.chance(500) {
                    state.inodes[file.inode]
                        .apply(Change::Write { offset: at, bytes: chunk.to_vec() });
                }
            }
            return Err(failure());
        }
        if short {
            let end = offset + below(&mut state.rng, bytes.len());
            let beginning = bytes[..(end - end % SECTOR).saturating_sub(offset)].to_vec();
            state.inodes[file.inode].apply(Change::Write { offset, bytes: beginning });
            return Err(io::ErrorKind::WriteZero.into());
        }
        state.inodes[file.inode].apply(Change::Write { offset, bytes });
        Ok(())
    }

    fn allocate(&self, file: &SimFile, len: u64) -> io::Result<()> {
        let mut state = self.state();
        state.check_file(file)?;
        state.change()?;
        state.check_space()?;
        let len = position(len)?.max(state.inodes[file.inode].current().len());
        state.inodes[file.inode].apply(Change::Len(len));
        Ok(())
    }

    fn set_len(&self, file: &SimFile, len: u64) -> io::Result<()> {
        let mut state = self.state();
        state.check_file(file)?;
        state.change()?;
        state.inodes[file.inode].apply(Change::Len(position(len)?));
        Ok(())
    }

    fn len(&self, file: &SimFile) -> io::Result<u64> {
        let state = self.state();
        state.check_file(file)?;
        state.check_running()?;
        Ok(state.inodes[file.inode].current().len() as u64)
    }

    fn sync(&self, file: &SimFile) -> io::Result<()> {
        let mut state = self.state();
        state.check_file(file)?;
        state.step()?;
        if state.should_fail(Fault::SyncError) {
            state.inodes[file.inode].drop_unsynced();
            return Err(failure());
        }
        if state.should_fail(Fault::SyncLie) {
            state.inodes[file.inode].drop_unsynced();
        }
        state.inodes[file.inode].sync();
        Ok(())
    }

    fn sync_dir(&self, name: &str) -> io::Result<()> {
        let mut state = self.state();
        state.step()?;
        if state.should_fail(Fault::SyncError) {
            return Err(failure());
        }
        let pending = std::mem::take(&mut state.pending_names);
        for (directory, change) in pending {
            if directory == name {
                change.apply(&mut state.durable_names);
            } else {
                state.pending_names.push((directory, change));
            }
        }
        Ok(())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        assert!(directory(from) == directory(to), "a file stays in its directory");
        let mut state = self.state();
        state.change()?;
        let inode = state.inode_of(from)?;
        state.rename(NameChange::Rename { from: from.to_owned(), to: to.to_owned(), inode });
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.state();
        state.change()?;
        let inode = state.inode_of(name)?;
        state.rename(NameChange::Remove { name: name.to_owned(), inode });
        Ok(())
    }

    fn list(&self, name: &str) -> io::Result<Vec<String>> {
        let state = self.state();
        state.check_running()?;
        let prefix = if name.is_empty() { String::new() } else { format!("{name}/") };
        // Names are sorted, so the files of one directory are adjacent.
        let from =
            state.names.range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded));
        let within = from.map_while(|(full, _)| full.strip_prefix(&prefix));
        Ok(within.filter(|rest| !rest.contains('/')).map(str::to_owned).collect())
    }

    fn lock(&self, name: &str) -> io::Result<LockGuard> {
        let mut state = self.state();
        state.check_running()?;
        if state.should_fail(Fault::ReadOnly) {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        if state.locks.get(name).is_some_and(|lock| lock.upgrade().is_some()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let lock = Arc::new(());
        state.locks.insert(name.to_owned(), Arc::downgrade(&lock));
        if state.inode_of(name).is_err() {
            state.create(name)?;
        }
        Ok(Box::new(lock))
    }
}

impl State {
    fn crash(&mut self, outcome: CrashEffect) {
        for (_, change) in std::mem::take(&mut self.pending_names) {
            if outcome == CrashEffect::Kept
                || (outcome == CrashEffect::Random && self.rng.chance(500))
            {
                change.apply(&mut self.durable_names);
            }
        }
        self.names = self.durable_names.clone();
        for inode in &mut self.inodes {
            inode.crash(outcome, &mut self.rng);
        }
        for disk in self.stores.iter().flat_map(Stores::disks) {
            disk.state().crash(outcome);
        }
        self.locks.clear();
        self.generation += 1;
        self.operations_left = None;
        self.stopped = false;
    }

    /// Counts an operation that modifies the disk. Fails if the file system is read-only or the
    /// disk has stopped.
    fn change(&mut self) -> io::Result<()> {
        self.check_running()?;
        if self.should_fail(Fault::ReadOnly) {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        self.step()
    }

    /// Counts a modification or a sync of the disk. Fails once the number of operations allowed by
    /// `crash_after` is used up.
    fn step(&mut self) -> io::Result<()> {
        self.check_running()?;
        if let Some(left) = &mut self.operations_left {
            if *left == 0 {
                self.stopped = true;
                return self.check_running();
            }
            *left -= 1;
        }
        self.operations += 1;
        Ok(())
    }

    fn check_running(&self) -> io::Result<()> {
        if self.stopped { Err(io::Error::other(STOPPED)) } else { Ok(()) }
    }

    fn check_space(&mut self) -> io::Result<()> {
        if self.should_fail(Fault::Full) { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn check_file(&self, file: &SimFile) -> io::Result<()> {
        if file.generation == self.generation {
            Ok(())
        } else {
            Err(io::Error::other("a file that was opened before the crash"))
        }
    }

    /// Decides whether to inject `fault` into the current disk operation.
    fn should_fail(&mut self, fault: Fault) -> bool {
        if self.due.is_empty() && self.rates.is_empty() {
            return false;
        }
        let mut happens = false;
        self.due.retain_mut(|(due, skipped)| {
            if *due != fault {
                return true;
            }
            if *skipped > 0 {
                *skipped -= 1;
                return true;
            }
            happens = true;
            false
        });
        let rate = self.rates.get(&fault).copied().unwrap_or(0);
        if rate > 0 {
            happens |= self.rng.chance(rate);
        }
        if happens {
            *self.counts.entry(fault).or_default() += 1;
        }
        happens
    }

    /// The offset at which a read really starts: `from`, or a random sector if the fault
    /// `MisdirectRead` occurs. The fault is possible only if the file is at least one sector longer
    /// than the read.
    fn read_offset(&mut self, inode: usize, from: usize, len: usize) -> usize {
        let places = (self.inodes[inode].current().len() - len) / SECTOR;
        if len > 0 && places > 0 && self.should_fail(Fault::MisdirectRead) {
            return below(&mut self.rng, places + 1) * SECTOR;
        }
        from
    }

    /// Returns the offset and the bytes that a write really stores. An injected fault may flip a
    /// bit or change the offset.
    fn distort(&mut self, inode: usize, mut offset: usize, bytes: &[u8]) -> (usize, Vec<u8>) {
        let mut bytes = bytes.to_vec();
        if self.should_fail(Fault::BitFlip) && !bytes.is_empty() {
            let at = below(&mut self.rng, bytes.len());
            bytes[at] ^= 1 << self.rng.below(8);
        }
        if self.should_fail(Fault::Misdirect) {
            let sector_count =
                (self.inodes[inode].current().len().saturating_sub(bytes.len()) / SECTOR).max(1);
            offset = below(&mut self.rng, sector_count) * SECTOR;
        }
        (offset, bytes)
    }

    fn create(&mut self, name: &str) -> io::Result<SimFile> {
        if self.names.contains_key(name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let inode = self.inodes.len();
        self.inodes.push(Inode::default());
        self.rename(NameChange::Insert { name: name.to_owned(), inode });
        Ok(self.file(inode))
    }

    fn rename(&mut self, change: NameChange) {
        change.apply(&mut self.names);
        self.pending_names.push((change.directory().to_owned(), change));
    }

    fn file(&self, inode: usize) -> SimFile {
        SimFile { inode, generation: self.generation }
    }

    fn inode_of(&self, name: &str) -> io::Result<usize> {
        self.names.get(name).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl NameChange {
    fn directory(&self) -> &str {
        match self {
            NameChange::Insert { name, .. } | NameChange::Remove { name, .. } => directory(name),
            NameChange::Rename { to, .. } => directory(to),
        }
    }

    fn apply(&self, names: &mut BTreeMap<String, usize>) {
        match self {
            NameChange::Insert { name, inode } => {
                names.insert(name.clone(), *inode);
            }
            NameChange::Rename { from, to, inode } => {
                remove_name(names, from, *inode);
                names.insert(to.clone(), *inode);
            }
            NameChange::Remove { name, inode } => remove_name(names, name, *inode),
        }
    }
}

/// Removes `name` from the table of file names, but only if the name still refers to `inode`.
fn remove_name(names: &mut BTreeMap<String, usize>, name: &str, inode: usize) {
    if names.get(name) == Some(&inode) {
        names.remove(name);
    }
}

fn directory(name: &str) -> &str {
    name.rsplit_once('/').map_or("", |(directory, _)| directory)
}

fn failure() -> io::Error {
    io::Error::other("the simulated disk fails")
}

fn position(offset: u64) -> io::Result<usize> {
    usize::try_from(offset).map_err(|_| io::ErrorKind::FileTooLarge.into())
}

fn below(rng: &mut Rng, bound: usize) -> usize {
    usize::try_from(rng.below(bound as u64)).expect("a number below a length fits")
}

const STOPPED: &str = "the simulated disk has stopped";
