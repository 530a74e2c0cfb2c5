//! The dotted paths of states, by which filters match across the versions of a machine.

use std::borrow::Cow;

use crate::model::chart::StateId;
use crate::model::definition::{Definition, Migration};

/// Iterates over `path` and the paths of its ancestors, innermost first.
///
/// ```
/// assert!(quorate_definition::ancestor_paths("A.B.C").eq(["A.B.C", "A.B", "A"]));
/// ```
pub fn ancestor_paths(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |path| Some(path.rsplit_once('.')?.0))
}

impl Migration {
    /// Whether the rules assign or rename anything.
    pub fn has_effect(&self) -> bool {
        !(self.assign.is_empty() && self.states.is_empty() && self.invocations.is_empty())
    }

    /// Translates the name of an old invocation. Returns `None` if another one has taken its name.
    pub fn rename_invocation<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        match self.invocations.get(name) {
            Some(new) => Some(new),
            None => self.invocations.values().all(|new| new != name).then_some(name),
        }
    }

    /// Translates the path of an old state. The entry of `migrate.states` for the state or its
    /// nearest ancestor applies; without one, the path stays.
    pub fn rename<'a>(&self, path: &'a str) -> Cow<'a, str> {
        let renamed = ancestor_paths(path).find_map(|old| Some((old, self.states.get(old)?)));
        renamed.map_or(path.into(), |(old, new)| format!("{new}{}", &path[old.len()..]).into())
    }
}

impl Definition {
    /// Finds the state for a path from another version: the state with this path, or the ancestor
    /// that has no children here.
    pub fn successor(&self, path: &str) -> Option<StateId> {
        self.state(path).or_else(|| {
            let ancestor = ancestor_paths(path).find_map(|path| self.state(path))?;
            self.is_leaf(ancestor).then_some(ancestor)
        })
    }

    /// Iterates over the leaves within `state`, in byte order of their paths. A leaf yields itself.
    pub fn leaves(&self, state: StateId) -> impl Iterator<Item = StateId> {
        self.descendants(state).filter(|it| self.is_leaf(*it))
    }

    /// Iterates over `state` and the states within it, in byte order of their paths.
    pub(crate) fn descendants(&self, state: StateId) -> impl Iterator<Item = StateId> {
        let path = self.state_name(state);
        let rest = self.states().skip(usize::from(state.0));
        rest.take_while(move |it| self.state_name(*it).starts_with(path))
            .filter(move |it| self.is_within(*it, state))
    }
}
