//! Checks the feed of a whole run, after everything has come to rest.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::history::{HistoryKind, HistoryRecord};
use quorate_api::relations::{EventCause, EventCauseKind};
use quorate_machine::{EventFilter, Registry};
use quorate_sim::check::Violation;
use serde_json::Value;

use super::Counters;
use super::commands::Key;
use super::definitions::{Definitions, ECHO, LEAF, LISTENER, MACHINES, MIDDLE, TALKER, TASK, TOP};
use super::node::unreadable;

const ONCE_AND_IN_ORDER: &str = "each message is delivered once and in order";
const TOLD_ONCE: &str = "each parent is told once, after its children have ended";

/// The messages from one talker to one listener, by the revisions with which they were sent.
#[derive(Default, Debug)]
struct Channel {
    sent: BTreeSet<u64>,
    delivered: Vec<u64>,
    rejected: usize,
}

/// One stay of a parent in `Working`.
#[derive(Default, Debug)]
struct Round {
    /// The revision with which it has entered.
    revision: u64,
    version: u64,
    items: u64,
    /// The children of each machine, and whether each has ended.
    children: BTreeMap<Key, bool>,
    /// The work whose outcome it has got.
    told: BTreeSet<String>,
}

struct Checker<'a> {
    definitions: &'a Definitions,
    abandoned: &'a BTreeSet<Key>,
    channels: BTreeMap<(String, String), Channel>,
    /// A parent that has migrated has no round until it enters `Working` again.
    rounds: BTreeMap<Key, Round>,
    parents: BTreeMap<Key, Key>,
    counters: Counters,
}

/// Returns the coverage counters.
pub(super) fn check(
    registry: &Registry,
    definitions: &Definitions,
    abandoned: &BTreeSet<Key>,
) -> Result<Counters, Violation> {
    let (channels, rounds, parents, counters) = Default::default();
    let mut checker = Checker { definitions, abandoned, channels, rounds, parents, counters };
    let mut after =
        registry.feed_start(&EventFilter::default()).map(|it| it.log).unwrap_or_default();
    while registry.feed_end().is_some_and(|end| after < end.log) {
        let page = registry.feed_after(after, &EventFilter::default(), 1_000);
        let page = page.map_err(|it| unreadable(&it))?;
        after = page.through.log;
        for event in page.events.iter().filter(|event| !event.id.is_empty()) {
            checker.follow(&key(&event.machine, &event.id), &event.record())?;
        }
    }
    for (pair, channel) in &checker.channels {
        let rejected = channel.rejected + count_unhandled_rejections(registry, pair)?;
        if channel.delivered.len() + rejected != channel.sent.len() {
            return Err(Violation::safety(ONCE_AND_IN_ORDER, format!("{pair:?}: {channel:?}")));
        }
    }
    Ok(checker.counters)
}

/// Above the watermark, a talker that is in a loop takes no transition for `send.rejected`. The event
/// is then only in its history.
fn count_unhandled_rejections(
    registry: &Registry,
    (talker, listener): &(String, String),
) -> Result<usize, Violation> {
    let page = registry.history(TALKER, talker, None, usize::MAX).map_err(|it| unreadable(&it))?;
    let is_unhandled = |record: &&HistoryRecord<String>| {
        matches!(&record.kind, HistoryKind::Rejected { event: Some(event), .. } if event == "send.rejected")
            && record.data.as_ref().is_some_and(|data| {
                serde_json::from_str::<Value>(data).is_ok_and(|data| data["id"] == **listener)
            })
    };
    Ok(page.records.iter().filter(is_unhandled).count())
}

fn key(machine: &str, id: &str) -> Key {
    (MACHINES.into_iter().find(|it| *it == machine).expect("there are no others"), id.to_owned())
}

fn field(record: &HistoryRecord<String>, name: &str) -> Value {
    record.context.as_ref().and_then(|context| context.get(name)).cloned().unwrap_or_default()
}

impl Checker<'_> {
    fn count(&mut self, name: &'static str) {
        *self.counters.entry(name).or_default() += 1;
    }

    fn follow(&mut self, instance: &Key, record: &HistoryRecord<String>) -> Result<(), Violation> {
        let event =
            if let HistoryKind::Committed { event, .. } = &record.kind { event } else { "" };
        let result = match instance.0 {
            TALKER | LISTENER => self.follow_message(instance, event, record),
            ECHO => {
                if record.cause.is_some() {
                    self.count("loop of messages");
                }
                Ok(())
            }
            _ => self
                .follow_child(instance, event, record)
                .and_then(|()| self.follow_parent(instance, event, record)),
        };
        result.map_err(|rule| {
            let round = self.parents.get(instance).and_then(|parent| self.rounds.get(parent));
            let rounds = [self.rounds.get(instance), round];
            Violation::safety(rule, format!("{instance:?} has {record:?}, in {rounds:?}"))
        })
    }

    fn follow_message(
        &mut self,
        (_, id): &Key,
        event: &str,
        record: &HistoryRecord<String>,
    ) -> Result<(), &'static str> {
        let receiver = || field(record, "to").as_str().unwrap_or_default().to_owned();
        match (event, &record.cause) {
            ("tell", _) => {
                self.channels
                    .entry((id.clone(), receiver()))
                    .or_default()
                    .sent
                    .insert(record.revision);
            }
            ("send.rejected", _) => {
                self.channels.entry((id.clone(), receiver())).or_default().rejected += 1;
                self.count("message rejected");
            }
            ("hear", Some(EventCause { id: sender, revision, .. })) => {
                let channel = self.channels.entry((sender.clone(), id.clone())).or_default();
                if !channel.sent.contains(revision) || channel.delivered.last() >= Some(revision) {
                    return Err(ONCE_AND_IN_ORDER);
                }
                channel.delivered.push(*revision);
                self.count(if record.deferred_ms.is_some() {
                    "message deferred"
                } else {
                    "message delivered"
                });
            }
            ("hear", None) => return Err("each event of a message names its cause"),
            _ => {}
        }
        Ok(())
    }

    fn follow_child(
        &mut self,
        child: &Key,
        event: &str,
        record: &HistoryRecord<String>,
    ) -> Result<(), &'static str> {
        let cause = record.cause.as_ref().filter(|cause| cause.kind == EventCauseKind::Parent);
        if let (HistoryKind::Created { .. }, Some(cause)) = (&record.kind, cause) {
            return self.follow_creation(child, cause);
        }
        if event == "cancel" && cause.is_some() {
            self.count("child cancelled");
        }
        let is_deleted = matches!(record.kind, HistoryKind::Deleted { .. });
        if (is_deleted || matches!(target(record), Some("Done" | "Failed")))
            && let Some(parent) = self.parents.remove(child)
        {
            if is_deleted {
                self.count("child deleted");
            }
            let round = self.rounds.get_mut(&parent);
            if let Some(has_ended) = round.and_then(|round| round.children.get_mut(child)) {
                *has_ended = true;
            }
        }
        Ok(())
    }

    fn follow_creation(&mut self, child: &Key, cause: &EventCause) -> Result<(), &'static str> {
        let parent = key(&cause.machine, &cause.id);
        self.count(if parent.0 == MIDDLE { "grandchild created" } else { "child created" });
        self.parents.insert(child.clone(), parent.clone());
        let Some(round) = self.rounds.get_mut(&parent) else { return Ok(()) };
        if round.revision != cause.revision || round.told.contains(child.0) {
            return Err("a fan-out that has ended or was cancelled starts nothing");
        }
        round.children.insert(child.clone(), self.abandoned.contains(child));
        let invocations = self.definitions.invocations(parent.0, round.version);
        let invocation = invocations
            .iter()
            .find(|it| it.work == child.0)
            .ok_or("only what is invoked starts")?;
        let siblings = || round.children.iter().filter(|((machine, _), _)| *machine == child.0);
        let running = siblings().filter(|(_, has_ended)| !**has_ended).count() as u64;
        if siblings().count() as u64 > if invocation.for_each { round.items } else { 1 } {
            return Err("each item starts once");
        }
        if invocation.max_concurrency.is_some_and(|max| running > max) {
            return Err("no more than `maxConcurrency` children run at once");
        }
        Ok(())
    }

    fn follow_parent(
        &mut self,
        parent: &Key,
        event: &str,
        record: &HistoryRecord<String>,
    ) -> Result<(), &'static str> {
        if parent.0 == LEAF {
            return Ok(());
        }
        let is_created = matches!(record.kind, HistoryKind::Created { .. });
        if (parent.0 == TOP && event == "go") || (parent.0 == MIDDLE && is_created) {
            let items = field(record, "n").as_u64().unwrap_or_default();
            let HistoryRecord { revision, version, .. } = *record;
            self.rounds
                .insert(parent.clone(), Round { revision, version, items, ..Round::default() });
        } else if matches!(record.kind, HistoryKind::Migrated { .. }) {
            self.rounds.remove(parent);
            self.count("parent migrated");
        } else if let Some(work) = event.strip_prefix("(done ") {
            self.count("parent done");
            self.check_told(parent, work.trim_end_matches(')'))?;
        } else if let Some(work) = event.strip_prefix("(error ") {
            self.count("parent failed");
            self.check_told(parent, work.trim_end_matches(')'))?;
        } else if event == "invoke.stopped" {
            self.count("parent stopped");
            [MIDDLE, LEAF].iter().try_for_each(|work| self.check_ended(parent, work))?;
        }
        if target(record) != Some("Working")
            && let Some(round) = self.rounds.get_mut(parent)
        {
            round.told.extend([MIDDLE, LEAF, TASK].map(str::to_owned));
        }
        Ok(())
    }

    fn check_told(&mut self, parent: &Key, work: &str) -> Result<(), &'static str> {
        let is_first =
            self.rounds.get_mut(parent).is_none_or(|round| round.told.insert(work.into()));
        if is_first { self.check_ended(parent, work) } else { Err(TOLD_ONCE) }
    }

    fn check_ended(&self, parent: &Key, work: &str) -> Result<(), &'static str> {
        let Some(round) = self.rounds.get(parent) else { return Ok(()) };
        let invocations = self.definitions.invocations(parent.0, round.version);
        let waits = invocations.iter().any(|it| it.work == work && !it.abandon);
        let is_open = |((machine, _), has_ended): (&Key, &bool)| *machine == work && !has_ended;
        if waits && round.children.iter().any(is_open) { Err(TOLD_ONCE) } else { Ok(()) }
    }
}

/// The state of the instance after a record. `None` if it has been deleted.
fn target(record: &HistoryRecord<String>) -> Option<&str> {
    match &record.kind {
        HistoryKind::Created { to }
        | HistoryKind::Committed { to, .. }
        | HistoryKind::TimedOut { to, .. }
        | HistoryKind::Forced { to, .. }
        | HistoryKind::Migrated { to } => Some(to),
        HistoryKind::Deleted { .. }
        | HistoryKind::Defined
        | HistoryKind::Rejected { .. }
        | HistoryKind::Other => None,
    }
}
