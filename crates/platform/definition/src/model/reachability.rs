//! Which states can come before which. Guards are not considered.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::chart::StateId;
use crate::model::definition::Definition;

/// A set of states, in which `None` stands for the top level.
type States = BTreeSet<Option<StateId>>;

/// Returns the sources of the transitions that enter each state, indexed by [`StateId`].
pub(crate) fn transition_sources(definition: &Definition) -> Vec<States> {
    let tree = &definition.tree;
    let mut sources = vec![States::new(); tree.states.len()];
    let states = tree.states.iter().chain([&tree.root]);
    for transition in states.flat_map(|state| definition.transitions_of(state)) {
        let Some(target) = transition.target else { continue };
        let domain = tree.domain(transition.source, target, transition.reenter);
        for state in tree.entered(domain, target) {
            sources[usize::from(state.0)].insert(transition.source);
        }
    }
    sources
}

/// Returns the states that an instance may have entered before it enters `state`.
pub(crate) fn entered_before(
    definition: &Definition,
    sources: &[States],
    state: Option<StateId>,
) -> States {
    let mut earlier = States::new();
    let mut seen_sources = States::new();
    let mut pending = Vec::from_iter(state);
    while let Some(state) = pending.pop() {
        let mut add = |state| {
            if earlier.insert(state) {
                pending.extend(state);
            }
        };
        add(definition.parent(state));
        // A transition can be taken in any descendant of its source.
        let mut active = Vec::from_iter(sources[usize::from(state.0)].iter().copied());
        while let Some(source) = active.pop() {
            if seen_sources.insert(source) {
                add(source);
                active.extend(definition.tree.node(source).children.iter().copied().map(Some));
            }
        }
    }
    earlier
}

/// Returns the states that an instance in `leaf` may enter later.
fn entered_after(definition: &Definition, sources: &[States], leaf: StateId) -> States {
    let mut targets = BTreeMap::<_, Vec<_>>::new();
    for (state, sources) in definition.states().zip(sources) {
        sources.iter().for_each(|source| targets.entry(*source).or_default().push(state));
    }
    let mut later = States::new();
    let mut pending = vec![leaf];
    while let Some(state) = pending.pop() {
        for source in definition.ancestors(state).map(Some).chain([None]) {
            let entered = targets.remove(&source).unwrap_or_default();
            pending.extend(entered.into_iter().filter(|state| later.insert(Some(*state))));
        }
    }
    later
}

/// Where the invocations with one name are, as seen from a state.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Position {
    /// An instance may have passed them, and cannot come to them again.
    Behind,
    /// They are active or may come later, and the instance cannot have passed them.
    Ahead,
    /// Both are possible, as in a loop.
    Both,
}

impl Definition {
    /// Returns the position of each invocation that can come before or after `leaf`, or is active in
    /// it. This looks at every transition of the definition.
    pub fn invocation_positions(&self, leaf: StateId) -> BTreeMap<&str, Position> {
        let sources = transition_sources(self);
        let active: States = self.ancestors(leaf).map(Some).chain([None]).collect();
        let behind = &entered_before(self, &sources, Some(leaf)) - &active;
        let ahead = &entered_after(self, &sources, leaf) | &active;
        let mut positions = BTreeMap::new();
        for (states, position) in [(behind, Position::Behind), (ahead, Position::Ahead)] {
            for invocation in self.invocations().iter().filter(|it| states.contains(&it.state)) {
                let known = positions.entry(&*invocation.name).or_insert(position);
                if *known != position {
                    *known = Position::Both;
                }
            }
        }
        positions
    }
}
