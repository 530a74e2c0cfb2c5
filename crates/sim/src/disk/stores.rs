//! The state directory of a simulated disk. It is a model: a commit is atomic and durable at once.
//! The directory is wiped, copied and rolled back together with the files, and shares their faults.

use std::io::ErrorKind;
use std::path::Path;

use quorate_replica::state_machine::OnDisk;
use quorate_store::{MemoryStore, Reader, Table};
use quorate_wal::StateStorage;

use super::{Fault, SimDisk};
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
    /// The marker that a node leaves when damage stops it.
    is_marked: bool,
}

impl Stores {
    pub(crate) fn deep_copy(&self) -> Stores {
        Stores {
            ledger: self.ledger.deep_copy(),
            guest: self.guest.deep_copy(),
            is_marked: self.is_marked,
        }
    }

    /// Runs `write`, during which all commits fail with `error`.
    pub(crate) fn with_fault<T>(&self, error: Option<ErrorKind>, write: impl FnOnce() -> T) -> T {
        let fail = |error| [&self.ledger, &self.guest].map(|store| store.fail_commits(error));
        fail(error);
        let result = write();
        fail(None);
        result
    }
}

impl SimDisk {
    /// The state directory, if there is one.
    pub(crate) fn stores(&self) -> Option<Stores> {
        self.0.borrow().stores.clone()
    }

    pub(crate) fn set_stores(&self, stores: Stores) {
        self.0.borrow_mut().stores = Some(stores);
    }

    /// The damage in the state directory, whether or not the node has found it.
    pub(crate) fn store_damage(&self) -> Option<StoreDamage> {
        let key = self.0.borrow().stores.as_ref()?.ledger.damaged_key()?;
        StoreDamage::ALL.into_iter().find(|damage| *damage.key() == *key)
    }

    pub(crate) fn set_store_damage(&self, damage: Option<StoreDamage>) {
        if let Some(stores) = &self.0.borrow().stores {
            stores.ledger.set_damaged_key(damage.map(|damage| damage.key().into()));
        }
    }

    /// Reads the data that `damage` would hit, and returns whether that has failed.
    pub(crate) fn meets_store_damage(&self, damage: StoreDamage) -> bool {
        self.0.borrow().stores.as_ref().is_some_and(|it| it.ledger.get(damage.key()).is_err())
    }

    pub(crate) fn is_store_marked(&self) -> bool {
        self.0.borrow().stores.as_ref().is_some_and(|stores| stores.is_marked)
    }

    pub(crate) fn set_store_marked(&self, is_marked: bool) {
        if let Some(stores) = &mut self.0.borrow_mut().stores {
            stores.is_marked = is_marked;
        }
    }

    /// What a node would find in the state directory.
    pub(crate) fn state_storage(&self) -> StateStorage {
        let Some(stores) = &self.0.borrow().stores else { return StateStorage::InMemory };
        let opened = Table::new(stores.ledger.clone(), 0).open(Path::new(""));
        StateStorage::OnDisk(opened.expect("no read fails between events"))
    }

    /// Decides whether the next write to the state directory fails.
    pub(crate) fn store_write_error(&self) -> Option<ErrorKind> {
        let mut state = self.0.borrow_mut();
        if state.change().is_err() || state.should_fail(Fault::WriteError) {
            return Some(ErrorKind::Other);
        }
        state.check_space().err().map(|error| error.kind())
    }

    /// Decides whether the next reads from the state directory fail.
    pub(crate) fn store_read_fails(&self) -> bool {
        self.0.borrow_mut().should_fail(Fault::ReadError)
    }
}
