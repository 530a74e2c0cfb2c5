//! Machines whose definitions are drawn from the seed, and the reference model that they must match.
//!
//! | Module | Contents |
//! |---|---|
//! | [`chart`], [`data`] | a definition as plain data, and its JSON |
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

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_machine::{Command, Limits, LogPosition, Reply};
use quorate_sim::check::Violation;
use quorate_sim::rng::Rng;

pub(super) use self::commands::Client;
use self::generate::Version;
use self::model::Model;
pub use self::model::coverage::COUNTERS;
pub(super) use self::model::text::of_reply as reply_text;
pub(super) use self::observe::Observer;
use self::observe::{Change, Entry, FeedPart, Observation};

/// The name of each machine, in ascending order, and how many versions it gets.
const MACHINES: [(&str, usize); 2] = [("first", 6), ("second", 2)];
/// The ids of the instances, in ascending order. There are few, so that commands often meet.
const IDS: [&str; 5] = ["1", "2", "3", "4", "5"];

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

fn pick<T: Copy>(rng: &mut Rng, items: &[T]) -> T {
    *rng.pick(items).expect("the list is not empty")
}

/// The generated machines of one run, with the model of their instances.
#[derive(Debug)]
pub(super) struct Generated {
    catalog: Arc<Catalog>,
    model: Model,
    /// The last entry that the model has applied.
    compared: Arc<AtomicU64>,
    /// The events so far, without those that were evicted by their own entry.
    feed: Vec<(LogPosition, Change)>,
    /// The position of the newest lease.
    newest_lease: LogPosition,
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
            newest_lease: LogPosition::default(),
        }
    }

    /// Creates the observer for one node.
    pub(super) fn observer(&self) -> Observer {
        let catalog = Arc::clone(&self.catalog);
        let compared = Arc::clone(&self.compared);
        Observer { catalog, compared, entries: 0, observations: Vec::new() }
    }

    pub(super) fn next_command(&self, client: &mut Client) -> Command {
        client.next_command(&self.catalog, &self.model)
    }

    pub(super) fn counters(&self) -> BTreeMap<&'static str, u64> {
        self.model.counters.clone()
    }

    /// Checks what a node has observed since the last call.
    pub(super) fn check(&mut self, observer: &mut Observer) -> Result<(), Violation> {
        observer.observations.drain(..).try_for_each(|observation| match observation {
            Observation::Entry(entry) => self.check_entry(&entry),
            Observation::Feed(part) => self.check_feed(&part),
            Observation::Violation(violation) => Err(violation),
        })
    }

    fn check_entry(&mut self, entry: &Entry) -> Result<(), Violation> {
        self.compared.store(entry.index, Ordering::Relaxed);
        self.model.begin(entry.index, entry.now_ms);
        if let Some((command, reply)) = &entry.command {
            let expected = self.model.apply(&self.catalog, command, reply);
            let found = reply_text(reply);
            if found != expected {
                return Err(self.mismatch(entry, &format!("replies {found:?}, not {expected:?}")));
            }
            self.check_leases(reply)?;
        } else {
            self.model.fire_all_timers();
        }
        entry.built.iter().for_each(|machine| self.model.on_indexes_built(machine));

        let expected = self.model.summaries();
        if entry.instances != expected {
            let found: Vec<_> =
                entry.instances.iter().filter(|it| !expected.contains(it)).collect();
            let missing: Vec<_> =
                expected.iter().filter(|it| !entry.instances.contains(it)).collect();
            return Err(self.mismatch(entry, &format!("leaves {found:?}, not {missing:?}")));
        }
        // The registry also wakes at once if it has indexes to build or garbage to collect.
        let due_ms = self.model.due_ms();
        let with_backlog = Some(due_ms.map_or(entry.now_ms, |due_ms| due_ms.min(entry.now_ms)));
        if entry.wake_at_ms != due_ms && entry.wake_at_ms != with_backlog {
            let what =
                format!("after entry {}, at {:?}, not {due_ms:?}", entry.index, entry.wake_at_ms);
            return Err(Violation::safety("a registry wakes for its earliest timer", what));
        }
        self.check_new_events(entry)
    }

    /// Describes a difference, with the definitions that it takes to understand it.
    fn mismatch(&self, entry: &Entry, what: &str) -> Violation {
        let command = entry.command.as_ref().map(|(command, _)| command);
        let mut text = format!("entry {} at {}, {command:?}, {what}", entry.index, entry.now_ms);
        for chart in MACHINES.iter().flat_map(|(machine, _)| self.model.versions(machine)) {
            text += &format!("\n{}", chart.to_json());
        }
        Violation::safety("a declared machine matches the reference model", text)
    }

    fn check_leases(&mut self, reply: &Reply) -> Result<(), Violation> {
        let Reply::Taken(taken) = reply else { return Ok(()) };
        for instance in &taken.instances {
            if instance.lease.0.log <= self.newest_lease {
                return Err(Violation::safety("a lease never repeats", format!("{instance:?}")));
            }
            self.newest_lease = instance.lease.0.log;
        }
        Ok(())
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
        let expected = self.feed.iter().filter(|(position, change)| {
            position > after && position <= through && change.machine == *machine
        });
        if expected.clone().eq(events) {
            return Ok(());
        }
        let what = format!("a node has {part:?}, not {:?}", expected.collect::<Vec<_>>());
        Err(Violation::safety("all nodes have the same feed", what))
    }
}
