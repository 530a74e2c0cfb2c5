//! Finds each `forEach` over the outcomes of an invocation that cannot have run.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::draft::Draft;
use crate::model::chart::StateId;
use crate::model::definition::Definition;
use crate::syntax::diagnostic::Report;
use crate::syntax::wording::join;

/// A set of states, in which `None` stands for the top level.
type States = BTreeSet<Option<StateId>>;

pub(super) fn impossible_sources(definition: &Definition, draft: &Draft, report: &mut Report) {
    if definition.outcomes_read().is_empty() {
        return;
    }
    let sources = transition_sources(definition);
    let mut owners: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for invocation in definition.invocations() {
        owners.entry(&invocation.name).or_default().push(invocation.state);
    }
    for state in draft.states.iter().chain([&draft.root]) {
        let mut earlier = None;
        for (position, reader) in state.invocations.iter().enumerate() {
            let Some(name) = reader.invocation.source() else { continue };
            let earlier =
                earlier.get_or_insert_with(|| entered_before(definition, &sources, state.id));
            // An invocation cannot be the only source of its own items.
            let is_itself = |owner| owner == state.id && reader.invocation.name == *name;
            let may_have_run = state.invocations[..position]
                .iter()
                .any(|it| it.invocation.name == *name)
                || owners[name].iter().any(|owner| earlier.contains(owner) && !is_itself(*owner));
            if !may_have_run {
                let message = format!("{name:?} cannot have run before this invocation");
                let hint = "invoke it in a state that leads here, in an enclosing state, or earlier in this list";
                let path = join(&reader.key_path, "forEach");
                report.error(reader.key_span, &path, message, Some(hint.to_owned()));
            }
        }
    }
}

/// Returns the sources of the transitions that enter each state, indexed by [`StateId`].
fn transition_sources(definition: &Definition) -> Vec<States> {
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
