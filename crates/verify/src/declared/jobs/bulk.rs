//! The model of bulk operations. It puts markers among the ids in `Arrivals::entered`: one at the
//! start of each operation, and one where each step has stopped.

use quorate_machine::{BulkAction, BulkCommand, Command, Reply, Trigger};
use quorate_raft::types::Index;
use quorate_sim::rng::Rng;

use super::{Job, Jobs, MACHINE, STATES};

/// A command that continues an operation.
#[derive(Clone, Debug)]
pub(super) struct Continuation {
    command: BulkCommand,
    /// The entries of the operation's first step, and of the step that returned the cursor.
    start: Index,
    step: Index,
}

impl Jobs {
    /// Starts an operation, or continues one from any of the last few cursors, used or not.
    pub(super) fn next_bulk(&self, rng: &mut Rng) -> Command {
        let limit = *rng.pick(&[0, 1, 2, 1_000]).expect("there are limits");
        let recent = &self.continuations[self.continuations.len().saturating_sub(3)..];
        if rng.chance(600)
            && let Some(continuation) = rng.pick(recent)
        {
            return Command::Bulk(BulkCommand { limit, ..continuation.command.clone() });
        }
        let action = match rng.pick(&["touch", "progress", "retry", "start", "delete"]) {
            Some(&"delete") | None => BulkAction::Delete { force: rng.chance(300) },
            Some(event) => {
                let trigger = Trigger::Event((*event).to_owned());
                BulkAction::Propose { trigger, data: None, roles: None }
            }
        };
        let state = rng.pick(&STATES).map(|state| (*state).to_owned());
        Command::Bulk(BulkCommand {
            machine: MACHINE.to_owned(),
            state: state.filter(|_| rng.chance(500)),
            condition: rng.chance(200).then(|| "ctx.tries < 1".to_owned()),
            min_age_ms: if rng.chance(200) { 100 } else { 0 },
            action,
            dry_run: rng.chance(150),
            limit,
            cursor: None,
        })
    }

    /// Applies one step, and returns the expected reply as text.
    pub(super) fn bulk(&mut self, bulk: &BulkCommand, now_ms: u64) -> String {
        let earlier = self.continuation(bulk).map(|it| (it.start, it.step));
        let start = earlier.map_or(self.through, |(start, _)| start);
        if earlier.is_none() {
            self.queue.entered.push(format!("start {start}"));
            self.bulk_starts_ms.insert(start, now_ms);
        }
        let find = |queue: &[String], text: &str| {
            queue.iter().position(|it| it == text).expect("it is in the queue")
        };
        let from =
            earlier.map_or(0, |(_, step)| find(&self.queue.entered, &format!("after {step}")));
        let covered =
            &self.queue.entered[from..find(&self.queue.entered, &format!("start {start}"))];
        let candidates: Vec<String> = (covered.iter())
            .filter_map(|id| self.jobs.iter().find(|job| job.id == *id))
            .filter(|job| bulk.state.as_ref().is_none_or(|state| *state == job.state))
            .map(|job| job.id.clone())
            .collect();
        let step = &candidates[..candidates.len().min(bulk.limit as usize)];
        let stop = step.last().map_or(from, |id| find(&self.queue.entered, id) + 1);
        self.queue.entered.insert(stop, format!("after {}", self.through));

        let (mut committed, mut rejected, mut has_more) = (0, 0, step.len() < candidates.len());
        let mut skipped = 0;
        for id in step {
            let changes = self.changes.len();
            self.time_out(id, now_ms);
            let has_changed = self.changes.len() > changes || self.changed[id] >= start;
            let Some(place) = self.place(id).filter(|_| !self.entered_since(start).contains(id)) else {
                continue;
            };
            let job = &self.jobs[place];
            if job.since_ms + bulk.min_age_ms > self.bulk_starts_ms[&start] {
                has_more = false;
                break;
            }
            if has_changed {
                skipped += u64::from(self.is_skipped(job, bulk, start));
                continue;
            }
            if bulk.condition.is_some() && job.tries >= 1 {
                continue;
            }
            let is_committed = if bulk.dry_run {
                self.clone().act(place, &bulk.action, now_ms)
            } else {
                self.act(place, &bulk.action, now_ms)
            };
            *(if is_committed { &mut committed } else { &mut rejected }) += 1;
            if is_committed && !bulk.dry_run {
                self.changed_by_bulk.insert(id.clone(), start);
            }
        }
        if !has_more && bulk.min_age_ms == 0 {
            let moved = self.jobs.iter().filter(|job| self.entered_since(start).contains(&job.id));
            skipped += moved.filter(|job| self.is_skipped(job, bulk, start)).count() as u64;
        }
        step_text(committed, rejected, skipped, has_more)
    }

    /// The ids and markers after the start of an operation.
    fn entered_since(&self, start: Index) -> &[String] {
        let marker = format!("start {start}");
        self.queue.entered.rsplit(|it| *it == marker).next().unwrap_or_default()
    }

    /// Whether a job that has changed since `start` counts as left out.
    fn is_skipped(&self, job: &Job, bulk: &BulkCommand, start: Index) -> bool {
        self.created[&job.id] < start
            && self.changed_by_bulk.get(&job.id) != Some(&start)
            && bulk.state.as_ref().is_none_or(|state| *state == job.state)
            && (bulk.condition.is_none() || job.tries < 1)
    }

    fn act(&mut self, place: usize, action: &BulkAction, now_ms: u64) -> bool {
        match action {
            BulkAction::Propose { trigger: Trigger::Event(event), .. } => {
                self.fire(place, event, "", now_ms).is_ok()
            }
            BulkAction::Propose { .. } => unreachable!("clients send only events"),
            BulkAction::Delete { force } => {
                (*force || self.jobs[place].state == "Done").then(|| self.remove(place)).is_some()
            }
        }
    }

    /// Notes which jobs the current entry has changed, and the cursor that it has returned.
    pub(super) fn remember_for_bulk(&mut self, command: Option<&(Command, Reply)>) {
        let ids = self.changes.iter().filter_map(|change| change.split(' ').next());
        self.changed.extend(ids.map(|id| (id.to_owned(), self.through)));
        if let Some((Command::Bulk(bulk), Reply::Bulk(reply))) = command
            && reply.cursor.is_some()
        {
            let start = self.continuation(bulk).map_or(self.through, |it| it.start);
            let command = BulkCommand { cursor: reply.cursor.clone(), ..bulk.clone() };
            self.continuations.push(Continuation { command, start, step: self.through });
        }
    }

    fn continuation(&self, bulk: &BulkCommand) -> Option<&Continuation> {
        self.continuations.iter().find(|it| it.command.cursor == bulk.cursor)
    }
}

pub(super) fn step_text(committed: u64, rejected: u64, skipped: u64, has_more: bool) -> String {
    format!("{committed} committed, {rejected} rejected, {skipped} skipped, more: {has_more}")
}
