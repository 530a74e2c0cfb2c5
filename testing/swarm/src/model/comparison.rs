//! Applies the entries of a registry to the model, and compares the two after each.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::mpsc;

use quorate_machine::{Command, Limits, LogPosition, QueryError, Registry, Reply};
use quorate_replica::state_machine::{Context, StateMachine};
use quorate_sim::check::Violation;

use super::observe::{Audit, Change, Entry, FeedPart, Step, Timing, observe_steps};
use super::{BrokenRule, Catalog, Instance, Model, text};
use crate::cluster::lifecycle;
use crate::definitions::MACHINES;

const MAX_SPAWNED_RUNS: usize = 80;

/// Describes how what an entry has left differs from what the model expects.
fn difference<T: PartialEq + Debug>(found: &[T], expected: &[T]) -> Option<String> {
    (found != expected).then(|| {
        let surplus: Vec<_> = found.iter().filter(|it| !expected.contains(it)).collect();
        let missing: Vec<_> = expected.iter().filter(|it| !found.contains(it)).collect();
        format!("leaves {surplus:?}, not {missing:?}")
    })
}

/// Whether a command leaves the generated machines alone. It can still end an outage.
fn is_unrelated(command: &Command) -> bool {
    lifecycle::is_target_of(command)
        || matches!(command, Command::Configure(_) | Command::UpdateTimeZones(_))
        || matches!(command, Command::Transact(steps) if steps.is_empty())
}

fn failed_query(error: &QueryError) -> Violation {
    Violation::safety("an intact store answers queries", error.to_string())
}

/// The model of one run, and what it needs to follow a registry.
#[derive(Debug)]
pub(crate) struct Comparison {
    catalog: Catalog,
    model: Model,
    steps: mpsc::Receiver<Step>,
    /// The events so far, including purged ones, but without those that were evicted by their own entry.
    feed: Vec<(LogPosition, Change)>,
    feed_end: LogPosition,
    /// Whether the comparison has ended, because the budget of a macrostep may have decided an entry.
    has_ended: bool,
}

impl Comparison {
    /// `limits` are those of `registry`, which must be empty.
    pub(crate) fn new(catalog: Catalog, limits: Limits, registry: &mut Registry) -> Comparison {
        Comparison {
            catalog,
            model: Model::new(limits),
            steps: observe_steps(registry),
            feed: Vec::new(),
            feed_end: LogPosition::default(),
            has_ended: false,
        }
    }

    /// Follows `registry`, which has the state of the previous one.
    pub(crate) fn continue_with(&mut self, registry: &mut Registry) {
        self.steps = observe_steps(registry);
    }

    /// Whether so much spawned work has piled up that comparing it after each entry would be slow.
    pub(crate) fn has_run_away(&self) -> bool {
        let spawned = |it: &Instance| self.model.spawned_runs(it.address()).count();
        self.model.instances.values().map(spawned).sum::<usize>() > MAX_SPAWNED_RUNS
    }

    pub(crate) fn counters(&self) -> &BTreeMap<&'static str, u64> {
        &self.model.counters
    }

    /// Checks `registry` after a command, or with `None` after a wake entry.
    pub(crate) fn follow(
        &mut self,
        registry: &Registry,
        context: &Context,
        command: Option<(&Command, &Reply)>,
    ) -> Result<(), Violation> {
        let steps = self.steps.try_iter().collect();
        if self.has_ended {
            return Ok(());
        }
        let feed_end = registry.feed_end().map(|end| end.log).unwrap_or_default();
        let feed_before = std::mem::replace(&mut self.feed_end, feed_end);
        if let Some((Command::Define(_), _)) = command {
            assert!(registry.time_zone_version().is_some(), "the model needs the time zones");
        }
        if command.is_some_and(|(command, _)| is_unrelated(command)) {
            self.model.advance(Timing {
                index: context.entry.index.0,
                epoch: context.epoch,
                now_ms: context.timestamp_ms,
                wake_at_ms: registry.wake_at_ms(),
            });
            return Ok(());
        }
        let command = command.map(|(command, reply)| (command.clone(), reply.clone()));
        let entry = Entry::read(registry, context, command, steps, feed_before);
        let result = self.check_entry(&entry.map_err(|it| failed_query(&it))?);
        self.has_ended = result.is_err() && self.model.has_long_macrostep.get();
        if self.has_ended { Ok(()) } else { result }
    }

    pub(crate) fn audit(&self, registry: &Registry) -> Result<(), Violation> {
        self.check_audit(Audit::read(registry, &self.catalog))
    }

    /// Checks the audit of any registry whose entries the model has followed.
    pub(crate) fn check_audit(&self, audit: Result<Audit, QueryError>) -> Result<(), Violation> {
        let Audit { problems, feed } = audit.map_err(|it| failed_query(&it))?;
        ensure!(
            problems.is_empty(),
            "queries agree with the instances",
            "they differ: {problems:?}"
        );
        feed.iter().filter(|_| !self.has_ended).try_for_each(|part| self.check_feed(part))
    }

    fn check_entry(&mut self, entry: &Entry) -> Result<(), Violation> {
        self.model.begin(entry);
        let mut wrong_reply = None;
        if let Some((command, reply)) = &entry.command {
            let expected = self.model.apply(&self.catalog, command, reply);
            let found = text::of_reply(reply);
            wrong_reply = (found != expected)
                .then(|| format!("replies {found:?}, not {expected:?}: {reply:?}"));
            self.model.follow_remaining_steps();
        } else {
            self.model.wake();
        }
        self.model.forget_purges(&entry.purged);
        self.model.adopt_incident_ids(&entry.blocked);
        let difference = wrong_reply
            .or_else(|| difference(&entry.instances, &self.model.summaries()))
            .or_else(|| difference(&entry.jobs, &self.model.job_summaries()))
            .or_else(|| difference(&entry.tasks, &self.model.task_summaries()))
            .or_else(|| difference(&entry.blocked, &self.model.blocked_summaries()));
        if let Some(what) = difference {
            return Err(self.violation(
                "a declared machine matches the reference model",
                entry,
                &what,
            ));
        }
        self.model.check_startable(&entry.startable);
        if let Some(BrokenRule { rule, evidence }) = &self.model.broken_rule {
            return Err(self.violation(rule, entry, evidence));
        }
        self.check_wake(entry)?;
        self.check_new_events(entry)
    }

    fn check_wake(&self, entry: &Entry) -> Result<(), Violation> {
        let task_ms = self.model.task_due_ms().map(|due_ms| due_ms.max(entry.now_ms));
        let due_ms = self
            .model
            .due_ms()
            .into_iter()
            .chain(task_ms)
            .chain(self.model.work_due_ms())
            .min()
            .unwrap_or(u64::MAX);
        let wake_at_ms = entry.wake_at_ms.unwrap_or(u64::MAX);
        // The registry also wakes immediately if it has indexes to build or garbage to collect. A
        // queue wakes it for its rate, and for leases that have been renewed or have ended since.
        let may_be_early = wake_at_ms == entry.now_ms
            || self.model.has_waiting_work()
            || self.model.is_purge_deadline(wake_at_ms)
            || self.model.queues().next().is_some();
        if wake_at_ms == due_ms || (wake_at_ms < due_ms && may_be_early) {
            return Ok(());
        }
        let what =
            format!("it is wrong: after entry {}, at {wake_at_ms}, not {due_ms}", entry.index);
        Err(Violation::safety("a registry wakes for its earliest timer", what))
    }

    /// Describes a violation, with the definitions that it takes to understand it.
    fn violation(&self, rule: &'static str, entry: &Entry, what: &str) -> Violation {
        let command = entry.command.as_ref().map(|(command, _)| command);
        let mut text =
            format!("they differ: entry {} at {}, {command:?}, {what}", entry.index, entry.now_ms);
        text += &format!("\nsteps: {:?}", entry.steps);
        for chart in MACHINES.iter().flat_map(|machine| self.model.versions(machine)) {
            text += &format!("\n{}", chart.to_json());
        }
        Violation::safety(rule, text)
    }

    fn check_new_events(&mut self, entry: &Entry) -> Result<(), Violation> {
        for part in &entry.feed {
            let expected = self.model.events().iter().filter(|it| it.machine == part.machine);
            let expected: Vec<&Change> = expected.collect();
            let found: Vec<&Change> = part.events.iter().map(|(_, change)| change).collect();
            let has_evicted = part.after > entry.feed_before;
            if found != expected && !(has_evicted && expected.ends_with(&found)) {
                let what =
                    format!("it is wrong: entry {} adds {found:?}, not {expected:?}", entry.index);
                return Err(Violation::safety("the feed contains each change once", what));
            }
            self.feed.extend(part.events.iter().cloned());
        }
        Ok(())
    }

    /// A reader must be able to continue on any node.
    fn check_feed(&self, part: &FeedPart) -> Result<(), Violation> {
        let FeedPart { machine, after, through, events } = part;
        let mut expected: Vec<&(LogPosition, Change)> = Vec::new();
        for event @ (position, change) in &self.feed {
            if position > after && position <= through && change.machine == *machine {
                expected.retain(|(_, earlier)| !change.hides(earlier));
                expected.push(event);
            }
        }
        if expected.iter().copied().eq(events) {
            return Ok(());
        }
        let what = format!("it differs: a node has {part:?}, not {expected:?}");
        Err(Violation::safety("all nodes have the same feed", what))
    }
}
