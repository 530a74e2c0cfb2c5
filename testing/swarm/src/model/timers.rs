//! When timers fire, and what they do.

use std::collections::BTreeSet;

use quorate_api::incident::WorkKind;
use quorate_machine::RejectionCode;

use super::blocked::Work;
use super::coverage::{
    ALREADY_PAST, CRON_FIRED, SEVERAL_TIMERS, TIMEOUT_BLOCKED, TIMER_CAUGHT_UP, TIMER_REPEATED,
    TIMER_SPENT,
};
use super::macrostep::{Macrostep, is_enabled};
use super::scheduler::Chore;
use super::{Address, Instance, Model};
use crate::definitions::chart::{RETAIN, Schedule, TIMEOUT, Timer, Transition};
use crate::model::Key;
use crate::model::observe::{Cause, Subject};

/// By how much `retain` is put off while work is being cancelled, or may have to be undone.
const RETAIN_PAUSE_MS: u64 = 60_000;

/// A timer that has neither fired nor been stopped.
#[derive(Clone, Debug)]
pub(super) struct RunningTimer {
    pub(super) state: String,
    pub(super) name: &'static str,
    pub(super) start_ms: u64,
    /// `None` if it never expires, because its time was not set.
    pub(super) deadline_ms: Option<u64>,
    /// The deadline before anything has put it off, which is what `event.scheduled` shows.
    pub(super) original_deadline_ms: Option<u64>,
    /// Its deadline if it had started at time 0, which tells repeating schedules apart.
    pub(super) schedule_ms: Option<u64>,
}

impl RunningTimer {
    pub(super) fn start(instance: &Instance, state: &str, timer: &Timer, start_ms: u64) -> Self {
        let deadline_ms = timer.schedule.deadline_ms(instance.key.id, &instance.context, start_ms);
        let schedule_ms = timer.schedule.deadline_ms(instance.key.id, &instance.context, 0);
        RunningTimer {
            state: state.to_owned(),
            name: timer.name,
            start_ms,
            deadline_ms,
            original_deadline_ms: deadline_ms,
            schedule_ms,
        }
    }

    pub(super) fn work(&self, owner: Address) -> Work {
        Work::Timer { owner, state: self.state.clone(), name: self.name }
    }
}

impl Instance {
    /// The timers that will expire, in the order in which they fire. On a tie, a parent's timer goes
    /// before its child's, an earlier region's before a later one's, and `after` before `timeout`.
    pub(super) fn scheduled(&self) -> Vec<&RunningTimer> {
        let mut timers: Vec<_> = self.timers.iter().filter(|it| it.deadline_ms.is_some()).collect();
        timers.sort_by_key(|it| (it.deadline_ms, &it.state, it.name == TIMEOUT, it.name));
        timers
    }

    /// When the next timer is due. A time in the past counts as the time at which its timer started.
    /// Released events go before the timers of all other instances.
    pub(super) fn due_ms(&self) -> Option<u64> {
        let timer_ms =
            self.scheduled().first().and_then(|it| Some(it.deadline_ms?.max(it.start_ms)));
        timer_ms
            .into_iter()
            .chain(self.invocations.compensation_due_ms)
            .chain(self.deferred.due_ms.and(Some(0)))
            .min()
    }

    fn declaration(&self, running: &RunningTimer) -> &Timer {
        let timers = &self.chart.states[&running.state].timers;
        timers.iter().find(|it| it.name == running.name).expect("it is declared")
    }

    /// Adds a timer, in place of any other occurrence of it.
    fn set_timer(&mut self, timer: RunningTimer) {
        self.stop_timer(&timer);
        self.timers.push(timer);
    }

    fn stop_timer(&mut self, timer: &RunningTimer) {
        self.timers.retain(|other| other.state != timer.state || other.name != timer.name);
    }

    /// Restarts the repeating timers whose period has changed.
    pub(super) fn follow_schedules(&mut self, now_ms: u64) {
        let follow = |running: &RunningTimer| {
            let timer = self.declaration(running);
            let restarted = RunningTimer::start(self, &running.state, timer, now_ms);
            if timer.schedule.repeats() && restarted.schedule_ms != running.schedule_ms {
                restarted
            } else {
                running.clone()
            }
        };
        self.timers = self.timers.iter().map(follow).collect();
    }
}

impl Model {
    /// When the next timer of any instance is due.
    pub(super) fn due_ms(&self) -> Option<u64> {
        let due_ms = self.instances.values().filter_map(Instance::due_ms).min()?;
        Some(if due_ms == 0 { self.now_ms } else { due_ms })
    }

    pub(super) fn blocked_timers(&self, owner: Address) -> impl Iterator<Item = &RunningTimer> {
        self.blocked
            .iter()
            .filter(move |(_, it)| it.owner == owner)
            .filter_map(|(work, _)| self.expired_timers.get(work))
    }

    pub(super) fn cancel_blocked_timers(&mut self, owner: Address, is_left: impl Fn(&str) -> bool) {
        self.blocked.retain(|work, it| {
            it.owner != owner || !matches!(work, Work::Timer { state, .. } if is_left(state))
        });
    }

    /// Fires the overdue timers of an instance, as every command does before it looks at one.
    /// The steps of a compensation and released events count as timers.
    pub(super) fn fire_timers(&mut self, key: Key) {
        self.passes.remove(&Chore::Timers(key));
        let mut fired = 0;
        while let Some(instance) = self.instances.get(&key) {
            let timer = instance.scheduled().first().copied().cloned();
            let timer = timer.filter(|timer| timer.deadline_ms <= Some(self.now_ms));
            let deadline_ms = timer.as_ref().and_then(|it| it.deadline_ms).unwrap_or(self.now_ms);
            let comes_first =
                |due_ms: Option<u64>| due_ms.is_some_and(|due_ms| due_ms <= deadline_ms);
            match timer {
                _ if comes_first(instance.invocations.compensation_due_ms) => self.compensate(key),
                _ if comes_first(instance.deferred.due_ms) => self.offer_deferred(key),
                None => return,
                Some(timer) if timer.name != RETAIN => {
                    fired += 1;
                    self.count(SEVERAL_TIMERS, fired == 2);
                    self.fire_timer(key, &timer);
                }
                Some(timer) if self.spawned_runs(instance.address()).next().is_some() => {
                    self.instance_mut(key).set_timer(RunningTimer { deadline_ms: None, ..timer });
                }
                Some(timer) if self.has_work_to_settle(instance) => {
                    let deadline_ms = Some(self.now_ms + RETAIN_PAUSE_MS);
                    self.instance_mut(key).set_timer(RunningTimer { deadline_ms, ..timer });
                }
                Some(_) => self.remove(key),
            }
        }
    }

    /// Makes `retain` due if it has waited for spawned work, and that has ended.
    pub(super) fn resume_retention(&mut self, owner: Address) {
        let (now_ms, is_idle) = (self.now_ms, self.spawned_runs(owner).next().is_none());
        let instance =
            self.instances.get_mut(&owner.key).filter(|it| it.address() == owner && is_idle);
        for timer in
            instance.into_iter().flat_map(|it| &mut it.timers).filter(|it| it.name == RETAIN)
        {
            timer.deadline_ms.get_or_insert(now_ms);
        }
    }

    fn fire_timer(&mut self, key: Key, timer: &RunningTimer) {
        let now_ms = self.now_ms;
        let instance = self.instance_mut(key);
        instance.stop_timer(timer);
        let declaration = instance.declaration(timer);
        let schedule = declaration.schedule;
        if schedule.repeats() {
            let start_at =
                |start_ms| RunningTimer::start(instance, &timer.state, declaration, start_ms);

            let period_ms = timer.schedule_ms.filter(|_| schedule != Schedule::Cron);
            let elapsed_ms = now_ms - timer.start_ms;
            let next = start_at(now_ms - period_ms.map_or(0, |period_ms| elapsed_ms % period_ms));
            instance.set_timer(next);
            self.count(if period_ms.is_some() { TIMER_REPEATED } else { CRON_FIRED }, true);
            self.count(
                TIMER_CAUGHT_UP,
                period_ms.is_some_and(|period_ms| elapsed_ms >= 2 * period_ms),
            );
        }
        self.count(ALREADY_PAST, timer.deadline_ms < Some(timer.start_ms));
        self.take_timer(key, timer, false);
    }

    /// Takes the transition of a timer that has expired, or blocks the timer.
    pub(super) fn take_timer(&mut self, key: Key, timer: &RunningTimer, is_retry: bool) {
        let instance = self.instances[&key].clone();
        let owner = instance.address();
        let work = timer.work(owner);
        let subject = Subject::new(WorkKind::Timer, timer.name);
        let result = self.expire(&instance, timer);
        let has_failed = result.is_err();
        let step = result.ok().flatten();
        self.count(TIMEOUT_BLOCKED, timer.name == TIMEOUT && has_failed);
        self.count(TIMER_SPENT, step.is_none() && !has_failed);
        if has_failed {
            self.expired_timers.insert(work.clone(), timer.clone());
            self.block(work, owner, subject, Cause::failed_transition());
        } else if is_retry {
            // A later occurrence of a repeating timer does not make up for one that has failed.
            self.blocked.remove(&work);
        }
        if let Some(step) = step {
            self.commit(step);
        }
    }

    /// Takes the first transition of a timer whose guard holds and whose target is not full.
    fn expire(
        &self,
        instance: &Instance,
        running: &RunningTimer,
    ) -> Result<Option<Macrostep>, RejectionCode> {
        let timer = instance.declaration(running);
        let mut result = Ok(None);
        for transition in &timer.transitions {
            if !is_enabled(transition, instance, None)? {
                continue;
            }
            let reenter = transition.reenter || timer.name == TIMEOUT;
            let step = Macrostep::new(instance, self.now_ms).take(
                self,
                &[(&running.state, &Transition { reenter, ..transition.clone() })],
                running.original_deadline_ms,
            )?;
            if self.admits(Some(instance), &step.instance) {
                return if timer.name == TIMEOUT {
                    Ok(step)
                } else {
                    self.check_step(instance, step)
                }
                .map(Some);
            }
            result = Err(RejectionCode::LimitReached);
        }
        result
    }

    /// Refuses any step of an instance whose timeout is blocked outside all regions.
    pub(super) fn check_not_timed_out(&self, instance: &Instance) -> Result<(), RejectionCode> {
        self.check_regions_not_timed_out(instance, &BTreeSet::new())
    }

    /// Also refuses a `step` that moves or exits a region whose timeout is blocked.
    pub(super) fn check_step(
        &self,
        instance: &Instance,
        step: Macrostep,
    ) -> Result<Macrostep, RejectionCode> {
        self.check_regions_not_timed_out(instance, &step.regions).map(|()| step)
    }

    fn check_regions_not_timed_out(
        &self,
        instance: &Instance,
        regions: &BTreeSet<String>,
    ) -> Result<(), RejectionCode> {
        let mut timeouts = self.blocked_timers(instance.address()).filter(|it| it.name == TIMEOUT);
        let stops = |it: &RunningTimer| {
            instance.chart.region_of(&it.state).is_none_or(|it| regions.contains(it))
        };
        if timeouts.any(stops) { Err(RejectionCode::Conflict) } else { Ok(()) }
    }
}
