//! A simulated node whose state is in a user's database (ADR 9). The power may fail directly before
//! and after each commit.

use std::io;
use std::path::Path;

use quorate_raft::types::Term;
use quorate_replica::apply::PendingCommit;
use quorate_replica::input::Input;
use quorate_wal::{LogError, Outgoing, SnapshotWriter};

use super::checkpoints::{is_unlucky, store_error};
use super::{Process, Stopped};
use crate::check::Violation;
use crate::disk::SimDisk;
use crate::world::env::Env;

impl Process {
    /// Empties the database, if there is one. The state machine chooses the new directory.
    pub(super) fn replace_database(&mut self) -> io::Result<()> {
        if self.applier.has_database() {
            self.applier.replace_database(Path::new("state"))?;
        }
        Ok(())
    }

    /// Lets the next commit capture a snapshot for the peers.
    pub(super) fn request_export(&mut self, env: &mut Env) {
        self.snapshots.is_export_wanted = true;
        if self.applier.is_valid() {
            self.applier.want_commit();
        } else {
            self.fail_export(env);
        }
    }

    pub(super) fn fail_export(&mut self, env: &mut Env) {
        if std::mem::take(&mut self.snapshots.is_export_wanted) {
            self.enqueue(env, Input::SnapshotFailed);
        }
    }

    pub(super) fn commit(&mut self, env: &mut Env, term: Term) -> Result<Stopped, Violation> {
        let PendingCommit { meta, write, .. } = self.applier.prepare_commit(term);
        env.checks.on_snapshot(self.pid.node, &meta)?;
        let options = self.snapshot_options(env);
        let written = SnapshotWriter::begin_checkpoint(self.disk.clone(), options, meta.clone())
            .and_then(|writer| writer.fill(write)?.finish());
        let name = match written {
            Ok(name) => name,
            Err(LogError::Full { .. }) => {
                self.fail_export(env);
                return Ok(self.checkpoint_full(env));
            }
            Err(error) => return Ok(self.stops(env, &error)),
        };
        if is_unlucky(env) {
            env.count("database: power lost before a commit");
            return Ok(Stopped::Power);
        }
        if let Err(error) = self.write_store(env, |node| node.applier.commit(&meta)) {
            return Ok(self.stops(env, &store_error(error)));
        }
        env.log(self.pid.node, || format!("commits its database up to {}", meta.last));
        self.compare_user_machine(env)?;
        if is_unlucky(env) {
            env.count("database: power lost after a commit");
            return Ok(Stopped::Power);
        }
        env.count("checkpoint taken");
        self.disk.set_store_marked(false);
        self.enqueue(env, Input::CheckpointTaken { name });
        self.request_compaction(env, self.applier.compaction());
        if std::mem::take(&mut self.snapshots.is_export_wanted) {
            self.take_snapshot(env, term)?;
        }
        Ok(Stopped::No)
    }

    /// Offers the snapshot that has been written to the peers.
    pub(super) fn finish_export(
        &mut self,
        env: &mut Env,
        writer: SnapshotWriter<SimDisk>,
    ) -> Stopped {
        match writer.finish_unnamed() {
            Ok(file) => {
                let name = file.name();
                self.snapshots.exports.insert(name.last, Outgoing::File(file));
                self.enqueue(env, Input::SnapshotTaken { name });
                Stopped::No
            }
            Err(error) => self.snapshot_failed(env, &error),
        }
    }
}
