//! A simulated node whose state is in a user's database (ADR 9). The power may fail directly before
//! and after each commit.

use quorate_persist::checkpoint;
use quorate_raft::types::Term;
use quorate_replica::input::Input;

use super::checkpoints::{is_unlucky, with_store_faults};
use super::{Process, Stopped};
use crate::check::Violation;
use crate::world::env::Env;

impl Process {
    /// Lets the next commit capture a snapshot for the peers.
    pub(super) fn request_export(&mut self, env: &mut Env) {
        self.is_export_wanted = true;
        if self.applier.is_valid() {
            self.applier.want_commit();
        } else {
            self.fail_export(env);
        }
    }

    pub(super) fn fail_export(&mut self, env: &mut Env) {
        if std::mem::take(&mut self.is_export_wanted) {
            self.enqueue(env, Input::SnapshotFailed);
        }
    }

    pub(super) fn commit(&mut self, env: &mut Env, term: Term) -> Result<Stopped, Violation> {
        let pending = self.applier.prepare_commit(term);
        env.checks.on_snapshot(self.pid.node, &pending.meta)?;
        let durable = checkpoint::write_commit(&self.dir, pending);
        if durable.is_ok() && is_unlucky(env) {
            env.count("database: power lost before a commit");
            return Ok(Stopped::Power);
        }
        let saved = durable.and_then(|durable| {
            with_store_faults(env, &self.disk, || durable.commit(&mut self.applier))
        });
        let saved = match saved {
            Ok(saved) => saved,
            Err(failure) => {
                self.fail_export(env);
                return Ok(self.fails(env, failure));
            }
        };
        self.compare_user_machine(env)?;
        if is_unlucky(env) {
            env.count("database: power lost after a commit");
            return Ok(Stopped::Power);
        }
        self.finish_checkpoint(env, saved);
        if std::mem::take(&mut self.is_export_wanted) {
            self.take_snapshot(env, term)?;
        }
        Ok(Stopped::No)
    }
}
