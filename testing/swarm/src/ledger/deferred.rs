//! Accounts for the deferred events of callers. They are counted for each machine and event, because the
//! reply to a bulk command names no instances.

use std::collections::BTreeMap;

use quorate_api::incident::WorkKind;
use quorate_api::instance::Instance;
use quorate_definition::Handler;
use quorate_machine::{BulkAction, BulkCommand, Command, Reply, Trigger};

use super::feed::Record;
use super::{Account, Address, Backlog, Check, Described, parse_address};
use crate::abstentions::{Excuse, Subject, Tally};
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
    may_be_ignored: bool,
    /// The most events that each instance may have, by its id. A deletion discards them.
    held: BTreeMap<String, u64>,
    /// The most that bulk jobs have added to each instance since `held` was read.
    held_by_any: u64,
    /// The most that deletions have discarded.
    discarded: u64,
}

/// Whether an instance has more deferred events than its description lists.
pub(super) fn has_unlisted(instance: &Instance) -> bool {
    instance.deferred_count.unwrap_or(0) > instance.deferred.len() as u64
}

impl DeferredEvents {
    fn count(&mut self, machine: &str, event: &str) -> &mut Count {
        self.open.entry((machine_named(machine), event.to_owned())).or_default()
    }

    pub(super) fn note_reply(&mut self, command: &Command, reply: &Reply, tally: &mut Tally) {
        let (proposal, event) = match (command, reply) {
            (Command::Propose(proposal), Reply::Deferred(it)) => (proposal.clone(), &it.event),
            (Command::Signed(signed), Reply::Deferred(it)) => {
                (signed.parse().expect("it was accepted").proposal, &it.event)
            }
            _ => return,
        };
        tally.offer(Subject::DeferredEvents, 1);
        let count = self.count(&proposal.machine, event);
        count.len += 1;
        *count.held.entry(proposal.id).or_default() += 1;
    }

    /// Notes that a bulk job has deferred its event for more instances.
    pub(super) fn note_job(&mut self, command: &Command, instances: u64, tally: &mut Tally) {
        if let Command::Bulk(BulkCommand { machine, action, .. }) = command
            && let BulkAction::Propose { trigger: Trigger::Event(event), .. } = action
        {
            tally.offer(Subject::DeferredEvents, instances);
            let count = self.count(machine, event);
            count.len += instances;
            count.held_by_any += instances.min(1);
        }
    }

    pub(super) fn release(
        &mut self,
        address: &Address,
        event: &str,
        record: &Record,
        tally: &mut Tally,
    ) -> Check {
        let count = self.count(address.0, event);
        ensure!(count.len > 0, ONCE, "no such event is deferred: {address:?} has {record:?}");
        count.len -= 1;
        if let Some(arrived_ms) = record.deferred_ms {
            let previous_ms =
                self.released_ms.insert((address.clone(), event.to_owned()), arrived_ms);
            ensure!(
                previous_ms <= Some(arrived_ms)
                    || tally.excuses(Excuse::ArrivalTimeReset, self.has_time_gone_back),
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
            count.may_be_ignored |= *machine == address.0 && account.may(&Handler::Ignore, event);
        }
    }

    pub(super) fn note_deletion(&mut self, address: &Address) {
        for (_, count) in self.open.iter_mut().filter(|((machine, _), _)| *machine == address.0) {
            let held = count.held.get(&address.1).unwrap_or(&0) + count.held_by_any;
            // An empty id stands for the whole machine.
            count.discarded += if address.1.is_empty() { count.len } else { held };
        }
    }

    /// Checks that each event that was not released is still deferred, waiting or an incident.
    pub(super) fn balance(
        &mut self,
        accounts: &BTreeMap<Address, Account>,
        described: &Described,
        backlog: &Backlog,
        tally: &mut Tally,
    ) -> Check {
        for ((machine, event), count) in &mut self.open {
            let instances = || described.values().filter(|it| it.machine == *machine);
            // Each run ends at rest, so a busy machine only postpones the check.
            if backlog.is_busy(machine)
                || tally.excuses(Excuse::EventsUnlisted, instances().any(has_unlisted))
            {
                continue;
            }
            let is_own = |kind, owner: &str, name: &str| {
                kind == WorkKind::DeferredEvent && owner == *machine && name == event
            };
            let deferred = instances().flat_map(|instance| {
                let own = instance.deferred.iter().filter(|it| {
                    it.event == *event && parse_address(it.actor.as_deref()).is_none()
                });
                own.map(|_| &instance.id)
            });
            // An incident in a state is that of a parent's cancellation.
            let incidents = (backlog.incidents.iter())
                .filter(|it| it.state.is_none() && is_own(it.kind, &it.machine, &it.name));
            let waits =
                || backlog.waiting.iter().filter(|it| is_own(it.kind, &it.machine, &it.name));
            let mut held = BTreeMap::new();
            for id in deferred
                .chain(incidents.map(|it| &it.instance))
                .chain(waits().map(|it| &it.instance))
            {
                *held.entry(id.clone()).or_default() += 1;
            }
            let (listed, waiting) = (held.values().sum::<u64>(), waits().count() as u64);
            ensure!(
                listed <= count.len,
                ONCE,
                "an event is listed too often: {listed} of {machine} {event} {count:?}"
            );
            let missing = (count.len - listed).saturating_sub(count.discarded);
            tally.abstain(Excuse::EventMayBeIgnored, missing);
            ensure!(
                missing == 0 || count.may_be_ignored,
                ONCE,
                "an event has vanished: {listed} of {machine} {event} {count:?}"
            );
            (count.len, count.held, count.held_by_any) = (listed, held, 0);
            // Waiting work can outlive its instance.
            count.discarded = count.discarded.min(waiting);
            count.may_be_ignored &= waiting > 0
                || accounts
                    .iter()
                    .any(|(address, it)| address.0 == *machine && it.may(&Handler::Ignore, event));
        }
        Ok(())
    }
}
