//! Proves that every effect in the undo log is either committed or undone
//! (`docs/reference/compensation.md`).
//!
//! The proof follows one invocation at a time. It is a breadth-first search over pairs of a leaf and the
//! [`Progress`] of that invocation's entries, so a counterexample is a shortest path. Guards are not
//! considered: the proof holds for any context.
//!
//! In a parallel state, the search follows each region on its own. The other regions matter only
//! through the transitions that exit the parallel state.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::foundation::meter::Meter;
use crate::model::chart::StateId;
use crate::model::configuration::Configuration;
use crate::model::definition::Definition;
use crate::model::invocation::Invocation;
use crate::model::reachability::{Move, Occasion, moves};

/// How far the entries of one invocation have come.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Progress {
    Logged,
    /// A compensation has begun and not finished, so some of the entries may be undone.
    Undoing,
}

type Node = (StateId, Progress);

/// What would go wrong on entering a state.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Violation {
    /// The instance ends with entries in its log.
    Ends(StateId),
    /// The invocation runs again while its entries are in the log.
    Repeats,
    /// Effects are committed, although some of them may have been undone.
    Commits(StateId),
}

/// A path on which an effect is neither kept nor undone.
#[derive(Debug)]
pub(crate) struct Counterexample {
    pub(crate) violation: Violation,
    /// Each leaf on the path, with the occasion on which it is left. It is never empty.
    pub(crate) steps: Vec<(StateId, Occasion)>,
    /// The leaf to which the last step leads.
    pub(crate) end: StateId,
}

/// The search for the invocations with one name.
pub(crate) struct Proof<'a> {
    definition: &'a Definition,
    name: &'a str,
    /// The regions that have such an invocation.
    regions: BTreeSet<StateId>,
    /// The nodes found so far, each with its predecessor unless the search started there.
    reached: BTreeMap<Node, Option<(Node, Occasion)>>,
    pending: VecDeque<Node>,
}

impl<'a> Proof<'a> {
    fn new(definition: &'a Definition, name: &'a str) -> Proof<'a> {
        let invocations = definition.invocations().iter().filter(|it| is_logged_as(it, name));
        let regions = invocations.filter_map(|it| definition.region(it.state?)).collect();
        Proof { definition, name, regions, reached: BTreeMap::new(), pending: VecDeque::new() }
    }

    /// Starts in the leaves in which the invocation runs.
    pub(crate) fn from_invocation(definition: &'a Definition, name: &'a str) -> Proof<'a> {
        let mut proof = Proof::new(definition, name);
        let states = definition.invocations().iter().filter(|it| is_logged_as(it, name));
        for state in states.filter_map(|it| it.state) {
            let others =
                definition.tree.other_regions(state).filter(|it| proof.regions.contains(it));
            let starts: Vec<_> = others.chain([state]).collect();
            for leaf in starts.into_iter().flat_map(|it| definition.leaves(it)) {
                proof.reach((leaf, Progress::Logged), None);
            }
        }
        proof
    }

    fn reach(&mut self, node: Node, predecessor: Option<(Node, Occasion)>) {
        if let Entry::Vacant(entry) = self.reached.entry(node) {
            entry.insert(predecessor);
            self.pending.push_back(node);
        }
    }

    /// Searches up to the next counterexample. `None` is a proof only if `meter` is not exhausted.
    pub(crate) fn next_counterexample(&mut self, meter: &Meter) -> Option<Counterexample> {
        while let Some(node) = self.pending.pop_front().filter(|_| !meter.is_exhausted()) {
            let mut found = None;
            for step in moves(self.definition, node.0, meter) {
                let counterexample = self.follow(node, &step).err();
                found = found.or(counterexample);
            }
            if found.is_some() {
                return found;
            }
        }
        None
    }

    fn follow(&mut self, node: Node, step: &Move<'_>) -> Result<(), Counterexample> {
        let (leaf, progress) = node;
        let Some(target) = step.transition.target else { return Ok(()) };
        if step.occasion == Occasion::OnDone && self.is_undone_in(leaf) {
            return Ok(());
        }
        let end = self.definition.initial_leaf(target);
        let domain = step.domain(self.definition, leaf, target);
        match self.enter(end, self.definition.tree.entered(domain, target), progress) {
            Ok(Some(progress)) => {
                for next in step.next_leaves(self.definition, leaf) {
                    self.reach((next, progress), Some((node, step.occasion)));
                }
            }
            Ok(None) => {}
            Err(violation) => {
                let last = Some((node, step.occasion));
                let path = std::iter::successors(last, |(node, _)| self.reached[node]);
                let mut steps: Vec<_> = path.map(|((leaf, _), why)| (leaf, why)).collect();
                steps.reverse();
                return Err(Counterexample { violation, steps, end });
            }
        }
        Ok(())
    }

    /// Returns the progress in `leaf`, or `None` if the entries are committed on the way. `entered`
    /// has the states that are entered, innermost first.
    fn enter(
        &self,
        leaf: StateId,
        entered: impl Iterator<Item = StateId>,
        progress: Progress,
    ) -> Result<Option<Progress>, Violation> {
        let definition = self.definition;
        for state in entered.collect::<Vec<_>>().into_iter().rev() {
            let node = definition.node(state);
            if node.commit {
                return match progress {
                    Progress::Logged => Ok(None),
                    Progress::Undoing => Err(Violation::Commits(state)),
                };
            }
            let mut invocations = node.invocations.iter().map(|id| definition.invocation(*id));
            if invocations.any(|it| is_logged_as(it, self.name) && !it.accumulate) {
                return Err(Violation::Repeats);
            }
        }
        if definition.is_final(leaf) {
            return Err(Violation::Ends(leaf));
        }
        Ok(Some(if self.is_undone_in(leaf) { Progress::Undoing } else { progress }))
    }

    fn is_undone_in(&self, leaf: StateId) -> bool {
        self.definition.node(leaf).compensate.as_ref().is_some_and(|it| it.selects(self.name))
    }
}

fn is_logged_as(invocation: &Invocation, name: &str) -> bool {
    invocation.undo.is_some() && *invocation.name == *name
}

impl Definition {
    /// Returns the names of the invocations that have `undo`.
    pub(crate) fn logged_names(&self) -> BTreeSet<&str> {
        self.invocations().iter().filter(|it| it.undo.is_some()).map(|it| &*it.name).collect()
    }

    /// Applies the proof to an instance that an operator places in `configuration`, while its undo
    /// log has entries of the invocation `name`. `is_undoing` says whether their compensation has
    /// begun, and `is_entered` which of the active states the instance enters.
    ///
    /// Returns true if the entries will be committed or undone on every path. Returns false if not, or
    /// if `meter` is exhausted.
    pub fn proves_undo(
        &self,
        name: &str,
        is_undoing: bool,
        configuration: &Configuration,
        is_entered: impl Fn(StateId) -> bool,
        meter: &Meter,
    ) -> bool {
        let mut proof = Proof::new(self, name);
        let progress = if is_undoing { Progress::Undoing } else { Progress::Logged };
        let entered = self.active_states(configuration).filter(|state| is_entered(*state));
        let progress = match proof.enter(configuration.state(), entered, progress) {
            Ok(Some(progress)) => progress,
            Ok(None) => return true,
            Err(_) => return false,
        };
        // Follow only the regions that have the invocation, if there are any. Seen from another
        // region, it could still be ahead.
        let has_invocation = |leaf| self.region(leaf).is_some_and(|it| proof.regions.contains(&it));
        let (own, others): (Vec<_>, Vec<_>) =
            configuration.leaves().iter().partition(|leaf| has_invocation(**leaf));
        for leaf in if own.is_empty() { others } else { own } {
            proof.reach((leaf, progress), None);
        }
        proof.next_counterexample(meter).is_none() && !meter.is_exhausted()
    }

    /// Returns the names of the invocations that may be in the undo log of an instance in
    /// `configuration`, including the active ones. If `meter` is exhausted, all the remaining names
    /// are included.
    pub fn may_have_logged(&self, configuration: &Configuration, meter: &Meter) -> BTreeSet<&str> {
        let mut names = self.logged_names();
        names.retain(|name| {
            meter.charge(self.invocations().len());
            if meter.is_exhausted() {
                return true;
            }
            let mut proof = Proof::from_invocation(self, name);
            while proof.next_counterexample(meter).is_some() {}
            meter.is_exhausted()
                || proof.reached.keys().any(|(it, _)| configuration.leaves().contains(it))
        });
        names
    }

    /// Like [`may_have_logged`](Self::may_have_logged), without the invocations that are
    /// active, unless they `accumulate` and so may have run before.
    pub fn undo_steps_before(
        &self,
        configuration: &Configuration,
        meter: &Meter,
    ) -> BTreeSet<&str> {
        let mut names = self.may_have_logged(configuration, meter);
        if !names.is_empty() {
            let active =
                self.active_invocations(configuration).into_iter().map(|id| self.invocation(id));
            active
                .filter(|it| it.undo.is_some() && !it.accumulate)
                .for_each(|it| _ = names.remove(&*it.name));
        }
        names
    }
}
