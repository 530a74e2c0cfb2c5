//! What a transition does to one instance, as `docs/reference/statecharts.md` describes it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_machine::RejectionCode;

use super::limit::{Awaited, Pool};
use super::message::Outgoing;
use super::{Instance, Model, RunningTimer};
use crate::definitions::chart::{
    Actions, FINISH, ROOT, SendAction, Transition, is_within, lineage, parent,
};
use crate::definitions::data::Context;
use crate::definitions::data::Field;
use crate::model::Key;

/// The most `always` and `onDone` transitions in a row.
const MAX_MICROSTEPS: usize = 100;

/// A top-level transition for an event acts as if its target declared it, if that is active.
pub(super) fn acting_source<'a>(
    leaf: &str,
    source: &'a str,
    transition: &'a Transition,
) -> &'a str {
    let active = transition.target.as_deref().filter(|target| is_within(leaf, target));
    active.filter(|_| source == ROOT && !transition.reenter).unwrap_or(source)
}

/// The innermost state that a transition neither exits nor enters.
pub(super) fn kept_state<'a>(source: &'a str, target: &str, reenter: bool) -> &'a str {
    if !reenter && is_within(target, source) {
        return source;
    }
    lineage(source).skip(1).find(|path| *path != target && is_within(target, path)).unwrap_or(ROOT)
}

/// Evaluates the guard of a transition. One that fails is neither true nor false.
pub(super) fn is_enabled(
    transition: &Transition,
    context: &Context,
    payload: Option<u64>,
) -> Result<bool, RejectionCode> {
    match transition.guard {
        Some(guard) if guard.fails(context) => Err(RejectionCode::GuardFailed),
        guard => Ok(guard.is_none_or(|guard| guard.holds(context, payload))),
    }
}

pub(super) fn first_enabled<'a>(
    transitions: &'a [Transition],
    context: &Context,
    payload: Option<u64>,
) -> Result<Option<&'a Transition>, RejectionCode> {
    for transition in transitions {
        if is_enabled(transition, context, payload)? {
            return Ok(Some(transition));
        }
    }
    Ok(None)
}

/// A transition and those that follow it, on a copy of an instance.
#[derive(Clone)]
pub(super) struct Macrostep {
    pub(super) instance: Instance,
    /// Whether a state was exited, which restarts the age of the instance.
    pub(super) has_exited: bool,
    /// All states that were entered, even if they were exited again.
    pub(super) entered: BTreeSet<String>,
    pub(super) messages: Vec<Outgoing>,
    pub(super) items: Vec<u64>,
    /// `None` until it has come to rest.
    pub(super) awaited: Option<Awaited>,
    /// The pools that the instance occupied before it.
    occupied: Vec<Pool>,
    now_ms: u64,
    /// Whether only the states and their timers change.
    is_forced: bool,
    /// The parents whose final child was entered.
    done: VecDeque<String>,
    /// The number of tables of assignments and appends so far.
    tables: usize,
    /// The number of `always` and `onDone` transitions so far.
    steps: usize,
}

impl Macrostep {
    pub(super) fn new(instance: &Instance, now_ms: u64) -> Macrostep {
        Macrostep {
            instance: instance.clone(),
            has_exited: false,
            entered: BTreeSet::new(),
            messages: Vec::new(),
            items: Vec::new(),
            awaited: None,
            occupied: instance.pools(),
            now_ms,
            is_forced: false,
            done: VecDeque::new(),
            tables: 0,
            steps: 0,
        }
    }

    /// Leaves out all actions, `always` and `onDone`, so that the macrostep cannot fail.
    pub(super) fn forced(self) -> Macrostep {
        Macrostep { is_forced: true, ..self }
    }

    /// With `is_done`, the `onDone` of the leaf follows, because its invocations have all ended.
    pub(super) fn with_leaf_done(mut self, is_done: bool) -> Macrostep {
        self.done.extend(is_done.then(|| self.instance.leaf.clone()));
        self
    }

    /// Enters the root and the states down to `target`, for a new instance.
    pub(super) fn start(mut self, model: &Model, target: &str) -> Result<Macrostep, RejectionCode> {
        self.enter(ROOT)?;
        self.enter_below(ROOT, target)?;
        self.settle(model)
    }

    /// Takes a transition that `source` declares.
    pub(super) fn take(
        mut self,
        model: &Model,
        source: &str,
        transition: &Transition,
        payload: Option<u64>,
    ) -> Result<Macrostep, RejectionCode> {
        self.microstep(source, transition, payload)?;
        self.settle(model)
    }

    /// Moves the instance to `target`, even if it has ended.
    pub(super) fn force(mut self, model: &Model, target: &str) -> Macrostep {
        self.is_forced = true;
        let leaf = self.instance.leaf.clone();
        if self.instance.has_ended() {
            self.start_timers(ROOT);
        }
        let target = Some(target.to_owned());
        let transition = Transition { target, reenter: true, ..Transition::default() };
        self.take(model, &leaf, &transition, None).expect("only assignments and chains fail")
    }

    /// Goes on as if the leaf had just been entered, after a migration.
    pub(super) fn resume(
        mut self,
        model: &Model,
        has_handled_done: bool,
    ) -> Result<Macrostep, RejectionCode> {
        let Instance { chart, leaf, .. } = &self.instance;
        if has_handled_done {
            self.done.clear();
        } else if chart.states[leaf].is_final {
            self.done.push_back(parent(leaf).to_owned());
        }
        self.settle(model)
    }

    /// Takes `always` and `onDone` transitions until the instance is at rest.
    pub(super) fn settle(mut self, model: &Model) -> Result<Macrostep, RejectionCode> {
        let mut awaited = Awaited::default();
        let mut tries_always = true;
        loop {
            if self.is_forced || self.instance.has_ended() {
                awaited = self.limited_targets();
                break;
            }
            let (leaf, tables) = (self.instance.leaf.clone(), self.tables);
            if tries_always && self.take_always(model, &mut awaited)? {
                // An `always` that changes nothing is not taken again.
                tries_always = self.instance.leaf != leaf || self.tables != tables;
            } else if self.take_done(model)? {
                tries_always = true;
            } else {
                break;
            }
        }
        self.awaited = Some(awaited);
        self.instance.follow_schedules(self.now_ms);
        Ok(self)
    }

    /// Returns whether an `always` was enabled. Leaves the pools that have disabled one in `awaited`.
    fn take_always(&mut self, model: &Model, awaited: &mut Awaited) -> Result<bool, RejectionCode> {
        let Instance { chart, leaf, context, .. } = self.instance.clone();
        *awaited = Awaited::default();
        for path in chart.active(&leaf) {
            for transition in &chart.states[path].always {
                if is_enabled(transition, &context, None)? {
                    match self.take_unless_full(model, path, transition)? {
                        Some(pool) => awaited.add(pool, !self.entered.contains(path)),
                        None => return Ok(true),
                    }
                }
            }
        }
        Ok(false)
    }

    /// Takes the `onDone` of the first active state that is done and has one, if there is any.
    fn take_done(&mut self, model: &Model) -> Result<bool, RejectionCode> {
        let Instance { chart, leaf, context, .. } = self.instance.clone();
        while let Some(path) = self.done.pop_front() {
            let on_done = &chart.states[&path].on_done;
            if on_done.is_empty() || !is_within(&leaf, &path) {
                continue;
            }
            let mut code = RejectionCode::GuardFailed;
            for transition in on_done {
                if is_enabled(transition, &context, None)? {
                    if self.take_unless_full(model, &path, transition)?.is_none() {
                        return Ok(true);
                    }
                    code = RejectionCode::LimitReached;
                }
            }
            return Err(code);
        }
        Ok(false)
    }

    /// Takes a transition without an event, or returns the innermost full pool that it would enter.
    fn take_unless_full(
        &mut self,
        model: &Model,
        source: &str,
        transition: &Transition,
    ) -> Result<Option<Pool>, RejectionCode> {
        if self.steps == MAX_MICROSTEPS {
            return Err(RejectionCode::CostExceeded);
        }
        let mut next = Macrostep { steps: self.steps + 1, ..self.clone() };
        next.microstep(source, transition, None)?;
        let ticket = self.instance.ticket().filter(|_| !self.entered.contains(source));
        let is_full = |pool: &Pool| model.is_full(self.instance.key, &self.occupied, ticket, pool);
        let full = self.entered_pools(&next.instance).find(is_full);
        if full.is_none() {
            *self = next;
        }
        Ok(full)
    }

    fn entered_pools(&self, next: &Instance) -> impl Iterator<Item = Pool> + use<> {
        let before = self.instance.pools();
        next.pools().into_iter().filter(move |pool| !before.contains(pool))
    }

    /// The queues of an instance that takes no `always`, whatever their guards and actions are.
    fn limited_targets(&self) -> Awaited {
        let Instance { chart, leaf, .. } = &self.instance;
        let mut awaited = Awaited::default();
        let always = chart.active(leaf).flat_map(|path| &chart.states[path].always);
        for target in always.filter_map(|it| it.target.as_ref()) {
            let leaf = chart.initial_leaf(target).to_owned();
            if let Some(pool) =
                self.entered_pools(&Instance { leaf, ..self.instance.clone() }).next()
            {
                awaited.add(pool, false);
            }
        }
        awaited
    }

    fn microstep(
        &mut self,
        source: &str,
        transition: &Transition,
        payload: Option<u64>,
    ) -> Result<(), RejectionCode> {
        let Some(target) = &transition.target else {
            return self.act(&transition.actions, payload);
        };
        let kept = kept_state(source, target, transition.reenter);
        let leaf = self.instance.leaf.clone();
        for path in lineage(&leaf).take_while(|path| *path != kept) {
            self.exit(path)?;
            self.has_exited = true;
        }
        self.act(&transition.actions, payload)?;
        self.enter_below(kept, target)
    }

    /// Enters the states between `kept` and the initial leaf of `target`, outermost first.
    fn enter_below(&mut self, kept: &str, target: &str) -> Result<(), RejectionCode> {
        let chart = Arc::clone(&self.instance.chart);
        let leaf = chart.initial_leaf(target);
        leaf.clone_into(&mut self.instance.leaf);
        let entered: Vec<&str> = lineage(leaf).take_while(|path| *path != kept).collect();
        entered.into_iter().rev().try_for_each(|path| self.enter(path))
    }

    fn enter(&mut self, path: &str) -> Result<(), RejectionCode> {
        let chart = Arc::clone(&self.instance.chart);
        self.entered.insert(path.to_owned());
        self.tables += usize::from(chart.has_journal);
        self.act(&chart.states[path].entry, None)?;
        if chart.ends(path) {
            self.exit(path)?;
            self.exit(ROOT)?;
        } else if chart.states[path].is_final {
            self.done.push_back(parent(path).to_owned());
        }
        self.start_timers(path);
        Ok(())
    }

    fn exit(&mut self, path: &str) -> Result<(), RejectionCode> {
        let chart = Arc::clone(&self.instance.chart);
        self.instance.timers.retain(|timer| timer.state != path);
        self.act(&chart.states[path].exit, None)
    }

    fn start_timers(&mut self, path: &str) {
        let instance = &mut self.instance;
        for timer in &instance.chart.states[path].timers {
            instance.timers.push(RunningTimer::start(instance, path, timer, self.now_ms));
        }
    }

    /// Each kind of action sees what those before it have done.
    fn act(&mut self, actions: &Actions, payload: Option<u64>) -> Result<(), RejectionCode> {
        if self.is_forced {
            return Ok(());
        }
        let context = &mut self.instance.context;
        self.tables += actions.assign.len() + usize::from(actions.append > 0);
        actions.assign.iter().try_for_each(|table| table.apply(context, payload))?;
        self.items.extend((0..actions.append).map(|position| context.item(position)));
        context[Field::Length] = context[Field::Length].map(|it| it + actions.append);
        for &SendAction { machine, id, event, creates } in &actions.send {
            self.messages.push(Outgoing {
                receiver: Key { machine, id },
                event,
                payload: context[Field::Priority].filter(|_| event == FINISH),
                create: creates.then(|| context.inherited()),
            });
        }
        Ok(())
    }
}
