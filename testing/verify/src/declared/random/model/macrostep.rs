//! What a transition does to one instance, as `docs/reference/statecharts.md` describes it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_machine::RejectionCode;

use super::message::Outgoing;
use super::{Instance, RunningTimer};
use crate::declared::random::Key;
use crate::declared::random::chart::{
    Actions, FINISH, ROOT, SendAction, Transition, is_within, lineage, parent,
};
use crate::declared::random::data::Context;
use crate::declared::random::data::Field;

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
pub(super) struct Macrostep {
    pub(super) instance: Instance,
    /// Whether a state was exited, which restarts the age of the instance.
    pub(super) has_exited: bool,
    /// All states that were entered, even if they were exited again.
    pub(super) entered: BTreeSet<String>,
    pub(super) messages: Vec<Outgoing>,
    pub(super) items: Vec<u64>,
    now_ms: u64,
    /// Whether only the states and their timers change.
    is_forced: bool,
    /// The parents whose final child was entered.
    done: VecDeque<String>,
    /// The number of tables of assignments and appends so far.
    tables: usize,
}

impl Macrostep {
    pub(super) fn new(instance: &Instance, now_ms: u64) -> Macrostep {
        Macrostep {
            instance: instance.clone(),
            has_exited: false,
            entered: BTreeSet::new(),
            messages: Vec::new(),
            items: Vec::new(),
            now_ms,
            is_forced: false,
            done: VecDeque::new(),
            tables: 0,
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
    pub(super) fn start(mut self, target: &str) -> Result<Macrostep, RejectionCode> {
        self.enter(ROOT)?;
        self.enter_below(ROOT, target)?;
        self.settle()
    }

    /// Takes a transition that `source` declares.
    pub(super) fn take(
        mut self,
        source: &str,
        transition: &Transition,
        payload: Option<u64>,
    ) -> Result<Macrostep, RejectionCode> {
        self.microstep(source, transition, payload)?;
        self.settle()
    }

    /// Moves the instance to `target`, even if it has ended.
    pub(super) fn force(mut self, target: &str) -> Macrostep {
        self.is_forced = true;
        let leaf = self.instance.leaf.clone();
        if self.instance.has_ended() {
            self.start_timers(ROOT);
        }
        let target = Some(target.to_owned());
        let transition = Transition { target, reenter: true, ..Transition::default() };
        self.take(&leaf, &transition, None).expect("only assignments and chains fail")
    }

    /// Goes on as if the leaf had just been entered, after a migration.
    pub(super) fn resume(mut self, has_handled_done: bool) -> Result<Macrostep, RejectionCode> {
        let Instance { chart, leaf, .. } = &self.instance;
        if has_handled_done {
            self.done.clear();
        } else if chart.states[leaf].is_final {
            self.done.push_back(parent(leaf).to_owned());
        }
        self.settle()
    }

    /// Takes `always` and `onDone` transitions until the instance is at rest.
    fn settle(mut self) -> Result<Macrostep, RejectionCode> {
        let chart = Arc::clone(&self.instance.chart);
        let mut steps = 0;
        let mut tries_always = true;
        while !self.is_forced && !self.instance.has_ended() {
            let leaf = self.instance.leaf.clone();
            let context = self.instance.context;
            let mut selected = None;
            for path in chart.active(&leaf).filter(|_| tries_always) {
                if let Some(transition) = first_enabled(&chart.states[path].always, &context, None)?
                {
                    selected = Some((path.to_owned(), transition));
                    break;
                }
            }
            let is_always = selected.is_some();
            while selected.is_none()
                && let Some(path) = self.done.pop_front()
            {
                let on_done = &chart.states[&path].on_done;
                if is_within(&leaf, &path) && !on_done.is_empty() {
                    let transition = first_enabled(on_done, &context, None)?;
                    selected = Some((path, transition.ok_or(RejectionCode::GuardFailed)?));
                }
            }
            let Some((source, transition)) = selected else { break };
            steps += 1;
            if steps > MAX_MICROSTEPS {
                return Err(RejectionCode::CostExceeded);
            }
            let tables = self.tables;
            self.microstep(&source, transition, None)?;
            // An `always` that changes nothing is not taken again.
            tries_always = !is_always || self.instance.leaf != leaf || self.tables != tables;
        }
        self.instance.follow_schedules(self.now_ms);
        Ok(self)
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
