//! A nested machine for video jobs, and a reference model of it. It has timers on parents and
//! children, `at`, `always`, `onDone`, entry and exit assignments, a wildcard and limits on parents.
//! Its versions rename a parent, and turn leaves into parents and back.

mod video;
mod workload;

use std::collections::BTreeMap;

use quorate_machine::{
    Command, ImportCommand, ProposeCommand, Registry, Reply, TakeCommand, Trigger,
};
use quorate_raft::types::Index;
use quorate_sim::check::Violation;

use self::video::{Step, Video, lineage};
use self::workload::{IDS, running};
use super::jobs::{MACHINE, reply_text};
use super::leases::Leases;

/// The coverage counters of the model.
pub const COUNTERS: [&str; 13] = [
    CHILD_MOVED,
    TIMER_SPENT,
    SEVERAL_TIMERS,
    ALREADY_PAST,
    FELL_THROUGH,
    LIMIT_REACHED,
    LEASE_KEPT,
    TAKEN_ACROSS_LEAVES,
    MIGRATED_TIMER,
    MIGRATED_SPENT_TIMER,
    MIGRATED_AND_SETTLED,
    MIGRATED_TWICE,
    IMPORTED,
];
const CHILD_MOVED: &str = "chart: child changed while the parent's timer ran";
const TIMER_SPENT: &str = "chart: timer spent without a transition";
const SEVERAL_TIMERS: &str = "chart: several timers overdue at once";
const ALREADY_PAST: &str = "chart: `at` already past on entry";
const FELL_THROUGH: &str = "chart: wildcard fell through to the parent";
const LIMIT_REACHED: &str = "chart: limit reached";
const LEASE_KEPT: &str = "chart: lease survived a change of the leaf";
const TAKEN_ACROSS_LEAVES: &str = "chart: take chose among several leaves";
const MIGRATED_TIMER: &str = "chart: migrated with timers of parent and child";
const MIGRATED_SPENT_TIMER: &str = "chart: migrated with a spent timer";
const MIGRATED_AND_SETTLED: &str = "chart: migration followed by `always`";
const MIGRATED_TWICE: &str = "chart: migrated across several versions";
const IMPORTED: &str = "chart: imported into a parent state";

/// An applied command or timer entry, with the reply and the videos afterwards.
#[derive(Clone, Debug)]
pub(super) struct Observed {
    index: Index,
    now_ms: u64,
    command: Option<(Command, Reply)>,
    videos: Vec<String>,
    is_building: bool,
}

impl Observed {
    pub(super) fn new(
        index: Index,
        now_ms: u64,
        command: Option<(Command, Reply)>,
        registry: &Registry,
    ) -> Observed {
        let video = |id: &&str| {
            let it = registry.instance(MACHINE, id).ok()?;
            let timers = it.timers.into_iter();
            let timers = timers.map(|it| (it.state.unwrap_or_default(), it.name, it.deadline_ms));
            let (tries, trail) = (it.context["tries"].as_u64()?, it.context["trail"].as_u64()?);
            let numbers = [it.version, it.revision, tries, trail, it.since_ms];
            Some(describe(id, &it.state, numbers, timers.collect()))
        };
        let videos = IDS.iter().filter_map(video).collect();
        let is_building = registry.is_building_indexes(MACHINE);
        Observed { index, now_ms, command, videos, is_building }
    }
}

fn describe(
    id: &str,
    state: &str,
    [version, revision, tries, trail, since_ms]: [u64; 5],
    mut timers: Vec<(String, String, u64)>,
) -> String {
    timers.sort();
    format!("{id} v{version} r{revision} {state} since {since_ms}, {tries}, {trail}, {timers:?}")
}

/// The reference model.
#[derive(Clone, Debug, Default)]
pub(super) struct Charts {
    through: Index,
    now_ms: u64,
    newest: u64,
    videos: BTreeMap<String, Video>,
    /// The number of times that a video has entered a leaf.
    entries: u64,
    leases: Leases,
    is_building: bool,
    pub(super) counters: BTreeMap<&'static str, u64>,
}

type Outcome = Result<String, &'static str>;

impl Charts {
    /// Compares an entry with the model, if this is the first node to apply it.
    pub(super) fn on_applied(&mut self, observed: &Observed) -> Result<(), Violation> {
        let Observed { index, now_ms, command, videos, is_building } = observed;
        if *index <= self.through {
            return Ok(());
        }
        (self.through, self.now_ms) = (*index, *now_ms);
        let broken = |what| Err(Violation::safety("a nested machine matches its model", what));
        if let Some((command, reply)) = command {
            let expected = self.decide(command, reply).unwrap_or_else(str::to_owned);
            let found = reply_text(reply);
            if expected != found {
                return broken(format!("{index}: {command:?} gives {found}, not {expected}"));
            }
            self.leases.grant(reply)?;
        } else {
            self.fire_all_timers();
        }
        self.is_building = *is_building;
        let expected = self.videos.iter().map(|(id, it)| {
            let timers = it.timers.iter();
            let timers = timers.map(|(key, times)| (it.spell(key.0), key.1.to_owned(), times.1));
            let numbers = [it.version, it.revision, it.tries, it.trail, it.since_ms];
            describe(id, &it.spell(it.leaf), numbers, timers.collect())
        });
        let expected: Vec<_> = expected.collect();
        if expected == *videos {
            return Ok(());
        }
        broken(format!("{index}: after {command:?} there are {videos:#?}, not {expected:#?}"))
    }

    fn count(&mut self, counter: &'static str, is_hit: bool) {
        *self.counters.entry(counter).or_default() += u64::from(is_hit);
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "clients send only some commands")]
    fn decide(&mut self, command: &Command, reply: &Reply) -> Outcome {
        match command {
            Command::Define { canonical_json, .. } => {
                let is_next = canonical_json.contains(&format!(r#""version":{}"#, self.newest + 1));
                self.newest += u64::from(is_next);
                Ok("defined".to_owned())
            }
            Command::Create { id, context, .. } => {
                self.create(id, context.as_deref().unwrap_or_default(), "Queued")
            }
            Command::Import(ImportCommand::Instance { id, context, state, .. }) => {
                let state = state.as_deref().unwrap_or("Queued");
                self.create(id, context.as_deref().unwrap_or_default(), state)
            }
            Command::Propose(proposal) | Command::Import(ImportCommand::Event { proposal, .. }) => {
                self.propose(proposal)
            }
            Command::Take(take) => self.take(take, reply),
            Command::Delete { id, .. } => {
                self.fire_timers(id);
                self.leases.end(id);
                self.videos.remove(id).map(|_| "deleted".to_owned()).ok_or("instance_not_found")
            }
            Command::Migrate { .. } => Ok(self.migrate()),
            Command::Transact(steps) => {
                let before = self.clone();
                let failed = steps.iter().position(|step| self.decide(step, reply).is_err());
                let Some(failed) = failed else { return Ok("all done".to_owned()) };
                *self = before;
                Ok(format!("step {failed} failed"))
            }
            _ => unreachable!("clients do not send this for videos"),
        }
    }

    fn create(&mut self, id: &str, context: &str, state: &str) -> Outcome {
        self.fire_timers(id);
        if self.videos.contains_key(id) {
            return Err("already_exists");
        }
        if state != "Queued" && state != running(self.newest) {
            return Err("no_transition");
        }
        let numbers = context.split(|c: char| !c.is_ascii_digit()).filter_map(|it| it.parse().ok());
        let [owner, size, due_ms] = numbers.collect::<Vec<u64>>()[..] else {
            unreachable!("clients send three numbers")
        };
        let mut video = Video { version: self.newest, owner, size, due_ms, ..Video::default() };
        video.go(("", Some(video.initial_leaf(state)), None), self.now_ms);
        if self.exceeds_limit(&Video::default(), &video) {
            return Err("limit_reached");
        }
        self.count(IMPORTED, state != "Queued");
        // An import runs no assignments.
        self.store(id, Video { trail: 0, ..video });
        Ok("created".to_owned())
    }

    fn propose(&mut self, proposal: &ProposeCommand) -> Outcome {
        let ProposeCommand { id, trigger, expect, .. } = proposal;
        self.fire_timers(id);
        self.leases.check(proposal)?;
        let mut video = self.videos.get(id).ok_or("instance_not_found")?.clone();
        let path = video.spell(video.leaf);
        if expect.state.as_ref().is_some_and(|state| !lineage(&path).contains(&state.as_str())) {
            return Err("conflict");
        }
        match trigger {
            Trigger::Event(event) => self.fire(id, event)?,
            Trigger::Force(state) | Trigger::State(state) => {
                if state != "Queued" && state != running(video.version) {
                    return Err("no_transition");
                }
                let trail = video.trail;
                video.go(("", Some(video.initial_leaf(state)), None), self.now_ms);
                self.store(id, Video { trail, leased: None, ..video });
            }
        }
        let video = &self.videos[id];
        Ok(format!("moved to {}", video.spell(video.leaf)))
    }

    fn fire(&mut self, id: &str, event: &str) -> Result<(), &'static str> {
        let mut video = self.videos[id].clone();
        video.tries += u64::from(event == "start");
        let Some(step) = video.steps(event).into_iter().next() else {
            return Err(if video.leaf == "Done" { "final" } else { "no_transition" });
        };
        let is_taken = self.attempt(id, video.clone(), step);
        self.count(LIMIT_REACHED, !is_taken);
        let is_logged = event.starts_with("log") && video.leaf == "Running.Fetch";
        self.count(FELL_THROUGH, is_taken && is_logged && self.videos[id].leaf == video.leaf);
        is_taken.then_some(()).ok_or("limit_reached")
    }

    /// Takes a transition and those that follow it, unless a limit forbids the result.
    fn attempt(&mut self, id: &str, mut video: Video, step: Step) -> bool {
        let before = video.clone();
        video.go(step, self.now_ms);
        video.settle(self.now_ms);
        if self.exceeds_limit(&before, &video) {
            return false;
        }
        let has_moved = before.leaf != video.leaf;
        let has_timer = video.timers.get(&("Running", "timeout"));
        self.count(CHILD_MOVED, has_moved && has_timer.is_some_and(|it| it.0 < self.now_ms));
        self.count(LEASE_KEPT, has_moved && video.leased.is_some());
        self.store(id, video);
        true
    }

    fn exceeds_limit(&self, before: &Video, video: &Video) -> bool {
        let is_full = |state, is_per_owner: bool| {
            let rivals = self.videos.values().filter(|other| {
                other.is_in(state)
                    && other.is_odd() == video.is_odd()
                    && (!is_per_owner || other.owner == video.owner)
            });
            video.is_in(state) && !before.is_in(state) && rivals.count() >= 2
        };
        is_full("Running", true) || is_full("Running.Encode", false)
    }

    /// Gives a changed video its next revision.
    fn store(&mut self, id: &str, mut video: Video) {
        self.entries += 1;
        video.entered.get_or_insert(self.entries);
        video.revision += 1;
        if video.leased.is_none() {
            self.leases.end(id);
        }
        self.videos.insert(id.to_owned(), video);
    }

    fn take(&mut self, take: &TakeCommand, reply: &Reply) -> Outcome {
        let state = if take.state == "Queued" { "Queued" } else { "Running" };
        let is_in_queue = |video: &Video| video.is_in(state) && video.spell(state) == take.state;
        let may_take = |video: &Video| is_in_queue(video) && !video.steps(&take.event).is_empty();
        let is_known = state == "Queued" || take.state == running(self.newest);
        if !is_known && !self.videos.values().any(may_take) {
            return Err("no_transition");
        }
        self.fire_all_timers();
        let mut queue: Vec<_> = self.videos.clone().into_iter().collect();
        queue.retain(|(_, video)| is_in_queue(video));
        let urgency = |video: &Video| if state == "Queued" { 2 - video.size } else { 0 };
        queue.sort_by_key(|(_, video)| (urgency(video), video.entered));
        // While the indexes are being built, the order of new leaves does not apply yet.
        if self.is_building
            && let Reply::Taken(taken) = reply
        {
            let place = |id: &String| taken.instances.iter().position(|it| it.id == *id);
            queue.sort_by_key(|(id, _)| place(id).unwrap_or(usize::MAX));
        }
        self.count(TAKEN_ACROSS_LEAVES, queue.iter().any(|(_, it)| it.leaf != queue[0].1.leaf));
        let mut taken = Vec::new();
        for (id, before) in &queue {
            if taken.len() < take.max as usize && self.fire(id, &take.event).is_ok() {
                let video = self.videos.get_mut(id).expect("it was stored");
                let entered = lineage(video.leaf).into_iter().find(|it| !before.is_in(it));
                video.leased = entered.or(Some(state));
                taken.push(id.as_str());
            }
        }
        Ok(if taken.is_empty() {
            "nothing".to_owned()
        } else {
            format!("took {}", taken.join(" "))
        })
    }

    fn migrate(&mut self) -> String {
        let old = self.videos.iter().filter(|(_, video)| video.version < self.newest);
        let mut ids: Vec<_> = old.map(|(id, it)| (it.version, it.entered, id.clone())).collect();
        ids.sort();
        let mut moved = 0;
        for (_, _, id) in ids {
            self.fire_timers(&id);
            let Some(mut video) = self.videos.get(&id).cloned() else { continue };
            let is_spent = !video.timers.contains_key(&("Running", "400ms"));
            self.count(MIGRATED_SPENT_TIMER, video.is_in("Running") && is_spent);
            self.count(MIGRATED_TIMER, video.timers.keys().any(|key| key.0 == "Running.Fetch"));
            self.count(MIGRATED_TWICE, video.version + 1 < self.newest);
            while video.version < self.newest {
                video.migrate(self.now_ms);
            }
            video.settle(self.now_ms);
            self.count(MIGRATED_AND_SETTLED, video.entered.is_none());
            self.store(&id, video);
            moved += 1;
        }
        format!("{moved} in version {}", self.newest)
    }

    fn fire_all_timers(&mut self) {
        let due = |(id, video): (&String, &Video)| {
            let (_, (start_ms, at_ms)) = video.next_timer()?;
            Some((at_ms.max(start_ms), video.entered, id.clone()))
        };
        let mut ids: Vec<_> = self.videos.iter().filter_map(due).collect();
        ids.sort();
        ids.iter().for_each(|(_, _, id)| self.fire_timers(id));
    }

    fn fire_timers(&mut self, id: &str) {
        let mut fired = 0;
        while let Some(video) = self.videos.get_mut(id)
            && let Some(((state, name), (start_ms, at_ms))) = video.next_timer()
            && at_ms <= self.now_ms
        {
            video.timers.remove(&(state, name));
            video.leased = video.leased.filter(|_| name != "timeout");
            let video = video.clone();
            if name == "retain" {
                self.videos.remove(id);
                self.leases.end(id);
                return;
            }
            let has_fired = video.timer_step(name).is_some_and(|it| self.attempt(id, video, it));
            fired += 1;
            self.count(TIMER_SPENT, !has_fired);
            self.count(SEVERAL_TIMERS, fired == 2);
            self.count(ALREADY_PAST, at_ms < start_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_machine::Registry;
    use quorate_raft::types::EntryId;
    use quorate_replica::state_machine::{Context, StateMachine};
    use quorate_sim::rng::Rng;

    use super::{COUNTERS, Charts, Observed};
    use crate::declared::leases::Held;
    use crate::declared::machine::limits;

    /// Without a cluster, many more commands fit into a test.
    #[test]
    fn one_registry_matches_the_model_and_every_counter_is_hit() {
        let mut missing = COUNTERS.to_vec();
        for seed in 0..12 {
            let (mut registry, mut model) = (Registry::with_limits(limits()), Charts::default());
            let (rng, mut held, mut now_ms) = (&mut Rng::new(seed), Held::default(), 1_000);
            for index in 1..400 {
                let pause_ms = if rng.chance(30) { 1_000 } else { 60 };
                now_ms += rng.below(pause_ms);
                let context = Context::new(EntryId::new(1, index), now_ms);
                let command = if rng.chance(150) {
                    registry.wake(&context);
                    None
                } else {
                    let mut command = model.next_command(rng);
                    held.fence(&mut command, rng);
                    let reply = registry.apply(&context, command.clone());
                    held.on_reply(&reply);
                    Some((command, reply))
                };
                let observed = Observed::new(context.entry.index, now_ms, command, &registry);
                model.on_applied(&observed).unwrap_or_else(|it| panic!("seed {seed}: {it}"));
            }
            missing.retain(|name| model.counters.get(name).is_none_or(|count| *count == 0));
        }
        assert_eq!(missing, [""; 0]);
    }
}
