//! Counts the open work of instances (tasks, timers, messages and so on), which their states and
//! contexts do not show.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::open_work::{OpenWork, kind};
use quorate_definition::TimerKind;
use quorate_definition::meter::Meter;

use super::View;
use crate::blocked::{Blocked, Status};
use crate::error::{QueryError, reading};
use crate::events::EventId;
use crate::instance::{Instance, LinkStatus, MAX_LIST_SCAN};
use crate::invocation::count_open_items;
use crate::job::Job;

const BLOCKED_KINDS: [(Status, &str); 2] =
    [(Status::Waiting, kind::WAITING_WORK), (Status::Incident, kind::INCIDENTS)];

/// The counts of in-flight messages from or to one machine.
#[derive(Default)]
struct Messages {
    /// The message count of each sending instance, which is identified by its creation event.
    by_sender: BTreeMap<EventId, u64>,
    by_receiver: BTreeMap<String, u64>,
    total: u64,
    unchecked_jobs: u64,
}

fn add(counts: &mut BTreeMap<String, u64>, kind: &str, count: u64) {
    if count > 0 {
        *counts.entry(kind.to_owned()).or_default() += count;
    }
}

impl View {
    /// Counts the open work of the instances with these `ids`, which should be one page of a list.
    ///
    /// # Errors
    /// If the machine or an instance does not exist, or the store fails.
    pub fn open_work<'a>(
        &self,
        machine: &str,
        ids: impl IntoIterator<Item = &'a str>,
    ) -> Result<OpenWork, QueryError> {
        self.db.catalog.find(machine)?;
        reading(|| {
            let messages = self.messages_of(machine);
            let mut work = OpenWork::default();
            add(&mut work.machine, kind::MESSAGES, messages.total);
            add(&mut work.machine, kind::UNCHECKED_JOBS, messages.unchecked_jobs);
            for (status, kind) in BLOCKED_KINDS {
                add(&mut work.machine, kind, self.db.blocked.len_of(machine, status));
            }
            let meter = &Meter::new(MAX_LIST_SCAN);
            for id in ids {
                let counts = self.work_of(&self.db.find(machine, id)?, &messages, meter);
                if !counts.is_empty() {
                    work.instances.insert(id.to_owned(), counts);
                }
            }
            Ok(work)
        })
    }

    /// Counts an instance's open work by kind. If the budget of `meter` runs out, every kind of
    /// work is still reported, but the counts may be too low.
    fn work_of(
        &self,
        instance: &Instance<'_>,
        messages: &Messages,
        meter: &Meter,
    ) -> BTreeMap<String, u64> {
        let Instance { id, record, definition, .. } = instance;
        let mut counts = BTreeMap::new();
        let mut count = |kind: &str, count: u64| add(&mut counts, kind, count);

        count_open_items(&self.db, instance, meter, &mut count);
        let is_awaited = instance.parent().is_some_and(|link| link.status == LinkStatus::Awaited);
        count(kind::WAITING_PARENTS, is_awaited.into());
        count(kind::DEFERRED_EVENTS, instance.deferred_len());
        let sent = messages.by_sender.get(&record.history.created());
        count(kind::MESSAGES, sent.into_iter().chain(messages.by_receiver.get(*id)).sum());

        for timer in definition.timers(&instance.configuration) {
            if !instance.is_final() && definition.timer(timer).kind != TimerKind::Retain {
                let is_running = record.timers.find(timer).is_some();
                count(if is_running { kind::TIMERS } else { kind::FIRED_TIMERS }, 1);
            }
        }
        for (status, kind) in BLOCKED_KINDS {
            if self.db.blocked.len_of(definition.name(), status) == 0 {
                continue;
            }
            for _ in Blocked::numbers(&self.db.storage, definition.name(), Some(id), status, 0) {
                count(kind, 1);
                meter.charge(1);
                if meter.is_exhausted() {
                    break;
                }
            }
        }
        counts
    }

    /// Counts the in-flight messages of a machine. This scans the queued and the waiting jobs,
    /// because messages have no index by instance.
    fn messages_of(&self, machine: &str) -> Messages {
        let storage = &self.db.storage;
        let meter = &Meter::new(MAX_LIST_SCAN);
        let mut messages = Messages::default();
        for sender in self.busy_senders(machine) {
            messages.unchecked_jobs +=
                self.db.jobs.len_of(&sender) + self.db.blocked.len_of(&sender, Status::Waiting);
            let queued = self.db.jobs.read(storage, &sender, meter).map(|job| (job, false));
            let waiting = Blocked::numbers(storage, &sender, None, Status::Waiting, 0)
                .filter_map(|number| {
                    Blocked::read(storage, &sender, Status::Waiting, number, meter)
                })
                .map(|blocked| (blocked.job, true));
            for (job, is_waiting) in queued.chain(waiting).take_while(|_| !meter.is_exhausted()) {
                messages.unchecked_jobs -= 1;
                let own_channel = job.channel();
                let (from, to, count) = match (&job, &own_channel) {
                    (Job::Drain(channel), _) => {
                        (channel.sender(), Some(channel.receiver()), channel.held_len(storage))
                    }
                    (_, Some(channel)) => {
                        let held = if is_waiting { channel.held_len(storage) } else { 0 };
                        (channel.sender(), Some(channel.receiver()), 1 + held)
                    }
                    (Job::Deliver(message) | Job::Return(message, _), None) => {
                        (message.owner().created, None, 1)
                    }
                    (_, None) => continue,
                };
                *messages.by_sender.entry(from).or_default() += count;
                let to = to.filter(|(receiver, _)| *receiver == machine);
                if let Some((_, id)) = to {
                    *messages.by_receiver.entry(id.to_owned()).or_default() += count;
                }
                if to.is_some() || sender == machine {
                    messages.total += count;
                }
            }
        }
        messages
    }

    /// Returns the machines whose queued or waiting jobs may be messages from or to `machine`.
    /// Deleted machines are included, because their definitions can no longer be checked.
    fn busy_senders(&self, machine: &str) -> BTreeSet<String> {
        let queued = self.db.jobs.machines().map(ToString::to_string);
        let waiting = self.db.blocked.counts().filter(|it| it.waiting > 0).map(|it| it.machine);
        let reaches = |name: &str| {
            self.db.catalog.get(name).is_none_or(|sender| {
                sender.versions().any(|it| it.definition.reached_machines().contains(machine))
            })
        };
        queued.chain(waiting).filter(|name| name == machine || reaches(name)).collect()
    }
}
