//! Dispatches each command to the module that applies it.
//!
//! Every node runs this code and must store the same reply. Replies therefore hold data, never
//! message text or suggestions.

use std::sync::Arc;

use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;

use super::command::Command;
use super::registry::Registry;
use super::reply::{Reply, TableChanged};
use super::transaction::{apply_step, check_running, transact};
use crate::access::{AccessChange, Authenticated, SignedProposal, principal_of};
use crate::catalog::DefineOutcome;
use crate::deployment::{Defined, check_unneeded, deploy};
use crate::error::{Applied, CheckError, Reason, Rejected, TableOutcome};
use crate::events::Signature;
use crate::instance::Accepted;
use crate::transition::{
    Source, abandon_child, delete_instance, erase_incidents_later, propose_or_create,
    purge_instance,
};

impl Registry {
    pub(super) fn dispatch(&mut self, entry: &Context, command: Command, meter: &Meter) -> Reply {
        // Validate the command again, because the log may contain anything. Signed proposals are
        // skipped here: they are validated when they are parsed.
        if !matches!(command, Command::Signed(_))
            && let Err(error) = command.check()
        {
            return reject_invalid(entry, &command, &error);
        }
        if let Err(rejected) = check_running(&self.db, entry, command.machine_that_must_run()) {
            return Reply::Rejected(*rejected);
        }
        match command {
            Command::Propose(proposal) => self
                .with_apply(entry, meter, |apply| {
                    propose_or_create(apply, &proposal, Source::Caller)
                })
                .into(),
            Command::Signed(signed) => self.propose_signed(entry, &signed, meter).into(),
            Command::Create { .. } | Command::Import(_) | Command::Append(_) | Command::Task(_) => {
                self.with_apply(entry, meter, |apply| apply_step(apply, command))
            }
            Command::Transact(steps) => {
                Reply::Transacted(self.with_apply(entry, meter, |apply| transact(apply, steps)))
            }
            Command::Delete { machine, id, force, skip_undo, etag } => {
                self.with_apply(entry, meter, |apply| {
                    delete_instance(apply, machine, id, force, skip_undo, etag).into()
                })
            }
            Command::Purge { machine, id, force, skip_undo, etag } => {
                self.with_apply(entry, meter, |apply| {
                    purge_instance(apply, machine, id, force, skip_undo, etag).into()
                })
            }
            Command::Abandon { machine, id } => self.with_apply(entry, meter, |apply| {
                abandon_child(apply, &machine, &id).map(|()| Reply::Abandoned).into()
            }),
            Command::Bulk(_)
            | Command::Migrate(_)
            | Command::Repair(_)
            | Command::RetryTasks { .. } => {
                let operation = command.into_bulk_operation().expect("these commands start jobs");
                let mut jobs = self.scheduler.bulk_jobs.clone();
                let started = self.with_apply(entry, meter, |apply| jobs.start(apply, operation));
                self.view.scheduler.bulk_jobs = jobs;
                started.into()
            }
            Command::CancelJob { machine, id } => {
                let job = self.view.scheduler.bulk_jobs.cancel(&machine, id, entry.timestamp_ms);
                job.ok_or_else(|| Rejected::new(entry, &machine, Reason::JobNotFound)).into()
            }
            Command::Define(command) => {
                let author = entry.actor.as_deref().map(principal_of);
                define_reply(entry, deploy(&mut self.view.db, entry, &command, author))
            }
            Command::Drop { machine, force } => self.drop_machine(entry, &machine, force).into(),
            Command::Access(change) => table_reply(entry, self.change_access(change)),
            Command::AccessBy { change, requester } => {
                let denied = self.access.principals.authorize(&change, &requester);
                table_reply(entry, denied.unwrap_or_else(|| self.change_access(change)))
            }
            Command::UpdateTimeZones(zones) => {
                let db = &mut self.view.db;
                db.zones.update(&mut db.storage, &zones, entry.timestamp_ms);
                table_reply(entry, TableOutcome::Done)
            }
            Command::Configure(change) => {
                self.view.db.quota.configure(change);
                table_reply(entry, TableOutcome::Done)
            }
            Command::Compact => {
                self.view.db.events.compact_after(0);
                table_reply(entry, TableOutcome::Done)
            }
            Command::Watermark { is_reached } => {
                self.view.db.quota.is_watermark_reached = is_reached;
                table_reply(entry, TableOutcome::Done)
            }
            Command::SetBackupLocation { hash } => {
                self.view.backup_location = Some(hash);
                table_reply(entry, TableOutcome::Done)
            }
            Command::Suspend { machine } if self.db.catalog.get(&machine).is_none() => {
                table_reply(entry, TableOutcome::Unknown)
            }
            Command::Suspend { machine } => {
                self.view.db.suspensions.suspend(&machine);
                table_reply(entry, TableOutcome::Done)
            }
            Command::Resume { machine } => table_reply(entry, self.resume(&machine)),
            Command::PauseCluster => {
                self.view.db.suspensions.is_cluster_paused = true;
                self.with_apply(entry, meter, crate::append::note_restore);
                table_reply(entry, TableOutcome::Done)
            }
            Command::ResumeCluster => table_reply(entry, self.resume_cluster()),
            Command::Clock(command) => table_reply(entry, self.move_clock(entry, command)),
        }
    }

    fn resume_cluster(&mut self) -> TableOutcome {
        if !std::mem::take(&mut self.view.db.suspensions.is_cluster_paused) {
            return TableOutcome::Unknown;
        }
        self.view.db.events.prolong_purges(&self.view.db.storage);
        let machines: Vec<String> = self.db.tasks.machines().map(str::to_owned).collect();
        for machine in machines {
            self.view.db.tasks.note_suspension(&machine);
        }
        TableOutcome::Done
    }

    fn resume(&mut self, machine: &str) -> TableOutcome {
        if !self.view.db.suspensions.resume(machine) {
            return TableOutcome::Unknown;
        }
        self.view.db.tasks.note_suspension(machine);
        TableOutcome::Done
    }

    fn propose_signed(
        &mut self,
        entry: &Context,
        signed: &SignedProposal,
        meter: &Meter,
    ) -> Applied<Accepted> {
        let Authenticated { statement, public_key } =
            self.access.authenticate(&self.db, entry, signed)?;
        check_running(&self.db, entry, Some(&statement.proposal.machine))?;
        let signature =
            Signature { text: &signed.text, signature: &signed.signature, public_key: &public_key };
        let entry = entry.clone().with_actor(statement.by.clone());
        let result = self.with_apply(&entry, meter, |apply| {
            propose_or_create(apply, &statement.proposal, Source::Signed(signature))
        });
        // Mark the signature as used, unless the rejection is transient and the caller may retry.
        if !result.as_ref().is_err_and(|rejected| rejected.reason.code().is_transient()) {
            self.view.access.use_signature(&mut self.view.db, &signed.text, &statement);
        }
        result
    }

    fn drop_machine(&mut self, entry: &Context, name: &str, force: bool) -> Applied<Reply> {
        self.db.check_empty(entry, name)?;
        if !force {
            check_unneeded(&self.db, name).map_err(|reason| Rejected::new(entry, name, reason))?;
        }
        let machine = self.view.db.drop_machine(entry, name);
        self.view.db.tasks.drop_machine(name);
        self.view.scheduler.bulk_jobs.drop_machine(name);
        self.with_apply(entry, &Meter::default(), |apply| erase_incidents_later(apply, name, None));
        self.dropped.extend(machine.versions().map(|version| Arc::clone(&version.definition)));
        Ok(Reply::Dropped { index: entry.entry.index.0, term: entry.entry.term.0 })
    }

    fn change_access(&mut self, change: AccessChange) -> TableOutcome {
        let max_principals = self.db.limits().max_principals;
        let outcome = self.view.access.principals.apply(change, max_principals);
        if outcome == TableOutcome::Done {
            self.notify_principals();
        }
        outcome
    }
}

fn reject_invalid(entry: &Context, command: &Command, error: &CheckError) -> Reply {
    match command {
        Command::Define(_) => define_reply(entry, Defined::new(DefineOutcome::Invalid, None)),
        Command::Access(_)
        | Command::AccessBy { .. }
        | Command::Configure(_)
        | Command::Compact
        | Command::Watermark { .. }
        | Command::SetBackupLocation { .. }
        | Command::PauseCluster
        | Command::ResumeCluster
        | Command::Clock(_)
        | Command::Suspend { .. }
        | Command::Resume { .. }
        | Command::UpdateTimeZones(_) => table_reply(entry, TableOutcome::Invalid),
        Command::Create { .. }
        | Command::Propose(_)
        | Command::Signed(_)
        | Command::Import(_)
        | Command::Append(_)
        | Command::Task(_)
        | Command::Transact(_)
        | Command::Delete { .. }
        | Command::Purge { .. }
        | Command::Abandon { .. }
        | Command::Repair(_)
        | Command::Bulk(_)
        | Command::RetryTasks { .. }
        | Command::CancelJob { .. }
        | Command::Drop { .. }
        | Command::Migrate(_) => Reply::Rejected(*Rejected::new(entry, "", Reason::invalid(error))),
    }
}

fn define_reply(entry: &Context, reply: Defined) -> Reply {
    Reply::Defined(Defined { index: entry.entry.index.0, term: entry.entry.term.0, ..reply })
}

fn table_reply(entry: &Context, outcome: TableOutcome) -> Reply {
    Reply::Table(TableChanged { outcome, index: entry.entry.index.0, term: entry.entry.term.0 })
}
