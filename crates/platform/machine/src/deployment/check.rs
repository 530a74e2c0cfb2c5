//! Compares the versions that can interact, and rates their incompatibilities.
//!
//! An incompatibility is *known* if it also exists between the latest versions before the
//! deployment. An earlier deployment has accepted it, so its severity is lower.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_definition::Configuration;
use quorate_definition::Definition;
use quorate_definition::link::{self, Cause, Contact, Effect, Incompatibility, Pair};
use quorate_definition::meter::{JSON_BYTES_PER_UNIT, Meter};

use super::usage::{InUse, Usage};
use crate::catalog::{Catalog, Route, Routes};
use crate::cost::LOOKUP_COST;
use crate::error::Reason;
use crate::instance::Database;
use crate::job::{Dependency, DependencyKind};
use crate::stream::admits_stored_items;

/// The severity of an incompatibility.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum FindingSeverity {
    /// A breaking incompatibility: the deployment is refused unless it is forced.
    Break,
    /// The deployment is accepted, but some work may fail because of the incompatibility.
    Warning,
    /// For information only: no work fails because of this deployment.
    Note,
}

/// An incompatibility between two versions in use.
pub(super) struct Finding {
    pub(super) severity: FindingSeverity,
    pub(super) is_known: bool,
    pub(super) incompatibility: Incompatibility,
    /// The version that invokes or sends to `to`. Within one machine, the older version.
    pub(super) from: Party,
    pub(super) to: Party,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Party {
    pub(super) machine: Arc<str>,
    /// `None` if the machine does not exist.
    pub(super) version: Option<u64>,
    pub(super) is_latest: bool,
    pub(super) unfinished: u64,
}

impl From<InUse<'_>> for Party {
    fn from(InUse { definition, is_latest, unfinished, .. }: InUse<'_>) -> Party {
        let version = Some(definition.version());
        Party { machine: definition.shared_name(), version, is_latest, unfinished }
    }
}

struct Checker<'a> {
    before: &'a Catalog,
    after: &'a Catalog,
    meter: &'a Meter,
    findings: Vec<Finding>,
}

/// Checks the `deployed` definitions against the machines that they call, and that call them.
/// `after` is the catalog after the deployment. The result is incomplete if `meter` is exhausted.
pub(super) fn findings(
    db: &Database,
    after: &Catalog,
    deployed: &[Arc<Definition>],
    meter: &Meter,
) -> Vec<Finding> {
    let usage = Usage::new(db, meter);
    let mut checker = Checker { before: &db.catalog, after, meter, findings: Vec::new() };
    let mut targets = BTreeMap::new();
    let names: BTreeSet<&str> = deployed.iter().map(|it| it.name()).collect();
    for name in names.iter().take_while(|_| !meter.is_exhausted()) {
        let own = usage.versions(after.known(name), |_| true);
        let outgoing = own.iter().flat_map(|from| {
            from.definition.reached_machines().into_iter().map(move |target| (*from, target))
        });
        let incoming = usage.reaching(after, name).into_iter();
        let incoming = incoming.filter(|from| !names.contains(from.definition.name()));
        let links = outgoing.chain(incoming.map(|from| (from, *name)));
        for (from, target) in links.take_while(|_| !meter.is_exhausted()) {
            meter.charge(LOOKUP_COST);
            let Some(machine) = after.get(target) else {
                checker.check_missing(from, target);
                continue;
            };
            let all = targets.entry(target).or_insert_with(|| usage.versions(machine, |_| true));
            for to in all.iter().take_while(|_| !meter.is_exhausted()) {
                checker.check_pair(from, *to);
            }
        }
        if let (Some(machine), Some(new)) = (db.catalog.get(name), own.last())
            && checker.is_new(new.definition)
        {
            if db.population(machine).total() > 0 {
                checker.check_streams(*new);
            }
            let routes = [machine, after.known(name)].map(Routes::new);
            let in_use = usage.versions(machine, |_| true);
            let has_unfinished = in_use.iter().any(|it| it.unfinished > 0);
            for old in in_use.into_iter().filter(InUse::has_tasks) {
                checker.check_routes(db, &routes, old, *new);
                checker.check_tasks(old, machine.latest(), *new);
                if old.is_latest {
                    checker.check_queues(db, old, *new, has_unfinished);
                }
            }
        }
    }
    checker.findings
}

fn incompatibilities(
    catalog: &Catalog,
    definition: &Definition,
    other: &Definition,
    meets: &dyn Fn(&Contact) -> bool,
    meter: &Meter,
) -> Vec<Incompatibility> {
    let roles =
        &catalog.current_send_roles(definition.name(), other.name(), definition.send_roles());
    Pair { definition, other, roles, versions: Some(catalog), meets, meter }.incompatibilities()
}

fn causes(
    incompatibilities: impl IntoIterator<Item = Incompatibility>,
) -> BTreeSet<(Effect, Cause)> {
    incompatibilities
        .into_iter()
        .map(|incompatibility| (incompatibility.effect, incompatibility.cause))
        .collect()
}

/// Counts the incompatibilities with each cause: per definition path, and in total (path `None`).
struct Occurrences<'a>(BTreeMap<(Effect, &'a Cause, Option<&'a str>), usize>);

impl<'a> Occurrences<'a> {
    fn of(incompatibilities: impl IntoIterator<Item = &'a Incompatibility>) -> Occurrences<'a> {
        let mut counts = BTreeMap::new();
        for key in incompatibilities.into_iter().flat_map(Occurrences::keys) {
            *counts.entry(key).or_default() += 1;
        }
        Occurrences(counts)
    }

    fn keys(incompatibility: &Incompatibility) -> [(Effect, &Cause, Option<&str>); 2] {
        [None, Some(incompatibility.path.as_str())]
            .map(|path| (incompatibility.effect, &incompatibility.cause, path))
    }

    /// Whether `incompatibility` existed `before`: its cause occurs no more often now, in total or
    /// at its path. So renaming a state does not make it new, but a further occurrence does.
    fn is_known(&self, incompatibility: &Incompatibility, before: &Occurrences<'_>) -> bool {
        Occurrences::keys(incompatibility).iter().any(|key| self.0.get(key) <= before.0.get(key))
    }
}

impl<'a> Checker<'a> {
    fn is_new(&self, definition: &Definition) -> bool {
        self.before
            .get(definition.name())
            .is_none_or(|it| it.hash_of(definition.version()).is_none())
    }

    /// Returns the latest version of `definition`'s machine before the deployment, or `definition`
    /// itself if it was already deployed.
    fn predecessor(&self, definition: &Definition) -> Option<&'a Arc<Definition>> {
        let machine = self.before.get(definition.name())?;
        let number = definition.version();
        let deployed = || Some(&machine.version(number)?.definition);
        if machine.hash_of(number).is_some() { deployed() } else { Some(machine.latest()) }
    }

    fn check_pair(&mut self, from: InUse<'_>, to: InUse<'_>) {
        let meets = &|contact: &Contact| from.meets(&to, contact);
        let mut found =
            incompatibilities(self.after, from.definition, to.definition, meets, self.meter);
        if self.is_new(to.definition)
            && meets(&Contact::Output)
            && let Some(old) = self.predecessor(to.definition)
        {
            found.extend(link::renamed_outputs(from.definition, old, to.definition, self.meter));
        }
        if found.is_empty() {
            return;
        }
        let earlier = self.predecessor(from.definition).zip(self.predecessor(to.definition));
        let earlier =
            earlier.map(|(from, to)| incompatibilities(self.before, from, to, meets, self.meter));
        let known = earlier.as_ref().map(Occurrences::of);
        let occurrences = Occurrences::of(&found);
        let is_from_new = self.is_new(from.definition);
        let is_pair_new = is_from_new || self.is_new(to.definition);
        let leaves_out = is_from_new && found.iter().any(|it| it.effect == Effect::LeftOut);
        let withdrawn = self
            .predecessor(from.definition)
            .filter(|_| leaves_out)
            .map(|old| link::withdrawn_fields(old, from.definition, to.definition, self.meter))
            .unwrap_or_default();
        for mut incompatibility in BTreeSet::from_iter(&found).into_iter().cloned() {
            let is_known = match &known {
                Some(known) => occurrences.is_known(&incompatibility, known),
                // One machine is new. If it is the target, all calls to it have failed until now,
                // so a certain failure counts as already known.
                None => !is_from_new && incompatibility.effect != Effect::MayFail,
            };
            // Detect a renamed field: an old receiver would see the value under neither name.
            let replaced = withdrawn
                .get(&incompatibility.cause.contact)
                .filter(|_| incompatibility.effect == Effect::LeftOut);
            if let Some(field) = replaced {
                incompatibility.message =
                    format!("{}, and {field:?} is no longer passed", incompatibility.message);
            }
            let severity = match (incompatibility.effect, is_known) {
                (Effect::LeftOut, _) if replaced.is_some() => FindingSeverity::Warning,
                (Effect::Fails, false) => FindingSeverity::Break,
                (Effect::Fails, true) | (Effect::MayFail, false) => FindingSeverity::Warning,
                // Only warn: a child need not be cancellable, but running parents may rely on it.
                (Effect::FailsForOperators, false) if !is_from_new => FindingSeverity::Warning,
                (Effect::MayFail | Effect::LeftOut, _) if is_pair_new => FindingSeverity::Note,
                (Effect::MayFail | Effect::LeftOut | Effect::FailsForOperators, _) => continue,
            };
            self.findings.push(Finding {
                severity,
                is_known,
                incompatibility,
                from: from.into(),
                to: to.into(),
            });
        }
    }

    fn check_missing(&mut self, from: InUse<'_>, machine: &str) {
        if !from.needs(machine) {
            return;
        }
        let earlier = self.predecessor(from.definition).into_iter();
        let earlier: Vec<_> =
            earlier.flat_map(|it| link::missing(it, machine, self.meter)).collect();
        let found = link::missing(from.definition, machine, self.meter);
        let known = Occurrences::of(&earlier);
        let occurrences = Occurrences::of(&found);
        for incompatibility in found.iter().cloned() {
            let is_known = occurrences.is_known(&incompatibility, &known);
            let severity = if is_known { FindingSeverity::Warning } else { FindingSeverity::Break };
            let to =
                Party { machine: machine.into(), version: None, is_latest: true, unfinished: 0 };
            self.findings.push(Finding {
                severity,
                is_known,
                incompatibility,
                from: from.into(),
                to,
            });
        }
    }

    /// Checks that the unfinished instances of version `old` can migrate to `new`. `routes` holds
    /// the migration routes before and after the deployment.
    fn check_routes(
        &mut self,
        db: &Database,
        routes: &[Routes<'_>; 2],
        old: InUse<'_>,
        new: InUse<'_>,
    ) {
        let version = old.definition.version();
        let machine = db.catalog.known(old.definition.name());
        let [before, after] = routes.each_ref().map(|routes| routes.from(version));
        let map = |route: &Result<Route<'_>, Reason>, configuration: &Configuration| {
            let route = route.as_ref().map_err(Reason::clone)?;
            self.meter.charge(LOOKUP_COST * route.0.len() * configuration.leaves().len());
            route.configuration(configuration.clone())
        };
        let definition = old.definition;
        let leaves = db.population(machine).occupied_in_version(version).into_iter();
        let leaves: Vec<_> =
            leaves.map(|leaf| leaf.state).filter(|it| definition.is_leaf(*it)).collect();
        let reasons =
            leaves.iter().filter(|leaf| !definition.is_final(**leaf)).filter_map(|&leaf| {
                // Combine a leaf in a region with occupied leaves of the other regions.
                let others = definition.region(leaf).map_or(&[][..], |_| &leaves);
                self.meter.charge(others.len());
                let state = definition.configuration(leaf).state();
                let configuration =
                    definition.configuration_with(state, &[&[leaf], others].concat());
                let reason = map(&after, &configuration).err()?;
                let is_known = map(&before, &configuration).is_err();
                Some((format!("its instances cannot migrate: {reason}"), is_known))
            });
        for (message, is_known) in reasons.collect::<BTreeSet<_>>() {
            let hint = "correct the definition, or use `--force` to leave them on their version";
            self.findings.push(Finding {
                severity: if is_known { FindingSeverity::Warning } else { FindingSeverity::Break },
                is_known,
                incompatibility: Incompatibility::new("migrate", Contact::Migration, message, hint),
                from: old.into(),
                to: new.into(),
            });
        }
    }

    /// Checks that each stream's new item type accepts all values of its old type, because stored
    /// items are never converted, and older handlers continue to append.
    fn check_streams(&mut self, new: InUse<'_>) {
        let name = new.definition.name();
        let (before, after) = (self.before.known(name), self.after.known(name));
        for (stream, old) in before.streams() {
            let Some(declaring) = after.declaring(stream).filter(|it| self.is_new(it)) else {
                continue;
            };
            self.meter.charge(declaring.canonical_json().len() / JSON_BYTES_PER_UNIT);
            let types = declaring.stream(stream).zip(old.stream(stream));
            if types.is_none_or(|(new, old)| admits_stored_items(&new.items, &old.items)) {
                continue;
            }
            let incompatibility = Incompatibility::new(
                &format!("streams.{stream}"),
                Contact::Stream(Arc::clone(stream)),
                "the new type does not admit all earlier items".to_owned(),
                "make new members optional, or give the new type a stream with a new name",
            );
            let from = Party { version: Some(old.version()), unfinished: 0, ..new.into() };
            let severity = FindingSeverity::Break;
            self.findings.push(Finding {
                severity,
                is_known: false,
                incompatibility,
                from,
                to: new.into(),
            });
        }
    }

    /// Checks the queues of tasks and limits, which all versions share. Limits matter only if the
    /// machine `has_instances` that are unfinished.
    fn check_queues(&mut self, db: &Database, old: InUse<'_>, new: InUse<'_>, has_instances: bool) {
        let bypasses = |dropped: &str, added: &str| {
            self.meter.charge(LOOKUP_COST);
            db.tasks.would_bypass(new.definition.name(), dropped, added)
        };
        let is_open = |task: &str| db.tasks.has_open_tasks(new.definition.name(), task);
        let mut incompatibilities =
            link::renamed_ordered_tasks(old.definition, new.definition, is_open);
        incompatibilities.extend(link::replaced_tasks(
            old.definition,
            new.definition,
            bypasses,
            self.meter,
        ));
        if has_instances {
            let limits = link::changed_limits(old.definition, new.definition, self.meter);
            incompatibilities.extend(limits);
        }
        for incompatibility in incompatibilities {
            self.findings.push(Finding {
                severity: if incompatibility.effect == Effect::Fails {
                    FindingSeverity::Break
                } else {
                    FindingSeverity::Warning
                },
                is_known: false,
                incompatibility,
                from: old.into(),
                to: new.into(),
            });
        }
    }

    fn check_tasks(&mut self, old: InUse<'_>, latest: &Definition, new: InUse<'_>) {
        let found = link::compare_tasks(old.definition, new.definition, self.meter);
        if found.is_empty() {
            return;
        }
        let known = causes(link::compare_tasks(old.definition, latest, self.meter));
        for incompatibility in found {
            let is_known = known.contains(&(incompatibility.effect, incompatibility.cause.clone()));
            let severity = if incompatibility.effect == Effect::LeftOut {
                FindingSeverity::Note
            } else {
                FindingSeverity::Warning
            };
            if !is_known && (severity == FindingSeverity::Warning || old.unfinished > 0) {
                self.findings.push(Finding {
                    severity,
                    is_known,
                    incompatibility,
                    from: old.into(),
                    to: new.into(),
                });
            }
        }
    }
}

/// Finds an in-flight message that its receiver accepts in version `old` but not in `new`, and
/// returns the sender's machine and version, and the event. Messages that are incidents are
/// ignored. Messages that are too expensive to check count as incompatible.
pub(crate) fn incompatible_messages(
    db: &Database,
    old: &Definition,
    new: &Definition,
    meter: &Meter,
) -> Option<(String, u64, String)> {
    // Use a fresh budget, so that the result does not depend on earlier work in the entry.
    let own = &Meter::new(super::BUDGET);
    let all = [&db.jobs.open_work, &db.blocked.waiting_work];
    let found =
        all.into_iter().flat_map(|work| work.to(old.shared_name())).find_map(|dependency| {
            own.charge(LOOKUP_COST);
            let Dependency { machine, version, kind: DependencyKind::Message(event), .. } =
                dependency
            else {
                return None;
            };
            let sender = &db.catalog.get(machine)?.version(*version)?.definition;
            let meets = &|contact: &Contact| matches!(contact, Contact::Message(it) if it == event);
            let [before, after] =
                [old, new].map(|to| causes(incompatibilities(&db.catalog, sender, to, meets, own)));
            let is_worse = after.difference(&before).any(|(effect, _)| *effect != Effect::LeftOut);
            (is_worse || own.is_exhausted())
                .then(|| (machine.to_string(), *version, event.to_string()))
        });
    meter.charge(own.spent());
    found
}
