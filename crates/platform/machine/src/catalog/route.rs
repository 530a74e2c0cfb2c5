//! The chains of `migrate` tables along which instances reach a newer version.

use std::collections::BTreeMap;

use quorate_definition::{Definition, Migration, StateId};

use super::Machine;
use crate::error::Reason;

/// One edge of a chain.
#[derive(Copy, Clone, Debug)]
pub(crate) struct Edge<'a> {
    pub(crate) old: &'a Definition,
    pub(crate) new: &'a Definition,
    /// The table of `new` for the version `old`.
    pub(crate) rules: &'a Migration,
}

/// The routes from the older versions of a machine to its newest one.
pub(crate) struct Routes<'a> {
    latest: u64,
    /// A version from which an edge starts, but that was never applied.
    missing: Option<u64>,
    /// The first edge of the route from each version that has one.
    edges: BTreeMap<u64, Edge<'a>>,
}

/// The edges from one version to the newest one, in order.
#[derive(Debug)]
pub(crate) struct Route<'a>(pub(crate) Vec<Edge<'a>>);

impl<'a> Routes<'a> {
    /// Computes the routes. If a version has several edges, the one to the newest version wins.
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
    /// Returns the new leaf for the instances in an old one.
    pub(crate) fn leaf(&self, leaf: StateId) -> Result<StateId, Reason> {
        let Edge { old, new, rules } = self;
        let path = rules.rename(old.state_name(leaf));
        let unmapped =
            || Reason::StateNotMapped { version: new.version(), state: path.to_string() };
        new.successor(&path).map(|state| new.initial_leaf(state)).ok_or_else(unmapped)
    }
}

impl Route<'_> {
    pub(crate) fn leaf(&self, leaf: StateId) -> Result<StateId, Reason> {
        self.0.iter().try_fold(leaf, |leaf, edge| edge.leaf(leaf))
    }

    /// Translates the path of a state, which need not exist in the newest version.
    pub(crate) fn state(&self, path: &str) -> String {
        self.0.iter().fold(path.to_owned(), |path, edge| edge.rules.rename(&path).into_owned())
    }

    /// Translates the name of an invocation. Returns `None` if its name now belongs to another one.
    pub(crate) fn invocation<'b>(&'b self, name: &'b str) -> Option<&'b str> {
        self.0.iter().try_fold(name, |name, edge| edge.rules.rename_invocation(name))
    }

    /// The cost of translating one name.
    pub(crate) fn cost(&self) -> usize {
        self.0.iter().map(|edge| 1 + edge.rules.invocations.len()).sum()
    }
}
