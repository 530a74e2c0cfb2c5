//! The state directory of a simulated disk. It is a model: a commit is atomic and durable at once.
//! The directory is wiped, copied and rolled back together with the files, and shares their faults.

use std::io::ErrorKind;
use std::path::Path;

use quorate_replica::state_machine::OnDisk;
use quorate_store::{MemoryStore, Table};
use quorate_wal::StateStorage;

use super::{Fault, SimDisk};

/// The stores of a node's state machines. They always commit in the same simulator event, so they
/// act as one. Clones share their contents.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stores {
    pub(crate) ledger: MemoryStore,
    /// For the extension or the user's state machine.
    pub(crate) guest: MemoryStore,
}

impl Stores {
    pub(crate) fn deep_copy(&self) -> Stores {
        Stores { ledger: self.ledger.deep_copy(), guest: self.guest.deep_copy() }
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
