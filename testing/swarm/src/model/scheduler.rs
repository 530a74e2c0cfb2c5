//! Follows the background work that the registry chooses, and checks that none is starved.

use std::collections::BTreeSet;

use quorate_machine::{Limits, RunChoice};

use super::blocked::{Blocked, Work};
use super::coverage::{TIMERS_LEFT, WAIT_ENDED};
use super::invocation::ItemId;
use super::{Instance, Model};
use crate::model::Key;
use crate::model::observe::Step;

/// The rule that a step breaks if the model has no such work.
pub(super) const ONLY_ACCEPTED_WORK: &str = "accepted work is done only once";

/// How many wake entries in a row may pass over a chore. Some work is handed from job to job.
const MAX_PASSES: u32 = 3;

/// An entry with more steps and microsteps may have used up the usual budget.
const MAX_STEPS_WITHIN_BUDGET: usize = 50;

/// Returns the work of `step`, in ordinary steps. Opening a run also stores its task or its context.
pub(super) fn estimated_work(step: &Step) -> usize {
    if matches!(step, Step::Run(_, RunChoice::Open)) { 10 } else { 1 }
}

/// What a wake entry owes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Chore {
    Turn(&'static str),
    Timers(Key),
    Work(Work),
    Job(u64),
}

impl Model {
    /// Follows the steps of a wake entry.
    pub(super) fn wake(&mut self) {
        let chores = self.chores();
        self.passes.retain(|chore, _| chores.contains(chore));
        for chore in chores {
            *self.passes.entry(chore).or_default() += 1;
        }
        self.follow_expiries();
        self.count(TIMERS_LEFT, self.passes.keys().any(|it| matches!(it, Chore::Timers(_))));

        let ordinary = Limits::default();
        let has_room = self.has_budget_left();
        self.passes.retain(|chore, _| has_room || matches!(chore, Chore::Turn(_)));
        let fires_all =
            self.limits.max_instances_per_timer_step == ordinary.max_instances_per_timer_step;
        // A larger backlog is tried in several batches, with a pause after each.
        let waiting = self.blocked.values().filter(|it| it.cause.passes()).count();
        let retries_all = self.limits.max_retries_per_step == ordinary.max_retries_per_step
            && waiting < ordinary.max_retries_per_step;
        for chore in self.chores() {
            let passes = self.passes.get(&chore).copied().unwrap_or(0);
            let (holds, rule) = match &chore {
                Chore::Turn(_) => (passes <= 1, "machines take turns"),
                Chore::Timers(_) => (passes <= 1 || !fires_all, "no timer is starved"),
                Chore::Job(_) => (passes <= 1, "no bulk job is starved"),
                Chore::Work(work) => {
                    // One job cancels the spawned runs of an instance, a few in each step.
                    let may_lag = matches!(work, Work::Run(number) if self.is_spawn_cancelled(*number))
                        && self.limits.max_items_per_step < ordinary.max_items_per_step;
                    let is_excused = may_lag || (self.is_waiting(work) && !retries_all);
                    if is_excused {
                        self.passes.remove(&chore);
                    }
                    (passes <= MAX_PASSES || is_excused, "no accepted work is starved")
                }
            };
            self.require(holds, rule, chore);
        }
    }

    /// Whether the current entry has certainly not used up its budget for background work.
    pub(super) fn has_budget_left(&self) -> bool {
        self.limits.background_budget == Limits::default().background_budget
            && self.steps_taken.get() <= MAX_STEPS_WITHIN_BUDGET
    }

    /// The work that needs nothing but a wake entry, with the machine that has caused it.
    fn ready_work(&self) -> impl Iterator<Item = (&'static str, Work)> {
        let heads = self.admissible_heads().map(|it| (it.key.machine, Work::Always(it.address())));
        let all = self.ready_messages().chain(self.ready_runs()).chain(self.ready_children());
        all.chain(heads).filter(|(_, work)| !self.blocked.contains_key(work))
    }

    /// The waiting work whose cause may have passed since its last try.
    fn outdated_waits(&self) -> impl Iterator<Item = (&Work, &Blocked)> {
        self.blocked.iter().filter(|(_, it)| it.cause.passes() && it.progress < self.progress)
    }

    fn chores(&self) -> BTreeSet<Chore> {
        let due = self
            .instances
            .values()
            .filter(|it| it.due_ms().is_some_and(|due_ms| due_ms <= self.now_ms));
        let timers = due.map(|it| (it.key.machine, Chore::Timers(it.key)));
        let ready = self.ready_work().map(|(machine, work)| (machine, Chore::Work(work)));
        let rested = self
            .outdated_waits()
            .filter(|(_, it)| it.tried_ms + self.limits.retry_pause_ms <= self.now_ms);
        let may_be_elsewhere = |chore: &Chore| {
            let Chore::Work(Work::Message(number)) = chore else { return false };
            self.messages[number].is_dropped
        };
        let jobs = self.running_jobs().map(|(id, machine)| (machine, Chore::Job(id)));
        (timers.chain(ready).chain(jobs))
            .flat_map(|(machine, chore)| {
                (!may_be_elsewhere(&chore))
                    .then_some(Chore::Turn(machine))
                    .into_iter()
                    .chain([chore])
            })
            .chain(rested.map(|(work, _)| Chore::Work(work.clone())))
            .collect()
    }

    /// By when the registry must wake for work other than timers and tasks.
    pub(super) fn work_due_ms(&self) -> Option<u64> {
        let retry_ms =
            self.outdated_waits().next().map(|_| self.now_ms + self.limits.retry_pause_ms);
        let is_busy = self.ready_work().next().is_some() || self.running_jobs().next().is_some();
        is_busy.then_some(self.now_ms).or(retry_ms)
    }

    pub(super) fn has_waiting_work(&self) -> bool {
        self.blocked.values().any(|it| it.cause.passes())
    }

    /// Follows the steps of the entry that its command has not accounted for.
    pub(super) fn follow_remaining_steps(&mut self) {
        while let Some(step) = self.steps.pop_front() {
            self.follow_background_step(&step);
        }
    }

    pub(super) fn follow_background_step(&mut self, step: &Step) {
        match *step {
            Step::Turn(machine) => self.passes.retain(|chore, _| *chore != Chore::Turn(machine)),
            Step::Wake(key) => {
                let earliest_ms = self.instances_of(key.machine).filter_map(Instance::due_ms).min();
                let is_first = self.instances.get(&key).and_then(Instance::due_ms) == earliest_ms;
                self.require(is_first, "the most overdue timers fire first", key);
                self.fire_timers(key);
            }
            Step::CatchUp(key) => self.fire_timers(key),
            Step::Bounce(ref chosen) => self.bounce(chosen),
            Step::Expire(number) => self.expire_task(number),
            Step::Consider(number) => drop(self.current_task(number)),
            Step::Run(number, RunChoice::Erase(index)) => self.erase_incident(number, index),
            Step::Run(number, RunChoice::CancelSpawned) => {
                self.require(
                    self.is_spawn_cancelled(number),
                    "only a deletion cancels spawned work",
                    number,
                );
                self.passes.remove(&Chore::Work(Work::Run(number)));
                self.close_run(number);
            }
            Step::BeginJob(id) => self.follow_job(id),
            Step::Start(_) | Step::Repair(_) | Step::LeaveJob(_) => {
                self.require(false, "tasks start only on request", step)
            }
            Step::Retry | Step::Dequeue(_) | Step::Run(..) | Step::Deliver(_) | Step::Return(_) => {
                match self.work_of(step) {
                    Some(work) => self.attempt(&work),
                    None => self.require(false, ONLY_ACCEPTED_WORK, step),
                }
            }
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "no other step begins a job")]
    fn work_of(&self, step: &Step) -> Option<Work> {
        match *step {
            Step::Dequeue(key) => {
                let head = self.admissible_heads().find(|it| it.key == key);
                head.map(|it| Work::Always(it.address()))
            }
            Step::Deliver(ref chosen) => self.find_message(chosen, false),
            Step::Return(ref chosen) => self.find_message(chosen, true),
            Step::Run(number, RunChoice::Advance) => Some(Work::Run(number)),
            Step::Run(run, RunChoice::CancelChild(index)) => {
                Some(Work::Item(ItemId { run, index }))
            }
            Step::Run(run, RunChoice::TakeReport(index)) => self.find_report(ItemId { run, index }),
            _ => None,
        }
    }

    fn attempt(&mut self, work: &Work) {
        self.passes.remove(&Chore::Work(work.clone()));
        let was_waiting = self.is_waiting(work);
        match *work {
            Work::Item(item) => self.cancel_child(item),
            Work::Run(number) => self.advance_run(number, false),
            Work::Message(number) => self.forward(number),
            Work::Report(number) => self.take_report(number),
            Work::Always(owner) => self.take_always(owner.key),
            Work::Timer { .. } | Work::Compensation(_) | Work::Cancel(_) => {
                unreachable!("only an operator retries {work:?}")
            }
        }
        self.count(WAIT_ENDED, was_waiting && !self.blocked.contains_key(work));
    }
}
