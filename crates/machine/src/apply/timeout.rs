//! Fires the timers of instances, and deletes instances whose retention has ended.

use std::sync::Arc;

use quorate_definition::TimerKind;
use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;

use crate::apply::cost::MACROSTEP_BUDGET;
use crate::apply::fire::EvalContext;
use crate::apply::limit::Occupancy;
use crate::apply::timers::{Expiry, expire, label};
use crate::command::Trigger;
use crate::registry::Registry;
use crate::store::event::Details;
use crate::store::instance::{Cause, Loaded};
use crate::store::quota::{LOOP_PAUSE_MS_OVER_QUOTA, Work};
use crate::store::timers::RunningTimer;

/// A timer can start another one that is overdue already. After this many in a row, or after
/// [`MACROSTEP_BUDGET`], new ones wait for [`LOOP_PAUSE_MS`].
const MAX_TIMERS_IN_A_ROW: usize = 100;
const LOOP_PAUSE_MS: u64 = 1_000;

impl Registry {
    /// Reads an instance for a command. Its expired timers fire first, in order, so that none is
    /// due afterwards. Returns `None` if the machine or the instance does not exist, or if its
    /// retention has ended.
    pub(crate) fn load_current<'a>(
        &mut self,
        context: &Context,
        machine: &str,
        id: &'a str,
        meter: &Meter,
    ) -> Option<Loaded<'a>> {
        let machine = self.head.machines.get(machine)?;
        let mut loaded = self.load(machine, id, meter)?;
        let (now_ms, spent) = (context.timestamp_ms, meter.spent());
        for fired in 1.. {
            let is_loop = fired >= MAX_TIMERS_IN_A_ROW || meter.spent() - spent > MACROSTEP_BUDGET;
            let timer = loaded.instance.timers.first().copied().filter(|it| it.at_ms <= now_ms);
            let next_ms = timer.map_or(now_ms, |timer| timer.at_ms);
            // Once it is due, `invoke.stopped` counts as a timer of the instance.
            if loaded.instance.tasks.stopped_due_ms().is_some_and(|due_ms| due_ms <= next_ms) {
                if is_loop {
                    self.postpone_stopped(&mut loaded, LOOP_PAUSE_MS, meter);
                } else {
                    self.deliver_stopped(context, &mut loaded, meter);
                }
                continue;
            }
            let Some(due) = timer else { break };
            if loaded.definition.timer(due.id).kind == TimerKind::Retain {
                self.delete_instance(context, loaded, Details::default(), meter);
                return None;
            }
            self.fire_timer(context, &mut loaded, due, is_loop, meter);
        }
        Some(loaded)
    }

    fn fire_timer(
        &mut self,
        context: &Context,
        loaded: &mut Loaded<'_>,
        due: RunningTimer,
        is_loop: bool,
        meter: &Meter,
    ) {
        let definition = Arc::clone(&loaded.definition);
        let id = due.id;
        let (name, timer, now_ms) = (definition.name(), definition.timer(id), context.timestamp_ms);
        meter.start_instance();
        let occupancy = Occupancy { machine: &self.head.machines[name], view: self };
        // The caller of the command that finds a timer overdue has nothing to do with it.
        let eval =
            EvalContext { actor: None, ..EvalContext::of(loaded, context, None, occupancy, meter) };
        let Expiry { change, failure, next } = expire(&definition, &eval, due);
        if let Some(code) = failure {
            self.view.head.counters.count_timer_failure((loaded.version, &definition), id);
            if self.head.check_quota(name, Work::New).is_ok() {
                let rejection = (&Trigger::Event(label(timer)), code);
                self.record_rejection(context, loaded, rejection, Details::default(), meter);
            }
        }
        let Some(mut change) = change else { return self.spend_timer(loaded, id, next, meter) };
        if change.started.find(id).is_none() && definition.timers(change.to).any(|it| it == id) {
            change.started.extend(next);
        }
        if !definition.is_final(change.to) {
            if self.head.check_quota(name, Work::Existing).is_err() {
                let earliest_ms = now_ms.saturating_add(LOOP_PAUSE_MS_OVER_QUOTA);
                change.started.postpone(earliest_ms, earliest_ms);
            } else if is_loop {
                change.started.postpone(now_ms, now_ms.saturating_add(LOOP_PAUSE_MS));
            }
        }
        self.write_transition(
            context,
            loaded,
            (Cause::Timer(id), change),
            Details::default(),
            meter,
        );
    }

    /// Fires expired timers within a budget of their own. Later entries fire the rest.
    pub(crate) fn fire_due_timeouts(&mut self, context: &Context) {
        let meter = Meter::default();
        for _ in 0..self.limits.max_instances_per_timer_step {
            let due = self.next_deadline().filter(|(at_ms, _)| *at_ms <= context.timestamp_ms);
            let Some(deadline) = due.filter(|_| !meter.is_exhausted()) else { return };
            let (machine, id) = self.instance_with_deadline(deadline);
            self.load_current(context, &machine, &id, &meter);
        }
    }
}
