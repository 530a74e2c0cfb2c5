//! Which states can come before which. Guards are not considered.

use std::collections::{BTreeMap, BTreeSet};

use crate::foundation::meter::{ITEMS_PER_UNIT, Meter};
use crate::model::chart::{Handler, State, StateId, TimerId, Transition};
use crate::model::configuration::Configuration;
use crate::model::definition::Definition;
use crate::model::invocation::InvocationId;

/// What makes an instance take a transition.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Occasion {
    /// The event or the wildcard with this number.
    Event(u16),
    Timer(TimerId),
    Done(InvocationId),
    Error(InvocationId),
    Always,
    /// The `onDone` of a state.
    OnDone,
}

/// A transition that an instance can take in some leaf.
pub(crate) struct Move<'a> {
    pub(crate) occasion: Occasion,
    pub(crate) transition: &'a Transition,
}

impl Move<'_> {
    /// Returns the [domain](Definition::domain) of the transition if it is taken in `leaf`.
    pub(crate) fn domain(
        &self,
        definition: &Definition,
        leaf: StateId,
        target: StateId,
    ) -> Option<StateId> {
        let source = match self.occasion {
            Occasion::Event(_) | Occasion::Done(_) | Occasion::Error(_) => {
                definition.effective_source(&[leaf], self.transition)
            }
            Occasion::Timer(_) | Occasion::Always | Occasion::OnDone => self.transition.source,
        };
        definition.domain(source, target, self.transition.reenter)
    }

    /// Returns the leaves to which the transition leads from `leaf`.
    pub(crate) fn next_leaves(&self, definition: &Definition, leaf: StateId) -> Vec<StateId> {
        let Some(target) = self.transition.target else { return vec![leaf] };
        definition.tree.target_leaves(self.domain(definition, leaf, target), target)
    }

    /// Returns the indexes of the fields that the transition assigns if it is taken in `leaf`,
    /// including those in the `exit` and the `entry` of states.
    pub(crate) fn assigned_fields(
        &self,
        definition: &Definition,
        leaf: StateId,
    ) -> BTreeSet<usize> {
        let mut actions = vec![&self.transition.actions];
        if let Some(target) = self.transition.target {
            let domain = self.domain(definition, leaf, target);
            let exited = definition.ancestors(leaf).take_while(|it| Some(*it) != domain);
            actions.extend(exited.map(|state| &definition.node(state).exit));
            let entered = definition.tree.entered(domain, target);
            actions.extend(entered.map(|state| &definition.node(state).entry));
        }
        let tables = actions.into_iter().flat_map(|it| it.assign.iter());
        tables.flatten().map(|(index, _)| *index).collect()
    }
}

/// Returns the transitions that can be taken in `leaf`, innermost first. It leaves out those for events
/// that an inner state always consumes. Of other regions, it has the transitions that exit `leaf` too.
pub(crate) fn moves<'a>(definition: &'a Definition, leaf: StateId, meter: &Meter) -> Vec<Move<'a>> {
    let mut moves = Vec::new();
    if definition.is_final(leaf) {
        return moves;
    }
    let mut consumed = BTreeSet::new();
    for owner in definition.ancestors(leaf).map(Some).chain([None]) {
        let node = definition.tree.node(owner);
        let is_done = (definition.node(leaf).is_final && definition.parent(leaf) == owner)
            || (node.is_parallel && definition.completes_region(leaf));
        let is_possible = |step: &Move<'_>| match step.occasion {
            Occasion::OnDone => owner == Some(leaf) || is_done,
            Occasion::Event(event) => {
                !definition.keys_for(definition.event_name(event)).any(|it| consumed.contains(&it))
            }
            Occasion::Timer(_) | Occasion::Done(_) | Occasion::Error(_) | Occasion::Always => true,
        };
        moves.extend(declared_moves(definition, node, meter).filter(is_possible));
        consumed
            .extend(node.handlers.iter().filter(|(_, it)| consumes(it)).map(|(event, _)| *event));
    }
    let others = definition.tree.other_regions(leaf).flat_map(|it| definition.descendants(it));
    let others = others.flat_map(|it| declared_moves(definition, definition.node(it), meter));
    moves.extend(others.filter(|step| definition.leaves_region(step.transition)));
    meter.charge(moves.len());
    moves
}

fn declared_moves<'a>(
    definition: &'a Definition,
    node: &'a State,
    meter: &Meter,
) -> impl Iterator<Item = Move<'a>> + use<'a> {
    meter.charge(1 + node.handlers.len() * (1 + definition.wildcards.len() / ITEMS_PER_UNIT));
    let mut lists = vec![(Occasion::Always, &node.always[..])];
    for id in definition.invocations_of(node) {
        lists.push((Occasion::Done(id), &definition.invocation(id).on_done));
        lists.push((Occasion::Error(id), &definition.invocation(id).on_error));
    }
    lists.push((Occasion::OnDone, &node.on_done));
    lists.extend(
        node.timers.iter().map(|id| (Occasion::Timer(*id), &definition.timer(*id).transitions[..])),
    );
    lists.extend(
        node.handlers.iter().map(|(event, it)| (Occasion::Event(*event), it.transitions())),
    );
    lists
        .into_iter()
        .flat_map(|(occasion, all)| all.iter().map(move |transition| Move { occasion, transition }))
}

/// Whether a handler never passes its event on. Only a false guard does that, and no role or limit.
pub(crate) fn consumes(handler: &Handler) -> bool {
    !handler.falls_through() || handler.transitions().iter().any(|it| it.guard.is_none())
}

/// Whether no guard, role or limit of its target can make an event try the next transition.
pub(crate) fn is_certain(definition: &Definition, transition: &Transition) -> bool {
    let mut entered =
        transition.target.into_iter().flat_map(|to| definition.tree.entered(None, to));
    transition.is_unconditional() && entered.all(|state| definition.declared_limit(state).is_none())
}

/// A set of states, in which `None` stands for the top level.
type States = BTreeSet<Option<StateId>>;

/// Returns the sources of the transitions that enter each state, indexed by [`StateId`].
fn transition_sources(definition: &Definition) -> Vec<States> {
    let tree = &definition.tree;
    let mut sources = vec![States::new(); tree.states.len()];
    let states = tree.states.iter().chain([&tree.root]);
    for transition in states.flat_map(|state| definition.transitions_of(state)) {
        let Some(target) = transition.target else { continue };
        let domain = tree.domain(transition.source, target, transition.reenter);
        // A transition that leaves a region can be taken in any state of the other regions.
        let leaving = transition.source.filter(|_| definition.leaves_region(transition));
        let source = leaving.map_or(transition.source, |it| tree.parallel_of(it));
        for state in tree.entered(domain, target) {
            sources[usize::from(state.0)].insert(source);
        }
    }
    sources
}

/// Returns the states that an instance may have entered before it enters `state`.
fn entered_before(definition: &Definition, sources: &[States], state: Option<StateId>) -> States {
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
    /// Returns the position of each invocation that can come before or after `configuration`, or is
    /// active in it. This looks at every transition of the definition. Spawns have no position.
    pub fn invocation_positions(&self, configuration: &Configuration) -> BTreeMap<&str, Position> {
        let sources = transition_sources(self);
        let active: States = self.active_states(configuration).map(Some).chain([None]).collect();
        let (mut behind, mut ahead) = (States::new(), active.clone());
        for &leaf in configuration.leaves() {
            behind.extend(entered_before(self, &sources, Some(leaf)).difference(&active));
            ahead.extend(entered_after(self, &sources, leaf));
        }
        let mut positions = BTreeMap::new();
        for (states, position) in [(behind, Position::Behind), (ahead, Position::Ahead)] {
            for invocation in
                self.invocations().iter().filter(|it| !it.is_spawned && states.contains(&it.state))
            {
                let known = positions.entry(&*invocation.name).or_insert(position);
                if *known != position {
                    *known = Position::Both;
                }
            }
        }
        positions
    }
}
