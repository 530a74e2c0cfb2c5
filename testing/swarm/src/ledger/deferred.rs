//! Accounts for the deferred events of callers. They are counted for each machine and event, because the
//! reply to a bulk command names no instances.

use std::collections::BTreeMap;

use quorate_api::incident::WorkKind;
use quorate_api::instance::Instance;
use quorate_definition::Handler;
use quorate_machine::{BulkAction, BulkCommand, Command, Reply, Trigger};

use super::feed::Record;
use super::{Account, Address, Backlog, Check, Described, parse_address};
use crate::definitions::machine_named;

const ONCE: &str = "each deferred event is released once and in order";

#[derive(Clone, Debug, Default)]
pub(super) struct DeferredEvents {
    open: BTreeMap<(&'static str, String), Count>,
    /// For each instance and event, when the last one that was released had arrived.
    released_ms: BTreeMap<(Address, String), u64>,
    /// After a restore, the times of arrival no longer give the order.
    pub(super) has_time_gone_back: bool,
}

#[derive(Clone, Debug, Default)]
struct Count {
    len: u64,
    is_excused: bool,
}

/// Whether an instance has more deferred events than its description lists.
pub(super) fn has_unlisted(instance: &Instance) -> bool {
    instance.deferred_count.unwrap_or(0) > instance.deferred.len() as u64
}

impl DeferredEvents {
    fn count(&mut self, machine: &str, event: &str) -> &mut Count {
        self.open.entry((machine_named(machine), event.to_owned())).or_default()
    }

    pub(super) fn note_reply(&mut self, command: &Command, reply: &Reply) {
        match (command, reply) {
            (Command::Propose(proposal), Reply::Deferred(it)) => {
                self.count(&proposal.machine, &it.event).len += 1
            }
            (Command::Signed(signed), Reply::Deferred(it)) => {
                self.count(&signed.parse().expect("it was accepted").proposal.machine, &it.event)
                    .len += 1
            }
            _ => {}
        }
    }

    /// Notes that a bulk job has deferred its event for more instances.
    pub(super) fn note_job(&mut self, command: &Command, instances: u64) {
        if let Command::Bulk(BulkCommand { machine, action, .. }) = command
            && let BulkAction::Propose { trigger: Trigger::Event(event), .. } = action
        {
            self.count(machine, event).len += instances;
        }
    }

    pub(super) fn release(&mut self, address: &Address, event: &str, record: &Record) -> Check {
        let count = self.count(address.0, event);
        ensure!(count.len > 0, ONCE, "no such event is deferred: {address:?} has {record:?}");
        count.len -= 1;
        if let Some(arrived_ms) = record.deferred_ms.filter(|_| !self.has_time_gone_back) {
            let previous_ms =
                self.released_ms.insert((address.clone(), event.to_owned()), arrived_ms);
            ensure!(
                previous_ms <= Some(arrived_ms),
                ONCE,
                "an event was overtaken: {address:?} has {record:?}"
            );
        }
        Ok(())
    }

    pub(super) fn discard(&mut self, address: &Address, event: &str) {
        let count = self.count(address.0, event);
        count.len = count.len.checked_sub(1).expect("only an event that was deferred is discarded");
    }

    pub(super) fn note_state(&mut self, address: &Address, account: &Account) {
        for ((machine, event), count) in &mut self.open {
            count.is_excused |= *machine == address.0 && account.may(&Handler::Ignore, event);
        }
    }

    pub(super) fn note_deletion(&mut self, address: &Address) {
        for ((machine, _), count) in &mut self.open {
            count.is_excused |= *machine == address.0;
        }
    }

    /// Checks that each event that was not released is still deferred, waiting or an incident.
    pub(super) fn balance(
        &mut self,
        accounts: &BTreeMap<Address, Account>,
        described: &Described,
        backlog: &Backlog,
    ) -> Check {
        for ((machine, event), count) in &mut self.open {
            let instances = || described.values().filter(|it| it.machine == *machine);
            if backlog.is_busy(machine) || instances().any(has_unlisted) {
                continue;
            }
            let is_own = |kind, owner: &str, name: &str| {
                kind == WorkKind::DeferredEvent && owner == *machine && name == event
            };
            let deferred = instances()
                .flat_map(|it| &it.deferred)
                .filter(|it| it.event == *event && parse_address(it.actor.as_deref()).is_none());
            // An incident in a state is that of a parent's cancellation.
            let incidents = (backlog.incidents.iter())
                .filter(|it| it.state.is_none() && is_own(it.kind, &it.machine, &it.name));
            let waiting =
                backlog.waiting.iter().filter(|it| is_own(it.kind, &it.machine, &it.name)).count();
            let listed = (deferred.count() + incidents.count() + waiting) as u64;
            ensure!(
                listed <= count.len,
                ONCE,
                "an event is listed too often: {listed} of {machine} {event} {count:?}"
            );
            ensure!(
                listed == count.len || count.is_excused,
                ONCE,
                "an event has vanished: {listed} of {machine} {event} {count:?}"
            );
            count.len = listed;
            count.is_excused &= waiting > 0
                || accounts
                    .iter()
                    .any(|(address, it)| address.0 == *machine && it.may(&Handler::Ignore, event));
        }
        Ok(())
    }
}
