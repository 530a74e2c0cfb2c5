//! When timers fire, and what they do.

use super::coverage::{
    ALREADY_PAST, CRON_FIRED, SEVERAL_TIMERS, TIMEOUT_FELL_BACK, TIMER_CAUGHT_UP, TIMER_REPEATED,
    TIMER_SPENT, TIMERS_LEFT,
};
use super::macrostep::Macrostep;
use super::{Instance, Model};
use crate::declared::random::Key;
use crate::declared::random::chart::{RETAIN, Schedule, TIMEOUT, Timer, Transition};

/// A timer that has neither fired nor been stopped.
#[derive(Clone, Debug)]
pub(super) struct RunningTimer {
    pub(super) state: String,
    pub(super) name: &'static str,
    pub(super) start_ms: u64,
    /// `None` if it never expires, because its time was not set.
    pub(super) deadline_ms: Option<u64>,
}

impl RunningTimer {
    pub(super) fn start(instance: &Instance, state: &str, timer: &Timer, start_ms: u64) -> Self {
        let deadline_ms = timer.schedule.deadline_ms(instance.key.id, &instance.context, start_ms);
        RunningTimer { state: state.to_owned(), name: timer.name, start_ms, deadline_ms }
    }
}

impl Instance {
    /// The timers that will expire, in the order in which they fire. On a tie, a parent's timer goes
    /// before its child's, and `after` before `timeout`.
    pub(super) fn scheduled(&self) -> Vec<&RunningTimer> {
        let mut timers: Vec<_> = self.timers.iter().filter(|it| it.deadline_ms.is_some()).collect();
        timers.sort_by_key(|it| (it.deadline_ms, it.state.len(), it.name == TIMEOUT, it.name));
        timers
    }

    /// When the next timer is due. A time in the past counts as the time at which its timer started.
    pub(super) fn due_ms(&self) -> Option<u64> {
        let timer_ms =
            self.scheduled().first().and_then(|it| Some(it.deadline_ms?.max(it.start_ms)));
        timer_ms.into_iter().chain(self.stopping.due_ms).min()
    }

    fn declaration(&self, running: &RunningTimer) -> &Timer {
        let timers = &self.chart.states[&running.state].timers;
        timers.iter().find(|it| it.name == running.name).expect("it is declared")
    }

    /// Restarts the repeating timers whose period has changed.
    pub(super) fn follow_schedules(&mut self, now_ms: u64) {
        let follow = |running: &RunningTimer| {
            let timer = self.declaration(running);
            let start_at = |start_ms| RunningTimer::start(self, &running.state, timer, start_ms);
            if timer.schedule.repeats()
                && start_at(running.start_ms).deadline_ms != running.deadline_ms
            {
                start_at(now_ms)
            } else {
                running.clone()
            }
        };
        self.timers = self.timers.iter().map(follow).collect();
    }
}

impl Model {
    /// When the next timer of any instance is due.
    pub(in crate::declared::random) fn due_ms(&self) -> Option<u64> {
        self.instances.values().filter_map(Instance::due_ms).min()
    }

    /// Fires the timers of as many instances as one entry may. The machines take turns by name, and
    /// each fires its most overdue instances, up to an equal part of what is left.
    pub(in crate::declared::random) fn fire_all_timers(&mut self) {
        let due = self.instances.values().filter_map(|it| Some((it.due_ms()?, it.entered, it.key)));
        let mut due: Vec<_> = due.filter(|(due_ms, ..)| *due_ms <= self.now_ms).collect();
        due.sort();
        let mut machines: Vec<_> = due.iter().map(|(.., key)| key.machine).collect();
        machines.sort_by_key(|name| (Some(*name) <= self.last_timer_turn, *name));
        machines.dedup();

        let mut room = self.limits.max_instances_per_timer_step;
        self.count(TIMERS_LEFT, due.len() > room);
        for (number, machine) in machines.iter().enumerate() {
            if room == 0 {
                break;
            }
            self.last_timer_turn = Some(machine);
            let part = (room / (machines.len() - number)).max(1);
            for (.., key) in due.iter().filter(|(.., key)| key.machine == *machine).take(part) {
                room -= 1;
                self.fire_timers(*key);
            }
        }
    }

    /// Fires the overdue timers of an instance, as every command does before it looks at one.
    pub(super) fn fire_timers(&mut self, key: Key) {
        let mut fired = 0;
        while let Some(instance) = self.instances.get_mut(&key) {
            let timer = instance.scheduled().first().copied().cloned();
            let timer = timer.filter(|timer| timer.deadline_ms <= Some(self.now_ms));
            let deadline_ms = timer.as_ref().and_then(|it| it.deadline_ms).unwrap_or(self.now_ms);
            if instance.stopping.due_ms.is_some_and(|due_ms| due_ms <= deadline_ms) {
                self.deliver_stopped(key);
                continue;
            }
            let Some(timer) = timer else { return };
            instance.timers.retain(|other| other.state != timer.state || other.name != timer.name);
            if timer.name == RETAIN {
                return self.remove(key);
            }
            let mut periods = 0;
            let declaration = instance.declaration(&timer);
            let schedule = declaration.schedule;
            if schedule == Schedule::Cron {
                let next = RunningTimer::start(instance, &timer.state, declaration, self.now_ms);
                instance.timers.push(next);
            } else if schedule.repeats() {
                let period_ms = deadline_ms - timer.start_ms;
                periods = (self.now_ms - timer.start_ms) / period_ms;
                let start_ms = timer.start_ms + periods * period_ms;
                let deadline_ms = Some(start_ms + period_ms);
                instance.timers.push(RunningTimer { start_ms, deadline_ms, ..timer.clone() });
            }
            let instance = instance.clone();
            self.count(CRON_FIRED, schedule == Schedule::Cron);
            self.count(TIMER_REPEATED, periods > 0);
            self.count(TIMER_CAUGHT_UP, periods > 1);
            let step = self.expire(&instance, &timer);
            fired += 1;
            self.count(SEVERAL_TIMERS, fired == 2);
            self.count(ALREADY_PAST, timer.deadline_ms < Some(timer.start_ms));
            self.count(TIMER_SPENT, step.is_none());
            if let Some(step) = step {
                self.commit(step);
            }
        }
    }

    /// Takes the first transition of a timer that works. A timeout always takes one.
    fn expire(&mut self, instance: &Instance, running: &RunningTimer) -> Option<Macrostep> {
        let timer = instance.declaration(running);
        let is_timeout = timer.name == TIMEOUT;
        let now_ms = self.now_ms;
        let take = |step: Macrostep, transition: &Transition| {
            let reenter = transition.reenter || is_timeout;
            step.take(&running.state, &Transition { reenter, ..transition.clone() }, None).ok()
        };
        let attempt = |model: &Model, transition: &Transition| {
            let step = take(Macrostep::new(instance, now_ms), transition);
            step.filter(|step| model.admits(Some(instance), &step.instance))
        };
        let mut enabled = timer.transitions.iter().filter(|transition| {
            transition.guard.is_none_or(|guard| guard.holds(&instance.context, None))
        });
        let step = enabled.find_map(|transition| attempt(self, transition));
        if step.is_some() || !is_timeout {
            return step;
        }
        self.count(TIMEOUT_FELL_BACK, true);
        let last = Transition { assign: Vec::new(), ..timer.transitions.last()?.clone() };
        attempt(self, &last).or_else(|| take(Macrostep::new(instance, now_ms).forced(), &last))
    }
}
