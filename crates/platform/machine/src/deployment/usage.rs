//! Finds the versions of machines that are in use, and which of them can still interact.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_definition::Definition;
use quorate_definition::link::Contact;
use quorate_definition::meter::{ITEMS_PER_UNIT, Meter};

use crate::catalog::{Catalog, Machine};
use crate::cost::{LOOKUP_COST, VERSION_COST};
use crate::error::Reason;
use crate::instance::Database;
use crate::job::{Dependency, DependencyKind};

/// Finds the versions in use. It reads only metadata, so its work does not grow with the instances.
pub(super) struct Usage<'a> {
    db: &'a Database,
    /// The pending work (such as messages and incidents) of each machine name and version.
    work: BTreeMap<(&'a str, u64), Work<'a>>,
    meter: &'a Meter,
}

/// Counts a version's pending work, by the other machine involved and the kind of work.
type Work<'a> = BTreeMap<(&'a str, &'a DependencyKind), u64>;

/// A version in use: the latest of its machine, or one with unfinished instances or pending work.
#[derive(Copy, Clone)]
pub(super) struct InUse<'a> {
    pub(super) definition: &'a Arc<Definition>,
    pub(super) is_latest: bool,
    pub(super) unfinished: u64,
    work: Option<&'a Work<'a>>,
}

impl<'a> Usage<'a> {
    pub(super) fn new(db: &'a Database, meter: &'a Meter) -> Usage<'a> {
        let mut work: BTreeMap<_, Work<'_>> = BTreeMap::new();
        let all = [
            &db.jobs.open_work,
            &db.jobs.deferred_work,
            &db.blocked.waiting_work,
            &db.blocked.failed_work,
        ];
        for (dependency, count) in all.into_iter().flat_map(|work| work.iter()) {
            meter.charge(LOOKUP_COST);
            if meter.is_exhausted() {
                break;
            }
            let Dependency { peer, machine, version, kind, machine_id } = dependency;
            if machine_id.is_some() && *machine_id != db.catalog.get(machine).map(Machine::id) {
                continue;
            }
            let of_version = work.entry((&**machine, *version)).or_default();
            *of_version.entry((&**peer, kind)).or_default() += count;
        }
        Usage { db, work, meter }
    }

    /// Returns the versions in use of `machine` that pass `is_wanted`, oldest first. `machine` may
    /// include versions that are still being deployed, and are not in the database.
    pub(super) fn versions(
        &'a self,
        machine: &'a Machine,
        is_wanted: impl Fn(&Definition) -> bool,
    ) -> Vec<InUse<'a>> {
        self.meter.charge(VERSION_COST * machine.versions().len());
        let wanted = machine.versions().map(|it| &it.definition).filter(|it| is_wanted(it));
        let all = wanted.map(|definition| InUse {
            definition,
            is_latest: definition.version() == machine.latest().version(),
            unfinished: self.unfinished(definition),
            work: self.work.get(&(definition.name(), definition.version())),
        });
        all.filter(|it| it.can_move() || it.work.is_some()).collect()
    }

    /// Returns the versions in use of all machines that can still invoke `target` or send it
    /// messages.
    pub(super) fn reaching(&'a self, catalog: &'a Catalog, target: &str) -> Vec<InUse<'a>> {
        let all = catalog.machines().flat_map(|it| self.versions(it, |it| it.reaches(target)));
        all.filter(|it| it.needs(target)).collect()
    }

    fn unfinished(&self, definition: &Definition) -> u64 {
        let Some(machine) = self.db.catalog.get(definition.name()) else { return 0 };
        self.meter.charge(LOOKUP_COST + definition.state_count() / ITEMS_PER_UNIT);
        let population = self.db.population(machine);
        let leaves = population.occupied_in_version(definition.version()).into_iter();
        let unfinished = leaves.filter(|leaf| {
            !definition.is_final(leaf.state) && definition.region(leaf.state).is_none()
        });
        unfinished.map(|leaf| population.occupants(leaf)).sum()
    }
}

/// Returns the versions in use of all machines.
pub(crate) fn versions_in_use(db: &Database) -> Vec<Arc<Definition>> {
    let meter = Meter::new(usize::MAX);
    let usage = Usage::new(db, &meter);
    let all = db.catalog.machines().flat_map(|machine| usage.versions(machine, |_| true));
    all.map(|it| Arc::clone(it.definition)).collect()
}

/// Returns the versions that a deployment of `definitions` retires, by machine.
pub(super) fn retirable(
    db: &Database,
    definitions: &[Arc<Definition>],
) -> BTreeMap<String, Vec<u64>> {
    let kept = db.limits().kept_versions;
    let machines = definitions.iter().filter_map(|definition| db.catalog.get(definition.name()));
    let meter = Meter::new(usize::MAX);
    let usage = LazyCell::new(|| Usage::new(db, &meter));
    let retirable = |machine: &Machine| {
        let name = machine.name();
        let with_instances = db.population(machine).versions_in_use().map(|it| it.version());
        let with_work =
            usage.work.keys().filter(|(it, _)| *it == name).map(|(_, version)| *version);
        let oldest_in_use = with_instances.chain(with_work).min().unwrap_or(u64::MAX);
        (name.to_owned(), machine.retirable(oldest_in_use, kept))
    };
    machines.filter(|machine| machine.versions().len() > kept).map(retirable).collect()
}

impl InUse<'_> {
    /// Whether an instance of this version can still take a transition.
    pub(super) fn can_move(&self) -> bool {
        self.is_latest || self.unfinished > 0
    }

    /// Whether workers can still receive tasks of this version.
    pub(super) fn has_tasks(&self) -> bool {
        self.can_do(&DependencyKind::Tasks, self)
    }

    pub(super) fn work(&self) -> u64 {
        self.work.map_or(0, |work| work.values().sum())
    }

    /// Whether this version, which names `machine`, can still invoke it or send it a message.
    pub(super) fn needs(&self, machine: &str) -> bool {
        let first = (machine, &DependencyKind::Children { creates: false });
        let next = self.work.and_then(|work| work.range(first..).next());
        self.can_move() || next.is_some_and(|((peer, _), _)| *peer == machine)
    }

    /// Whether this version, as parent or sender, can still interact with `other` via `contact`.
    pub(super) fn meets(&self, other: &InUse<'_>, contact: &Contact) -> bool {
        let creates = || self.can_do(&DependencyKind::Children { creates: true }, other);
        let invokes =
            || creates() || self.can_do(&DependencyKind::Children { creates: false }, other);
        let sends = |event: &Arc<str>| self.can_do(&DependencyKind::Message(event.clone()), other);
        match contact {
            // A new instance always has the latest version.
            Contact::Input => other.is_latest && creates(),
            Contact::Create(event) => other.is_latest && sends(event),
            // Any parent version may receive outputs: a migrated parent keeps its running children.
            Contact::Output => other.can_do(&DependencyKind::Report, self) && invokes(),
            Contact::Cancel(_) => other.can_move() && invokes(),
            Contact::Message(event) => other.can_move() && sends(event),
            Contact::Task(_) | Contact::Stream(_) | Contact::Migration => false,
        }
    }

    fn can_do(&self, kind: &DependencyKind, peer: &InUse<'_>) -> bool {
        self.can_move()
            || self.work.is_some_and(|work| work.contains_key(&(peer.definition.name(), kind)))
    }
}

/// Returns the versions in use of other machines that invoke `machine` or send it messages.
pub(crate) fn dependents(db: &Database, machine: &str) -> Vec<Arc<Definition>> {
    // No budget is needed, because the limits on definitions bound this work.
    let meter = Meter::new(usize::MAX);
    let usage = Usage::new(db, &meter);
    let reaching = usage.reaching(&db.catalog, machine).into_iter().map(|it| it.definition);
    reaching.filter(|it| it.name() != machine).cloned().collect()
}

/// Checks that `machine` can be deleted. Fails if another machine still calls it, if it has yet to
/// create children that it abandoned, or if its messages or outcomes are in flight (later
/// deployments need its definitions to check these).
pub(crate) fn check_unneeded(db: &Database, machine: &str) -> Result<(), Reason> {
    let versions = dependents(db, machine).len() as u64;
    let on_their_way = [&db.jobs.open_work, &db.jobs.deferred_work, &db.blocked.waiting_work];
    let messages = on_their_way
        .into_iter()
        .flat_map(|work| work.iter())
        .filter(|(it, _)| {
            *it.machine == *machine && it.kind != DependencyKind::Children { creates: false }
        })
        .map(|(_, count)| count)
        .sum::<u64>();
    if versions + messages == 0 { Ok(()) } else { Err(Reason::Needed { versions, messages }) }
}
