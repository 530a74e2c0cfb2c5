//! One type for both kinds of stores, so that a state machine need not know which a run has drawn.

use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use quorate_raft::types::Index;
use quorate_replica::state_machine::{Files, Pinned, Storage};
use quorate_store::{Changes, Reader, Records, Slice, Store};

/// The store of a simulated state machine: the model, or the real store on a simulated disk. Clones
/// refer to the same store.
#[derive(Clone)]
pub struct SimStore(Arc<dyn Store>);

impl SimStore {
    pub(crate) fn new(store: impl Store) -> SimStore {
        SimStore(Arc::new(store))
    }
}

impl fmt::Debug for SimStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimStore").finish_non_exhaustive()
    }
}

impl Reader for SimStore {
    fn get(&self, key: &[u8]) -> io::Result<Option<Slice>> {
        self.0.get(key)
    }

    fn records(&self, from: &[u8], to: &[u8]) -> Records<'_> {
        self.0.records(from, to)
    }

    fn step_back(&self, from: &[u8], to: &[u8]) -> io::Result<Option<Slice>> {
        self.0.step_back(from, to)
    }
}

impl Store for SimStore {
    fn open(&self, directory: &Path) -> io::Result<()> {
        self.0.open(directory)
    }

    fn view(&self) -> Arc<dyn Reader> {
        self.0.view()
    }

    fn commit(&self, changes: &mut Changes<'_>) -> io::Result<()> {
        self.0.commit(changes)
    }

    fn clear(&self) -> io::Result<()> {
        self.0.clear()
    }

    fn install(&self, files: &dyn Files) -> io::Result<()> {
        self.0.install(files)
    }
}

impl Storage for SimStore {
    fn pin(&self) -> io::Result<Arc<dyn Pinned>> {
        self.0.pin()
    }

    fn is_damaged(&self) -> bool {
        self.0.is_damaged()
    }

    fn scrub(&self) -> Option<u64> {
        self.0.scrub()
    }

    fn compact(&self, request: Index) {
        self.0.compact(request);
    }

    fn compact_step(&self) -> io::Result<bool> {
        self.0.compact_step()
    }

    fn compacted(&self) -> Index {
        self.0.compacted()
    }
}
