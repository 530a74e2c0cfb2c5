//! Finds migration routes: the chains of `migrate` tables that lead to a machine's newest version.

use std::collections::BTreeMap;

use quorate_definition::{Configuration, Definition, LEAF_SEPARATOR, Migration, StateId};

use super::Machine;
use crate::error::Reason;

/// One step of a migration route: from the version `old` to `new`, by a single `migrate` table.
#[derive(Copy, Clone, Debug)]
pub(crate) struct Edge<'a> {
    pub(crate) old: &'a Definition,
    pub(crate) new: &'a Definition,
    /// The `migrate` table in `new` that converts instances of the version `old`.
    pub(crate) rules: &'a Migration,
}

/// The migration routes from the older versions of a machine to its newest version.
pub(crate) struct Routes<'a> {
    latest: u64,
    /// A version that a `migrate.from` names, but that was never deployed.
    missing: Option<u64>,
    /// For each version that can migrate, the first step of its route to the newest version.
    edges: BTreeMap<u64, Edge<'a>>,
}

/// The migration steps that lead from one version of a machine to the newest, in order.
#[derive(Debug)]
pub(crate) struct Route<'a>(pub(crate) Vec<Edge<'a>>);

impl<'a> Routes<'a> {
    /// Computes the migration routes. Where a version has several targets, the newest one wins.
    pub(crate) fn new(machine: &'a Machine) -> Routes<'a> {
        let latest = machine.latest().version();
        let mut edges = BTreeMap::new();
        let mut missing = None;
        for new in machine.versions().rev().map(|version| &*version.definition) {
            if new.version() != latest && !edges.contains_key(&new.version()) {
                continue;
            }
            for rules in new.migrations() {
                if let Some(old) = machine.version(rules.from) {
                    edges.entry(rules.from).or_insert(Edge { old: &old.definition, new, rules });
                } else {
                    missing = Some(rules.from);
                }
            }
        }
        Routes { latest, missing, edges }
    }

    pub(crate) fn from(&self, version: u64) -> Result<Route<'a>, Reason> {
        let next = |version| self.edges.get(&version).copied();
        let edges = std::iter::successors(next(version), |edge| next(edge.new.version()));
        let route = Route(edges.collect());
        if route.0.is_empty() && version != self.latest {
            return Err(Reason::NoRoute {
                from: version,
                to: self.latest,
                missing: self.missing.filter(|it| *it > version),
            });
        }
        Ok(route)
    }
}

impl Edge<'_> {
    /// Maps a leaf of the old version to the state that its instances have in the new version.
    fn state(&self, leaf: StateId) -> Result<StateId, Reason> {
        let Edge { old, new, rules } = self;
        let path = rules.rename(old.state_name(leaf));
        new.successor(&path).ok_or_else(|| self.unmapped(path.into_owned()))
    }

    /// Maps the active states of an instance. Regions to which no leaf leads are in their initial state.
    pub(crate) fn configuration(&self, old: &Configuration) -> Result<Configuration, Reason> {
        let states = old.leaves().iter().map(|leaf| self.state(*leaf));
        let states = states.collect::<Result<Vec<_>, _>>()?;
        self.new.common_configuration(&states).ok_or_else(|| {
            let paths: Vec<_> = states.iter().map(|it| self.new.state_name(*it)).collect();
            self.unmapped(paths.join(LEAF_SEPARATOR))
        })
    }

    fn unmapped(&self, state: String) -> Reason {
        Reason::StateNotMapped { version: self.new.version(), state }
    }
}

impl Route<'_> {
    pub(crate) fn configuration(&self, old: Configuration) -> Result<Configuration, Reason> {
        self.0.iter().try_fold(old, |old, edge| edge.configuration(&old))
    }

    /// Returns each leaf of the old states `from` that leads into a region of the new states `to`,
    /// with that region.
    pub(crate) fn kept_regions(
        &self,
        (old, from): (&Definition, &Configuration),
        (new, to): (&Definition, &Configuration),
    ) -> Vec<(StateId, StateId)> {
        let continued = from.leaves().iter().filter_map(|&leaf| {
            let region = new.region(new.successor(&self.state(old.state_name(leaf)))?)?;
            new.is_active(to, region).then_some((leaf, region))
        });
        if to.regions().is_empty() { Vec::new() } else { continued.collect() }
    }

    /// Applies each migration step's renames to a state's path. The result may not name a state.
    pub(crate) fn state(&self, path: &str) -> String {
        self.0.iter().fold(path.to_owned(), |path, edge| edge.rules.rename(&path).into_owned())
    }

    /// Returns an invocation's name after the migration. `None` if another one took over its name.
    pub(crate) fn invocation<'b>(&'b self, name: &'b str) -> Option<&'b str> {
        self.0.iter().try_fold(name, |name, edge| edge.rules.rename_invocation(name))
    }

    /// The cost of applying the renames of all migration steps to one name.
    pub(crate) fn cost(&self) -> usize {
        self.0.iter().map(|edge| 1 + edge.rules.invocations.len()).sum()
    }
}
