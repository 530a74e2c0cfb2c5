//! What a transition does to one instance, as `docs/reference/statecharts.md` describes it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_machine::RejectionCode;

use super::limit::{Awaited, Pool};
use super::message::Outgoing;
use super::{Instance, Model, RunningTimer};
use crate::definitions::chart::{
    Actions, FINISH, ROOT, SendAction, State, Transition, is_below, is_within, kept_state, parent,
};
use crate::definitions::data::Context;
use crate::definitions::data::Field;
use crate::model::Key;

/// The most `always` and `onDone` transitions in a row.
const MAX_MICROSTEPS: usize = 100;
/// The number of microsteps whose expressions are certainly within the budget of one macrostep.
const AFFORDABLE_MICROSTEPS: usize = 10;
/// The same for tables of actions, of which one microstep can run dozens if it re-enters all regions.
const AFFORDABLE_TABLES: usize = 60;

/// A top-level transition for an event acts as if its target declared it, if that is active.
pub(super) fn acting_source<'a>(
    leaves: &[&str],
    source: &'a str,
    transition: &'a Transition,
) -> &'a str {
    let active =
        transition.target.as_deref().filter(|target| leaves.iter().any(|it| is_within(it, target)));
    active.filter(|_| source == ROOT && !transition.reenter).unwrap_or(source)
}

/// A transition, and the state that acts as its source.
pub(super) type Enabled<'a> = (&'a str, &'a Transition);

/// The state below which a transition exits and enters everything, and its target.
fn domain<'a>((source, transition): Enabled<'a>) -> Option<(&'a str, &'a str)> {
    let target = transition.target.as_deref()?;
    Some((kept_state(source, target, transition.reenter), target))
}

fn is_in_domains(path: &str, domains: &[(&str, &str)]) -> bool {
    domains.iter().any(|(kept, _)| is_below(path, kept))
}

/// Evaluates the guard of a transition. One that fails is neither true nor false.
pub(super) fn is_enabled(
    transition: &Transition,
    instance: &Instance,
    payload: Option<u64>,
) -> Result<bool, RejectionCode> {
    match transition.guard {
        Some(guard) if guard.fails(&instance.context) => Err(RejectionCode::GuardFailed),
        guard => {
            Ok(guard.is_none_or(|guard| guard.holds(&instance.state(), &instance.context, payload)))
        }
    }
}

pub(super) fn first_enabled<'a>(
    transitions: &'a [Transition],
    instance: &Instance,
    payload: Option<u64>,
) -> Result<Option<&'a Transition>, RejectionCode> {
    for transition in transitions {
        if is_enabled(transition, instance, payload)? {
            return Ok(Some(transition));
        }
    }
    Ok(None)
}

/// A transition and those that follow it, on a copy of an instance.
#[derive(Clone)]
pub(super) struct Macrostep {
    pub(super) instance: Instance,
    /// Whether a state was exited.
    pub(super) has_exited: bool,
    /// All states that were entered, even if they were exited again.
    pub(super) entered: BTreeSet<String>,
    /// The regions that have taken a transition, or were exited.
    pub(super) regions: BTreeSet<String>,
    /// The position of each spawn in its chart, with the context that it reads.
    pub(super) spawns: Vec<(usize, Context)>,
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
            regions: BTreeSet::new(),
            spawns: Vec::new(),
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

    /// Lets the `onDone` of these states follow.
    pub(super) fn with_done(mut self, states: impl IntoIterator<Item = String>) -> Macrostep {
        self.done.extend(states);
        self
    }

    /// Enters the root and the states down to `targets`, for a new instance.
    pub(super) fn start(
        mut self,
        model: &Model,
        targets: &str,
    ) -> Result<Macrostep, RejectionCode> {
        self.enter(ROOT)?;
        self.enter_below(&Vec::from_iter(targets.split(',').map(|it| (ROOT, it))))?;
        self.settle(model)
    }

    /// Takes one transition, or one in each of several regions.
    pub(super) fn take(
        mut self,
        model: &Model,
        enabled: &[Enabled<'_>],
        payload: Option<u64>,
    ) -> Result<Macrostep, RejectionCode> {
        self.microstep(enabled, payload)?;
        self.settle(model)
    }

    /// Moves the instance to `targets`, even if it has ended. Other active regions stay as they are.
    pub(super) fn force(
        mut self,
        model: &Model,
        targets: &str,
    ) -> Result<Macrostep, RejectionCode> {
        self.is_forced = true;
        let old = self.instance.clone();
        old.chart.leaves(&Vec::from_iter(targets.split(','))).ok_or(RejectionCode::NoTransition)?;
        if old.has_ended() {
            self.start_timers(ROOT);
        }
        let domains = targets.split(',').map(|target| {
            let region = old.chart.region_of(target).filter(|it| old.is_in(it));
            let leaf =
                region.and_then(|region| old.regions.keys().find(|it| is_within(it, region)));
            let kept = kept_state(leaf.unwrap_or(&old.leaf), target, true);
            (region.filter(|it| *it == target).unwrap_or(kept), target)
        });
        let domains: Vec<_> = domains.collect();
        self.exit_below(&domains)?;
        self.enter_below(&domains)?;
        let new = &self.instance;
        if new.are_regions_done() && !new.chart.states[&new.leaf].on_done.is_empty() {
            return Err(RejectionCode::Conflict);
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
            let (state, tables) = (self.instance.state(), self.tables);
            if tries_always && self.take_always(model, &mut awaited)? {
                // An `always` that changes nothing is not taken again.
                tries_always = self.instance.state() != state || self.tables != tables;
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
        let old = self.instance.clone();
        *awaited = Awaited::default();
        let mut selected: Vec<Enabled<'_>> = Vec::new();
        for leaf in old.leaves() {
            let all = old
                .chart
                .active(leaf)
                .flat_map(|path| old.chart.states[path].always.iter().map(move |it| (path, it)));
            for (path, transition) in all {
                if !is_enabled(transition, &old, None)? {
                    continue;
                }
                let Some(pool) = self.full_pool(model, (path, transition))? else {
                    selected.push((path, transition));
                    break;
                };
                awaited.add(pool, !self.entered.contains(path));
            }
        }
        // Of two that exit a common state, the inner one wins, or else the first.
        let mut kept: Vec<Enabled<'_>> = Vec::new();
        for later in selected {
            let conflicts = |earlier: &Enabled<'_>| {
                let exits = |it, path| domain(it).is_some_and(|(kept, _)| is_below(path, kept));
                std::ptr::eq(earlier.1, later.1)
                    || old.leaves().iter().any(|it| exits(*earlier, it) && exits(later, it))
            };
            if kept.iter().filter(|it| conflicts(it)).all(|it| is_below(later.0, it.0)) {
                kept.retain(|it| !conflicts(it));
                kept.push(later);
            }
        }
        self.steps += usize::from(!kept.is_empty());
        self.microstep(&kept, None)?;
        Ok(!kept.is_empty())
    }

    /// Takes the `onDone` of the first active state that is done and has one, if there is any.
    fn take_done(&mut self, model: &Model) -> Result<bool, RejectionCode> {
        let old = self.instance.clone();
        while let Some(path) = self.done.pop_front() {
            let State { on_done, is_parallel, .. } = &old.chart.states[&path];
            if on_done.is_empty() || !old.is_in(&path) || (*is_parallel && !old.are_regions_done())
            {
                continue;
            }
            let mut code = RejectionCode::GuardFailed;
            for transition in on_done {
                if is_enabled(transition, &old, None)? {
                    if self.full_pool(model, (&path, transition))?.is_none() {
                        self.steps += 1;
                        return self.microstep(&[(&path, transition)], None).map(|()| true);
                    }
                    code = RejectionCode::LimitReached;
                }
            }
            return Err(code);
        }
        Ok(false)
    }

    /// The innermost full pool that a transition without an event would enter.
    fn full_pool(
        &self,
        model: &Model,
        enabled: Enabled<'_>,
    ) -> Result<Option<Pool>, RejectionCode> {
        if self.steps == MAX_MICROSTEPS {
            return Err(RejectionCode::CostExceeded);
        }
        model.steps_taken.update(|it| it + 1);
        let is_long = self.steps > AFFORDABLE_MICROSTEPS || self.tables > AFFORDABLE_TABLES;
        model.has_long_macrostep.update(|it| it || is_long);
        let mut next = self.clone();
        let trial = next.microstep(&[enabled], None);
        let ticket = self.instance.ticket().filter(|_| !self.entered.contains(enabled.0));
        let is_full = |pool: &Pool| model.is_full(self.instance.key, &self.occupied, ticket, pool);
        Ok(trial.ok().and_then(|()| self.entered_pools(&next.instance).find(is_full)))
    }

    fn entered_pools(&self, next: &Instance) -> impl Iterator<Item = Pool> + use<> {
        let before = self.instance.pools();
        next.pools().into_iter().filter(move |pool| !before.contains(pool))
    }

    /// The queues of an instance that takes no `always`, whatever their guards and actions are.
    fn limited_targets(&self) -> Awaited {
        let chart = &self.instance.chart;
        let mut awaited = Awaited::default();
        let always = self.instance.active().into_iter().flat_map(|path| &chart.states[path].always);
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
        enabled: &[Enabled<'_>],
        payload: Option<u64>,
    ) -> Result<(), RejectionCode> {
        let domains: Vec<_> = enabled.iter().filter_map(|it| domain(*it)).collect();
        self.exit_below(&domains)?;
        for &(source, transition) in enabled {
            let inner = domain((source, transition)).map_or(source, |(kept, _)| kept);
            self.regions.extend(self.instance.chart.region_of(inner).map(str::to_owned));
            self.act(&transition.actions, payload)?;
        }
        self.enter_below(&domains)
    }

    fn exit_below(&mut self, domains: &[(&str, &str)]) -> Result<(), RejectionCode> {
        let old = self.instance.clone();
        for path in old.active().into_iter().filter(|it| is_in_domains(it, domains)) {
            self.regions.extend(old.chart.region_of(path).map(str::to_owned));
            self.has_exited = true;
            self.exit(path)?;
        }
        Ok(())
    }

    /// Enters the states from each domain down to its target, and the initial states around them.
    fn enter_below(&mut self, domains: &[(&str, &str)]) -> Result<(), RejectionCode> {
        let old = self.instance.clone();
        let mut paths = old.leaves();
        paths.retain(|it| !is_in_domains(it, domains));
        paths.extend(domains.iter().map(|(_, target)| target));
        self.instance.place(&paths, self.now_ms).ok_or(RejectionCode::NoTransition)?;
        let new = self.instance.clone();
        let entered: Vec<_> =
            new.active().into_iter().filter(|it| is_in_domains(it, domains)).collect();
        entered.iter().rev().try_for_each(|path| self.enter(path))?;
        self.done.extend((!entered.is_empty() && new.are_regions_done()).then(|| new.leaf.clone()));
        Ok(())
    }

    fn enter(&mut self, path: &str) -> Result<(), RejectionCode> {
        let chart = Arc::clone(&self.instance.chart);
        self.entered.insert(path.to_owned());
        self.instance.regions.get_mut(path).into_iter().for_each(|it| *it = self.now_ms);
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
        self.spawns.extend(actions.spawn.iter().map(|(position, _)| (*position, *context)));
        Ok(())
    }
}
