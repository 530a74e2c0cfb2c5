//! Machines whose definitions are drawn from the seed, and the reference model that they must match.
//!
//! | Module | Contents |
//! |---|---|
//! | [`chart`], [`data`], [`zones`] | a definition as plain data, and its JSON |
//! | [`generate`] | draws the versions of a machine |
//! | [`commands`] | draws the commands of clients |
//! | [`model`] | what a command must do |
//! | [`observe`] | what a node has done |
//!
//! To add a feature of the definition language, give it a field in [`chart`], draw it in
//! [`generate`], and write down its effect in [`model`]. To add a command, draw it in [`commands`],
//! and give the model a module for it. Either way, add a coverage counter and a bug patch.

mod chart;
mod commands;
mod data;
mod generate;
mod model;
mod observe;
mod zones;

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_machine::{Command, Limits, LogPosition, Registry};
use quorate_sim::check::Violation;
use quorate_sim::rng::Rng;

pub(super) use self::commands::Client;
use self::generate::Version;
pub use self::model::coverage::COUNTERS;
pub(super) use self::model::text::of_reply as reply_text;
use self::model::{BrokenRule, Model};
pub(super) use self::observe::Observer;
use self::observe::{Change, Entry, FeedPart, Observation};
pub(super) use self::zones::time_zones;

/// The name of each machine, in ascending order, and how many versions it gets.
const MACHINES: [(&str, usize); 2] = [("first", 8), ("second", 3)];
/// The ids of the instances, in ascending order. There are few, so that commands often meet.
const IDS: [&str; 9] = ["1", "2", "3", "4", "5", "6", "7", "8", "9"];
/// How many of them clients create. The others are left to children and messages.
const CLIENT_IDS: usize = 5;

/// All versions of each machine that a run may define, oldest first.
type Catalog = BTreeMap<&'static str, Vec<Version>>;

/// Names an instance.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Key {
    machine: &'static str,
    id: &'static str,
}

impl Key {
    fn new(machine: &str, id: &str) -> Key {
        let (machine, _) = MACHINES.iter().find(|(it, _)| *it == machine).expect("it is generated");
        Key { machine, id: IDS.iter().find(|it| **it == id).expect("clients use no other ids") }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.machine, self.id)
    }
}

fn pick<T: Copy>(rng: &mut Rng, items: &[T]) -> T {
    *rng.pick(items).expect("the list is not empty")
}

/// Describes how what an entry has left differs from what the model expects.
fn difference<T: PartialEq + Debug>(found: &[T], expected: &[T]) -> Option<String> {
    (found != expected).then(|| {
        let surplus: Vec<_> = found.iter().filter(|it| !expected.contains(it)).collect();
        let missing: Vec<_> = expected.iter().filter(|it| !found.contains(it)).collect();
        format!("leaves {surplus:?}, not {missing:?}")
    })
}

/// The generated machines of one run, with the model of their instances.
#[derive(Debug)]
pub(super) struct Generated {
    catalog: Arc<Catalog>,
    model: Model,
    /// The last entry that the model has applied.
    compared: Arc<AtomicU64>,
    /// The events so far, including purged ones, but without those that were evicted by their own entry.
    feed: Vec<(LogPosition, Change)>,
}

impl Generated {
    /// `limits` are those of the nodes' registries.
    pub(super) fn new(seed: u64, limits: Limits) -> Generated {
        let draw = |(machine, len)| {
            let rng = &mut Rng::stream(seed, &format!("machine {machine}"));
            (machine, generate::versions(machine, len, rng))
        };
        Generated {
            catalog: Arc::new(MACHINES.into_iter().map(draw).collect()),
            model: Model::new(limits),
            compared: Arc::default(),
            feed: Vec::new(),
        }
    }

    /// Creates the observer for one node.
    pub(super) fn observer(&self, registry: &mut Registry) -> Observer {
        Observer::attach(registry, Arc::clone(&self.catalog), Arc::clone(&self.compared))
    }

    pub(super) fn next_command(&self, client: &mut Client) -> Command {
        client.next_command(&self.catalog, &self.model)
    }

    pub(super) fn has_purged(&self) -> bool {
        self.model.has_purged()
    }

    pub(super) fn counters(&self) -> BTreeMap<&'static str, u64> {
        self.model.counters.clone()
    }

    /// Checks what a node has observed since the last call.
    pub(super) fn check(&mut self, observer: &mut Observer) -> Result<(), Violation> {
        observer.observations.drain(..).try_for_each(|observation| match observation {
            Observation::Entry(entry) => self.check_entry(&entry),
            Observation::OtherEntry(timing) => {
                self.compared.store(timing.index, Ordering::Relaxed);
                self.model.advance(timing);
                Ok(())
            }
            Observation::Feed(part) => self.check_feed(&part),
            Observation::Violation(violation) => Err(violation),
        })
    }

    fn check_entry(&mut self, entry: &Entry) -> Result<(), Violation> {
        self.compared.store(entry.index, Ordering::Relaxed);
        self.model.begin(entry);
        let mut wrong_reply = None;
        if let Some((command, reply)) = &entry.command {
            let expected = self.model.apply(&self.catalog, command, reply);
            let found = reply_text(reply);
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
        // The registry also wakes at once if it has indexes to build or garbage to collect. A queue
        // wakes it for its rate, and for leases that have been renewed or have ended since.
        let may_be_early = wake_at_ms == entry.now_ms
            || self.model.has_waiting_work()
            || self.model.is_purge_deadline(wake_at_ms)
            || self.model.queues().next().is_some();
        if wake_at_ms == due_ms || (wake_at_ms < due_ms && may_be_early) {
            return Ok(());
        }
        let what = format!("after entry {}, at {wake_at_ms}, not {due_ms}", entry.index);
        Err(Violation::safety("a registry wakes for its earliest timer", what))
    }

    /// Describes a violation, with the definitions that it takes to understand it.
    fn violation(&self, rule: &'static str, entry: &Entry, what: &str) -> Violation {
        let command = entry.command.as_ref().map(|(command, _)| command);
        let mut text = format!("entry {} at {}, {command:?}, {what}", entry.index, entry.now_ms);
        text += &format!("\nsteps: {:?}", entry.steps);
        for chart in MACHINES.iter().flat_map(|(machine, _)| self.model.versions(machine)) {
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
                let what = format!("entry {} adds {found:?}, not {expected:?}", entry.index);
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
        let what = format!("a node has {part:?}, not {expected:?}");
        Err(Violation::safety("all nodes have the same feed", what))
    }
}
