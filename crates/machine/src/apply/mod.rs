//! The effect of each command on the registry.
//!
//! [`fire`](mod@fire) decides a proposal without changing anything, with the help of [`payload`].
//! It selects a transition, and [`chart`] works out what follows from it; [`timers`] does the same
//! for a timer, with the help of [`repeat`].
//!
//! [`define`], [`propose`], [`signed`], [`transaction`], [`create_if_missing`], [`bulk`] (with
//! [`condition`]), [`migration`], [`delete`] and [`timeout`] carry commands out.
//! All work is charged to a meter; see [`cost`].
//!
//! Every node runs this code and must store the same reply. Replies therefore hold data, never
//! message text or suggestions.

pub(crate) mod bulk;
pub(crate) mod chart;
pub(crate) mod condition;
pub(crate) mod cost;
pub(crate) mod create_if_missing;
pub(crate) mod define;
pub(crate) mod delete;
pub(crate) mod fields;
pub(crate) mod fire;
pub(crate) mod limit;
pub(crate) mod migration;
pub(crate) mod payload;
pub(crate) mod propose;
pub(crate) mod repeat;
pub(crate) mod signed;
pub(crate) mod timeout;
pub(crate) mod timers;
pub(crate) mod transaction;
pub(crate) mod webhook;

use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;

use crate::apply::propose::{Origin, Source};
use crate::command::Command;
use crate::command::error::CheckError;
use crate::command::import::ImportCommand;
use crate::command::reason::Reason;
use crate::command::reply::{DefineOutcome, Defined, InstanceState, Rejected, Reply, TableChanged};
use crate::command::table_outcome::TableOutcome;
use crate::registry::Registry;
use crate::store::instance::Loaded;
use crate::store::principals::AccessChange;

/// The most bytes of event names in a rejection. Replies are cached for retries, and large ones
/// would evict those of other clients.
const MAX_ALLOWED_BYTES: usize = 4 << 10;

impl Registry {
    /// Validates and applies a command.
    pub(crate) fn dispatch(&mut self, context: &Context, command: Command, meter: &Meter) -> Reply {
        // Callers validate commands before proposing them, but the log may contain anything. A
        // signed proposal is validated when it is parsed.
        if !matches!(command, Command::Signed(_))
            && let Err(error) = command.check()
        {
            return reject_invalid(context, &command, &error);
        }
        match command {
            Command::Define { canonical_json, hash } => self.define(context, &canonical_json, hash),
            Command::Create { machine, id, context: given } => {
                self.create(context, machine, id, given.as_deref(), Origin::default(), meter)
            }
            Command::Propose(proposal) => {
                self.propose_alone(context, &proposal, Source::Caller, meter)
            }
            Command::Import(ImportCommand::Event { proposal, original_time_ms }) => {
                self.propose_alone(context, &proposal, Source::Import(original_time_ms), meter)
            }
            Command::Import(ImportCommand::Instance {
                machine,
                id,
                context: given,
                state,
                original_time_ms,
            }) => {
                let origin = Origin { state: state.as_deref(), time_ms: original_time_ms };
                self.create(context, machine, id, given.as_deref(), origin, meter)
            }
            Command::Signed(signed) => self.propose_signed(context, &signed, meter),
            Command::Task(command) => self.apply_task_command(context, command, meter),
            Command::Transact(steps) => self.transact(context, steps, meter),
            Command::Delete { machine, id, force, etag } => {
                self.delete(context, (machine, id), force, etag, meter)
            }
            Command::Bulk(bulk) => self.bulk(context, &bulk, meter),
            Command::Drop { machine } => self.drop_machine(context, &machine),
            Command::Migrate { machine, after, version } => {
                self.migrate(context, &machine, after.as_deref(), version, meter)
            }
            Command::Access(change) => table_reply(context, self.change_access(change)),
            Command::AccessBy { change, requester } => {
                let denied = self.head.principals.authorize(&change, &requester);
                table_reply(context, denied.unwrap_or_else(|| self.change_access(change)))
            }
            Command::Webhook { name, change } => {
                table_reply(context, self.view.change_webhook(context, name, change))
            }
            Command::UpdateTimeZones(zones) => {
                self.view.update_time_zones(&zones);
                table_reply(context, TableOutcome::Done)
            }
            Command::Configure(change) => {
                self.view.head.configure(change);
                table_reply(context, TableOutcome::Done)
            }
        }
    }

    fn change_access(&mut self, change: AccessChange) -> TableOutcome {
        let outcome = self.view.head.principals.apply(change, self.view.limits.max_principals);
        if outcome == TableOutcome::Done {
            self.notify_principals();
        }
        outcome
    }
}

/// Builds the reply to a command that fails [`Command::check`].
fn reject_invalid(context: &Context, command: &Command, error: &CheckError) -> Reply {
    match command {
        Command::Define { hash, .. } => Reply::Defined(Defined {
            outcome: DefineOutcome::Invalid,
            machine: String::new(),
            version: 0,
            hash: *hash,
            index: context.entry.index.0,
            term: context.entry.term.0,
        }),
        Command::Access(_)
        | Command::AccessBy { .. }
        | Command::Webhook { .. }
        | Command::Configure(_)
        | Command::UpdateTimeZones(_) => table_reply(context, TableOutcome::Invalid),
        Command::Create { .. }
        | Command::Propose(_)
        | Command::Signed(_)
        | Command::Import(_)
        | Command::Task(_)
        | Command::Transact(_)
        | Command::Delete { .. }
        | Command::Bulk(_)
        | Command::Drop { .. }
        | Command::Migrate { .. } => reject(context, "", Reason::invalid(error), None),
    }
}

fn table_reply(context: &Context, outcome: TableOutcome) -> Reply {
    Reply::Table(TableChanged { outcome, index: context.entry.index.0, term: context.entry.term.0 })
}

pub(crate) fn reject(
    context: &Context,
    machine: &str,
    reason: Reason,
    instance: Option<InstanceState>,
) -> Reply {
    let (index, term) = (context.entry.index.0, context.entry.term.0);
    Reply::Rejected(Rejected { machine: machine.to_owned(), reason, instance, index, term })
}

pub(crate) fn machine_not_found(context: &Context, machine: &str) -> Reply {
    reject(context, machine, Reason::MachineNotFound { machine: machine.to_owned() }, None)
}

pub(crate) fn instance_not_found(context: &Context, machine: &str, id: String) -> Reply {
    reject(context, machine, Reason::InstanceNotFound { machine: machine.to_owned(), id }, None)
}

/// Describes an instance for a rejection. This is not metered: it looks at each event once, and at
/// most once per command.
pub(crate) fn state_of(Loaded { definition, instance, .. }: &Loaded<'_>) -> InstanceState {
    let allowed: Vec<&str> = definition.allowed(instance.state).collect();
    let is_small = allowed.iter().map(|event| event.len()).sum::<usize>() <= MAX_ALLOWED_BYTES;
    InstanceState {
        state: definition.state_name(instance.state).to_owned(),
        revision: instance.revision,
        version: instance.version,
        allowed: is_small.then(|| allowed.into_iter().map(str::to_owned).collect()),
    }
}
