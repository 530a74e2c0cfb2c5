//! What an event can do to the instances in a leaf, whatever their contexts.
//!
//! `take` uses this to skip instances without reading them, so it errs on one side only: it may
//! list a state that is never reached, but never omits one.

use quorate_definition::expr::Expression;
use quorate_definition::meter::Meter;
use quorate_definition::{Assignments, Definition, StateId, Transition};

/// The most transitions, states and assignments that one analysis looks at.
const MAX_STEPS: usize = 1_024;
const STEPS_PER_UNIT: usize = 8;

/// The possible effects of an event, with the `always` and `onDone` transitions that follow it.
pub(crate) struct Reach<'a> {
    definition: &'a Definition,
    from: StateId,
    /// Where an instance may come to rest. Empty if the event has no transition.
    leaves: Vec<StateId>,
    guards: Vec<&'a Expression>,
    /// Context fields, and their new values.
    assignments: Vec<(usize, &'a Expression)>,
    steps: usize,
}

impl<'a> Reach<'a> {
    /// Returns `None` if the analysis is too complex, so that anything may happen.
    pub(crate) fn of(
        definition: &'a Definition,
        from: StateId,
        event: &str,
        meter: &Meter,
    ) -> Option<Reach<'a>> {
        let (leaves, guards, assignments) = Default::default();
        let mut reach = Reach { definition, from, leaves, guards, assignments, steps: 0 };
        let explored = reach.explore(event);
        meter.charge(reach.steps / STEPS_PER_UNIT);
        explored.map(|()| reach)
    }

    /// Whether an instance can come to rest without entering a state that `is_full`.
    pub(crate) fn can_avoid(&self, is_full: impl Fn(StateId) -> bool) -> bool {
        self.leaves.iter().any(|leaf| !self.entered(*leaf).any(&is_full))
    }

    /// The states whose `limit.per` alone can rule out the event, innermost first: every instance
    /// enters them, and keeps the value of that field.
    pub(crate) fn gates(&self) -> impl Iterator<Item = StateId> {
        let candidates = self.leaves.first().into_iter().flat_map(|leaf| self.entered(*leaf));
        candidates.filter(|state| {
            let per = self.definition.declared_limit(*state).and_then(|(_, per)| per);
            per.is_some_and(|per| self.assignments.iter().all(|(field, _)| *field != per))
                && self.leaves.iter().all(|leaf| self.definition.is_within(*leaf, *state))
        })
    }

    /// Whether the time can decide if the event succeeds.
    pub(crate) fn depends_on_time(&self) -> bool {
        let definition = self.definition;
        // An assigned time matters only if something looks at it afterwards.
        let is_examined = |field: usize| {
            let name = [definition.context()[field].name.as_str()];
            let values = self.assignments.iter().map(|(_, value)| value);
            let states = self.leaves.iter().flat_map(|leaf| definition.ancestors(*leaf));
            let mut limits = states.filter_map(|state| definition.declared_limit(state));
            definition.context()[field].is_bounded()
                || self.guards.iter().chain(values).any(|it| mentions(it.text(), &name))
                || limits.any(|(_, per)| per == Some(field))
        };
        let timed = self.assignments.iter().filter(|(_, value)| reads_time(value.text()));
        let mut fields: Vec<usize> = timed.map(|(field, _)| *field).collect();
        fields.sort_unstable();
        fields.dedup();
        self.guards.iter().any(|it| reads_time(it.text())) || fields.into_iter().any(is_examined)
    }

    /// The states that an instance in `leaf` is in, and was not in before.
    fn entered(&self, leaf: StateId) -> impl Iterator<Item = StateId> {
        let definition = self.definition;
        definition.ancestors(leaf).take_while(|state| !self.definition.is_within(self.from, *state))
    }

    fn explore(&mut self, event: &str) -> Option<()> {
        let (definition, from) = (self.definition, self.from);
        definition.transitions(from, event).try_for_each(|it| self.follow(from, it))?;
        let mut next = 0;
        while let Some(&leaf) = self.leaves.get(next) {
            next += 1;
            if !definition.may_continue(leaf) {
                continue;
            }
            let states = definition.ancestors(leaf).map(|state| definition.node(state));
            let mut always = states.chain([definition.root()]).flat_map(|it| &it.always).peekable();
            let parent = definition.parent(leaf).filter(|_| definition.node(leaf).is_final);
            let on_done = parent.map_or(&[][..], |parent| &definition.node(parent).on_done);
            // `onDone` would run later, from wherever `always` has led.
            if always.peek().is_some() && !on_done.is_empty() {
                return None;
            }
            always.chain(on_done).try_for_each(|it| self.follow(leaf, it))?;
        }
        Some(())
    }

    fn follow(&mut self, from: StateId, transition: &'a Transition) -> Option<()> {
        let definition = self.definition;
        self.guards.extend(transition.guard.as_deref());
        self.assign(&transition.assign)?;
        let to = transition.target.map_or(from, |target| definition.initial_leaf(target));
        if let Some(target) = transition.target {
            // The states around both ends of a transition are neither exited nor entered.
            let is_crossed = |state: &StateId| {
                let surrounds = |end| end != *state && definition.is_within(end, *state);
                !(transition.source.is_some_and(surrounds) && surrounds(target))
            };
            for state in definition.ancestors(from).take_while(is_crossed) {
                self.assign(&definition.node(state).exit)?;
            }
            for state in definition.ancestors(to).take_while(is_crossed) {
                self.assign(&definition.node(state).entry)?;
            }
        }
        if definition.is_final(to) {
            self.assign(&definition.node(to).exit)?;
            self.assign(&definition.root().exit)?;
        }
        if !self.leaves.contains(&to) {
            self.leaves.push(to);
        }
        Some(())
    }

    fn assign(&mut self, tables: &'a [Assignments]) -> Option<()> {
        let before = self.assignments.len();
        self.assignments.extend(tables.iter().flatten().map(|(field, value)| (*field, &**value)));
        self.steps += 1 + self.assignments.len() - before;
        (self.steps <= MAX_STEPS).then_some(())
    }
}

/// Whether the value of an expression may change with the time.
pub(crate) fn reads_time(text: &str) -> bool {
    mentions(text, &["now", "time", "backoff", "cron", "nextMonthly"])
}

/// A field or a string with the same spelling only causes needless checks.
fn mentions(text: &str, names: &[&str]) -> bool {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').any(|word| names.contains(&word))
}
