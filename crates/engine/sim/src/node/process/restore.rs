//! Loads the state of a simulated node at its start, and replaces it with a peer's snapshot. Each
//! restored state is compared with those of the other nodes.

use std::io::ErrorKind;

use quorate_persist::failure::STATE_DIR;
use quorate_persist::{Failure, SnapshotDir, state};
use quorate_raft::stored::Stored;
use quorate_raft::types::{EntryId, NodeId};
use quorate_replica::apply::Applier;
use quorate_replica::input::Input;
use quorate_wal::{LogError, StateStorage};

use super::checkpoints::{is_unlucky, with_store_faults};
use crate::check::Violation;
use crate::disk::{Fault, SimDisk};
use crate::node::process::{Process, StartError, Stopped};
use crate::workload::combined::CombinedMachine;
use crate::world::env::Env;

/// Brings the applier to the state with which the log continues. Returns the first input for the
/// replica.
pub(super) fn load(
    env: &mut Env,
    node: NodeId,
    applier: &mut Applier<CombinedMachine>,
    dir: &SnapshotDir<SimDisk>,
    storage: StateStorage,
    stored: &Stored,
) -> Result<Option<Input>, StartError> {
    let disk = &dir.disk;
    let read_errors = disk.count(Fault::ReadError);
    let mut load = || state::load(applier, dir, disk, storage, stored);
    let keeps_store = stored.snapshot_lost.is_some() || state::is_current(storage, stored);
    let loaded = if keeps_store { load() } else { with_store_faults(env, disk, load) };
    loaded.map_err(|error| match check_cause(node, disk, read_errors, error) {
        Ok(error) => StartError::Disk(error),
        Err(violation) => StartError::Violation(violation),
    })
}

/// Checks that a fault explains why a state could not be restored, and returns the error of the
/// disk. `read_errors` is how many reads had failed before the attempt.
fn check_cause(
    node: NodeId,
    disk: &SimDisk,
    read_errors: u64,
    error: LogError,
) -> Result<LogError, Violation> {
    if disk.count(Fault::ReadError) > read_errors {
        // Unlike a real one, a simulated error has no code that tells it from a state machine's.
        let source = std::io::Error::other(error);
        return Ok(LogError::Io { action: "cannot read", file: "a snapshot".to_owned(), source });
    }
    // The faults of a store have the kind `Other`.
    let is_of_machine = matches!(
        error,
        LogError::StateUnreadable { .. } | LogError::StateDamaged { .. }
    ) || matches!(&error, LogError::Io { file, source, .. } if file == STATE_DIR && source.kind() != ErrorKind::Other);
    if is_of_machine { Err(unrestorable(node, &error)) } else { Ok(error) }
}

fn unrestorable(node: NodeId, error: &dyn std::error::Error) -> Violation {
    Violation::safety("a snapshot can be restored", format!("{node}: {error}"))
}

impl Process {
    /// Checks the state that [`load`] has left, and passes its `input` to the replica.
    pub(super) fn on_loaded(
        &mut self,
        env: &mut Env,
        input: Option<Input>,
    ) -> Result<(), Violation> {
        if matches!(input, Some(Input::RestoreFull)) {
            env.count("no disk space to restore a snapshot");
        } else if self.applier.applied() != EntryId::ZERO {
            self.check_restored(env, "started from a snapshot")?;
            let resumes = matches!(input, Some(Input::CheckpointTaken { .. }));
            env.count(if resumes { "start from a checkpoint" } else { "start from a snapshot" });
        }
        if let Some(input) = input {
            self.enqueue(env, input);
        }
        Ok(())
    }

    /// Replaces the applier's state by the state in a received snapshot.
    pub(super) fn restore(&mut self, env: &mut Env, last: EntryId) -> Result<Stopped, Violation> {
        self.check_no_checkpoint(last)?;
        self.fail_export(env);
        let Process { applier, dir, disk, .. } = self;
        let node = self.pid.node;
        let read_errors = disk.count(Fault::ReadError);
        let restore = || state::restore(applier, dir, disk, last, || false);
        let input = match with_store_faults(env, disk, restore) {
            Ok(input) => input,
            Err(Failure::Fatal(error)) => {
                let error = check_cause(node, disk, read_errors, error)?;
                return Ok(self.stops(env, &error));
            }
            // The level of a snapshot is checked when its first chunk arrives.
            Err(Failure::BinaryTooOld(error)) => return Err(unrestorable(node, &*error)),
            Err(failure) => return Ok(self.fails(env, failure)),
        };
        if last != EntryId::ZERO {
            self.check_restored(env, "installed a snapshot")?;
        }
        let on_disk = self.applier.is_on_disk();
        env.count(if on_disk { "state: snapshot installed" } else { "snapshot installed" });
        env.log(node, || format!("restores the snapshot up to {last}"));
        if on_disk && is_unlucky(env) {
            return Ok(Stopped::Power);
        }
        Ok(self.report(env, input))
    }

    /// Compares the state with that of the other nodes after the same entries. `when` names the
    /// occasion in a failure message.
    fn check_restored(&mut self, env: &mut Env, when: &'static str) -> Result<(), Violation> {
        env.checks.on_restore(self.pid.node, self.applier.applied())?;
        env.checks.replay.on_state(self.pid.node, when, &self.applier)?;
        let state = self.applier.state().ledger();
        self.fingerprints_seen = state.fingerprints_len();
        if state.last() == EntryId::ZERO {
            return Ok(());
        }
        env.checks.on_state(self.pid.node, state.last().index, state.fingerprint())
    }
}
