//! An additional workload whose commands travel with the ledger's appends.
//!
//! Unlike a user's state machine, an extension sees the responses that each client receives and has
//! checks of its own. `quorate-verify` uses this to test declared machines, so that this crate does
//! not depend on them.

use std::any::Any;
use std::collections::BTreeMap;
use std::{fmt, io};

use bytes::Bytes;
use quorate_raft::types::{EntryId, Index};
use quorate_replica::state_machine::{Context, Files, OnDisk, Snapshot};

use crate::check::Violation;
use crate::check::linearizable::history::History;
use crate::disk::SimStore;
use crate::rng::Rng;
use crate::runner::profile::Limits;
use crate::workload::ledger::Append;
use crate::workload::request::ClientId;

/// The client side and the checks of an additional workload. There is one instance per run.
pub trait Extension: fmt::Debug {
    /// Creates the state machine of one node, with its state in memory.
    fn new_machine(&self) -> Box<dyn ExtensionMachine>;

    /// Creates a state machine that keeps its state in `store`. Its snapshots must equal those of
    /// the one in memory. With `None`, all runs are in memory.
    fn new_machine_on_disk(
        &self,
        _store: SimStore,
        _cache_bytes: u64,
    ) -> Option<Box<dyn ExtensionMachine>> {
        None
    }

    /// The functions that format commands and replies for the trace.
    fn formats(&self) -> Formats;

    /// Called once for each client before the run, with that client's generator.
    fn add_client(&mut self, client: ClientId, rng: &mut Rng);

    /// The command, if any, that `client` sends with `append`. It must not be empty.
    fn command(
        &mut self,
        client: ClientId,
        append: &Append,
        limits: &Limits,
        rng: &mut Rng,
    ) -> Option<Bytes>;

    /// Called when `client` sends `command` under a new request id. It may open an operation in
    /// `history`, as the process
    /// [`extension_process`](crate::workload::recorder::extension_process).
    fn on_call(&mut self, client: ClientId, command: &Bytes, history: &mut History);

    /// Checks the reply to the command in `append`, and completes the operation in `history`, if
    /// there is one.
    ///
    /// # Errors
    /// This and the methods below return the check that failed.
    fn on_reply(
        &mut self,
        client: ClientId,
        append: &Append,
        reply: &Bytes,
        history: &mut History,
    ) -> Result<(), Violation>;

    /// What a retry may get instead of `reply`, because data has been erased in this run.
    fn redacted(&self, _reply: &Bytes) -> Option<Bytes> {
        None
    }

    /// Checks a node's state machine after it has applied a batch.
    fn on_applied(&mut self, machine: &dyn ExtensionMachine) -> Result<(), Violation>;

    /// The coverage counters of this run, by name.
    fn counters(&self) -> BTreeMap<&'static str, u64> {
        BTreeMap::new()
    }

    /// Checks a node's state machine at the end of the run, when the own list of `client` has `len`
    /// values.
    fn check_final(
        &self,
        client: ClientId,
        len: u64,
        machine: &dyn ExtensionMachine,
    ) -> Result<(), Violation>;
}

/// The replicated state of an [`Extension`]. The methods correspond to those of `StateMachine`, on
/// encoded commands and replies.
pub trait ExtensionMachine: Any + Send + fmt::Debug {
    /// Draws the sizes of the machine's caches, before a start of its node. They must not affect
    /// any result.
    fn tune(&mut self, _rng: &mut Rng) {}

    /// Applies a command and returns its reply, which must not be empty.
    fn apply(&mut self, context: &Context, command: &Bytes) -> Bytes;

    /// Whether the commands of the current entry have used up its budget.
    fn is_entry_full(&self) -> bool {
        false
    }

    /// The index of the last entry that has asked for a compaction, or 0.
    fn compaction_index(&self) -> Index {
        Index(0)
    }

    /// Returns a cached reply without the data that has been erased since, if that changes it.
    fn redact(&self, _reply: &Bytes) -> Option<Bytes> {
        None
    }

    /// When the next timer is due, in milliseconds since 1970.
    fn wake_at_ms(&self) -> Option<u64>;

    /// Fires the due timers. Returns a summary of the new state, which must be equal on all nodes.
    fn wake(&mut self, context: &Context) -> Vec<u64>;

    /// Captures the state.
    fn snapshot(&self, level: u16) -> Snapshot;

    /// Replaces the state with a snapshot, which extends to the end of `source`.
    ///
    /// # Errors
    /// If the snapshot cannot be read or is invalid.
    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()>;

    /// The storage of a machine from [`Extension::new_machine_on_disk`].
    fn on_disk(&mut self) -> Option<&mut dyn OnDisk> {
        None
    }

    /// Replaces the state of a machine on disk with the files of a peer's checkpoint.
    ///
    /// # Errors
    /// As [`OnDisk::install`].
    fn install(&mut self, files: &dyn Files) -> io::Result<EntryId> {
        self.on_disk().expect("the state is on disk").install(files)
    }
}

/// How the trace shows the commands and replies of an [`Extension`].
#[derive(Copy, Clone, Debug)]
pub struct Formats {
    /// Formats an encoded command.
    pub command: fn(&Bytes) -> String,
    /// Formats an encoded reply.
    pub reply: fn(&Bytes) -> String,
}

impl Default for Formats {
    fn default() -> Formats {
        let escape = |bytes: &Bytes| bytes.escape_ascii().to_string();
        Formats { command: escape, reply: escape }
    }
}
