//! The state directory of a simulated disk. It is wiped, copied and rolled back together with the
//! files, and shares their faults.
//!
//! In most runs it is a model, in which a commit is atomic and durable immediately. In the others,
//! each state machine has the real store, on a simulated file system of its own (ADR 10).

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use quorate_persist::StateDir;
use quorate_persist::failure::STATE_DIR;
use quorate_raft::types::EntryId;
use quorate_replica::state_machine::OnDisk;
use quorate_store::{LsmStore, MemoryStore, Reader, Table};
use quorate_wal::StateStorage;

use super::{DatabaseDir, Fault, SimDisk, SimStore};
use crate::rng::Rng;
use crate::runner::tuning::draw_store;
use crate::workload::ledger::HEAD_KEY;

/// Where a store is damaged, which decides what meets the damage. Snapshots always do.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum StoreDamage {
    /// In old data, which some reads need.
    Cold,
    /// In data that some commands need.
    Hot,
    /// In data without which the store does not open.
    Head,
}

impl StoreDamage {
    pub(crate) const ALL: [StoreDamage; 3] =
        [StoreDamage::Cold, StoreDamage::Hot, StoreDamage::Head];

    /// The ledger reads only its head from the store, so the other two keys stand for such data.
    fn key(self) -> &'static [u8] {
        match self {
            StoreDamage::Cold => b"cold",
            StoreDamage::Hot => b"hot",
            StoreDamage::Head => HEAD_KEY,
        }
    }
}

/// The stores of a node's state machines. They always commit in the same simulator event, so they
/// act as one. Clones share their contents.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stores {
    pub(crate) ledger: MemoryStore,
    /// For the extension or the user's state machine.
    pub(crate) guest: MemoryStore,
    /// Takes the place of `guest` if the user's state machine has a database.
    pub(super) database: Option<DatabaseDir>,
    /// The files of the ledger and the guest, if real stores take the place of the two models.
    disks: Option<[SimDisk; 2]>,
    /// The marker that a node leaves when damage stops it.
    is_marked: bool,
}

impl Stores {
    pub(crate) fn deep_copy(&self) -> Stores {
        Stores {
            ledger: self.ledger.deep_copy(),
            guest: self.guest.deep_copy(),
            database: self.database.as_ref().map(DatabaseDir::deep_copy),
            disks: self.disks.as_ref().map(|disks| disks.each_ref().map(copy)),
            is_marked: self.is_marked,
        }
    }

    /// Returns the stores of the ledger and the guest for a new process. With `real`, they are real
    /// ones, whose sizes are drawn from it.
    pub(crate) fn for_process(&mut self, real: Option<Rng>) -> [SimStore; 2] {
        let Some(mut rng) = real else {
            return [self.ledger.clone(), self.guest.clone()].map(SimStore::new);
        };
        let new_disk = |_| SimDisk::new(Rng::new(rng.next_u64()));
        let disks = self.disks.get_or_insert_with(|| std::array::from_fn(new_disk));
        disks.clone().map(|disk| SimStore::new(draw_store(&mut rng).with_disk(disk)))
    }

    pub(super) fn disks(&self) -> impl Iterator<Item = &SimDisk> {
        self.disks.iter().flatten()
    }

    pub(crate) fn fail_guest_reads(&self, fails: bool) {
        self.guest.fail_reads(fails.then_some(ErrorKind::Other));
        if let Some([_, guest]) = &self.disks {
            set_fault(guest, fails.then_some(Fault::ReadError));
        }
    }

    /// Runs `write`, during which all commits fail with `error`.
    pub(crate) fn with_fault<T>(&self, error: Option<ErrorKind>, write: impl FnOnce() -> T) -> T {
        let fault =
            |error| if error == ErrorKind::StorageFull { Fault::Full } else { Fault::WriteError };
        let fail = |error: Option<ErrorKind>| {
            self.ledger.fail_commits(error);
            self.guest.fail_commits(error);
            self.disks().for_each(|disk| set_fault(disk, error.map(fault)));
        };
        fail(error);
        let result = write();
        fail(None);
        result
    }
}

fn set_fault(disk: &SimDisk, fault: Option<Fault>) {
    disk.heal();
    if let Some(fault) = fault {
        disk.set_rate(fault, 1_000);
    }
}

fn copy(disk: &SimDisk) -> SimDisk {
    let rng = disk.state().rng.clone();
    disk.fork(rng)
}

/// The checkpoint that a start would find in the real store on `disk`.
fn checkpoint_on(disk: &SimDisk) -> io::Result<EntryId> {
    Table::new(LsmStore::new(0).with_disk(copy(disk)), 0).open(Path::new(""))
}

impl SimDisk {
    pub(crate) fn has_real_stores(&self) -> bool {
        self.state().stores.as_ref().is_some_and(|stores| stores.disks.is_some())
    }

    /// Runs `write`, at a random point of which the real stores lose power. The process must end.
    pub(crate) fn interrupt_stores(&self, rng: &mut Rng, write: impl FnOnce()) {
        /// About as many as a commit takes.
        const MEAN_OPERATIONS: u64 = 12;
        let stores = self.stores().expect("the state is on disk");
        let before = stores.deep_copy();
        stores.disks().for_each(|disk| disk.crash_after(rng.exponential(MEAN_OPERATIONS)));
        write();
        stores.disks().for_each(SimDisk::crash);
        // A real node has one store. So if only the guest has committed, which it does first, the
        // power counts as lost before that.
        if let Some([ledger, guest]) = &stores.disks
            && let (Ok(ledger), Ok(guest)) = (checkpoint_on(ledger), checkpoint_on(guest))
            && guest.index > ledger.index
        {
            self.set_stores(before);
        }
    }

    /// The state directory, if there is one.
    pub(crate) fn stores(&self) -> Option<Stores> {
        self.state().stores.clone()
    }

    pub(crate) fn set_stores(&self, stores: Stores) {
        self.state().stores = Some(stores);
    }

    /// The damage in the state directory, whether or not the node has found it.
    pub(crate) fn store_damage(&self) -> Option<StoreDamage> {
        let key = self.state().stores.as_ref()?.ledger.damaged_key()?;
        StoreDamage::ALL.into_iter().find(|damage| *damage.key() == *key)
    }

    pub(crate) fn set_store_damage(&self, damage: Option<StoreDamage>) {
        if let Some(stores) = &self.state().stores {
            stores.ledger.set_damaged_key(damage.map(|damage| damage.key().into()));
        }
    }

    /// Reads the data that `damage` would hit, and returns whether that has failed.
    pub(crate) fn meets_store_damage(&self, damage: StoreDamage) -> bool {
        self.state().stores.as_ref().is_some_and(|it| it.ledger.get(damage.key()).is_err())
    }

    pub(crate) fn is_store_marked(&self) -> bool {
        self.state().stores.as_ref().is_some_and(|stores| stores.is_marked)
    }

    pub(crate) fn set_store_marked(&self, is_marked: bool) {
        if let Some(stores) = &mut self.state().stores {
            stores.is_marked = is_marked;
        }
    }

    /// What a node would find in the state directory.
    pub(crate) fn state_storage(&self) -> StateStorage {
        let Some(stores) = &self.state().stores else { return StateStorage::InMemory };
        let opened = match &stores.disks {
            Some([ledger, _]) => checkpoint_on(ledger),
            None => Table::new(stores.ledger.clone(), 0).open(Path::new("")),
        };
        StateStorage::OnDisk(opened.expect("no read fails between events"))
    }

    /// Decides whether the next write to the state directory fails.
    pub(crate) fn store_write_error(&self) -> Option<ErrorKind> {
        let mut state = self.state();
        if state.change().is_err() || state.should_fail(Fault::WriteError) {
            return Some(ErrorKind::Other);
        }
        state.check_space().err().map(|error| error.kind())
    }

    /// Decides whether the next reads from the state directory fail.
    pub(crate) fn store_read_fails(&self) -> bool {
        self.state().should_fail(Fault::ReadError)
    }
}

/// The state machine finds its stores without a path, and chooses the directory of a database.
impl StateDir for SimDisk {
    fn prepare(&self, _has_database: bool) -> io::Result<PathBuf> {
        Ok(STATE_DIR.into())
    }

    fn replace_database(&self, open: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        open(Path::new(STATE_DIR))
    }

    fn is_damaged(&self) -> io::Result<bool> {
        Ok(self.is_store_marked())
    }

    fn set_damaged(&self, is_damaged: bool) -> io::Result<()> {
        self.set_store_marked(is_damaged);
        Ok(())
    }
}
