//! A declared machine `jobs` that uses the features of definitions, and a simple reference model of
//! it. Clients create, move, take, delete and migrate a few jobs. The model gets the same commands
//! in log order, and must produce the same replies and jobs.

mod bulk;

use std::collections::BTreeMap;

use quorate_machine::{
    Command, EventFilter, Expect, FeedEvent, Format, Hash, HistoryKind, LogPosition,
    ProposeCommand, Registry, Reply, TakeCommand, Trigger, parse,
};
use quorate_raft::types::Index;

use quorate_sim::check::Violation;
use quorate_sim::rng::Rng;

use super::leases::Leases;

/// One instance of the declared machine `jobs`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Job {
    id: String,
    version: u64,
    state: String,
    revision: u64,
    owner: String,
    priority: i64,
    /// The key of its sequence.
    account: Option<i64>,
    tries: i64,
    deadline_ms: Option<u64>,
    since_ms: u64,
}

/// The record of an applied job command or timer entry, with the reply and the jobs afterwards.
#[derive(Clone, Debug)]
pub(super) struct Observed {
    pub(super) index: Index,
    now_ms: u64,
    command: Option<(Command, Reply)>,
    jobs: Vec<Job>,
    is_building: bool,
    /// The job events that the log entry added to the node's event feed. `None` if the node has no
    /// event feed yet.
    events: Option<Vec<FeedLine>>,
    /// The start position and all job events of the node's event feed. Recorded only at every
    /// `FEED_INTERVAL`-th index.
    feed: Option<(LogPosition, Vec<FeedLine>)>,
}

/// A job event as read from a node's event feed: its position in the feed, and a short description.
type FeedLine = (LogPosition, String);

impl Observed {
    pub(super) fn new(
        index: Index,
        now_ms: u64,
        command: Option<(Command, Reply)>,
        registry: &Registry,
    ) -> Observed {
        let job = |id: &str| {
            let found = registry.instance(MACHINE, id).ok()?;
            if index.0.is_multiple_of(FEED_INTERVAL) {
                let history = registry.history(MACHINE, id, None, usize::MAX).ok()?.records;
                let is_transition = |kind: &_| !matches!(kind, HistoryKind::Rejected { .. });
                let transitions = history.iter().filter(|record| is_transition(&record.kind));
                // A job with an incomplete history counts as missing.
                transitions.map(|record| record.revision).eq(1..=found.revision).then_some(())?;
            }
            let owner = found.context["owner"].as_str()?.to_owned();
            Some(Job {
                id: found.id,
                version: found.version,
                state: found.state,
                revision: found.revision,
                owner,
                priority: found.context["priority"].as_i64()?,
                account: found.context.get("account").and_then(|account| account.as_i64()),
                tries: found.context["tries"].as_i64()?,
                deadline_ms: found.deadline_ms,
                since_ms: found.since_ms,
            })
        };
        let of_jobs = EventFilter { machine: Some(MACHINE.to_owned()), ..EventFilter::default() };
        let all = |after| {
            let entry = registry.feed_after(after, &of_jobs, usize::MAX).ok()?;
            Some(entry.events.iter().map(event_text).collect::<Vec<_>>())
        };
        let start = registry.feed_start(&of_jobs).map(|start| start.log);
        let before =
            start.map(|start| start.max(LogPosition { index: index.0 - 1, sub: u32::MAX }));
        let feed = start.filter(|_| index.0.is_multiple_of(FEED_INTERVAL));
        Observed {
            index,
            now_ms,
            command,
            jobs: IDS.iter().filter_map(|id| job(id)).collect(),
            is_building: registry.is_building_indexes(MACHINE),
            events: before.and_then(all),
            feed: feed.and_then(|start| Some((start, all(start)?))),
        }
    }
}

/// A simple reference model of the declared machine `jobs`.
#[derive(Clone, Debug, Default)]
pub(super) struct Jobs {
    through: Index,
    /// The newest defined version of the declared machine `jobs`; 0 if none is defined.
    newest: u64,
    /// All jobs, sorted by id.
    jobs: Vec<Job>,
    queue: Arrivals,
    /// Whether the indexes of version 2 were still being built after the last entry.
    is_building: bool,
    /// The changes that the model expects from the current entry: one line for each change of a
    /// job.
    changes: Vec<String>,
    /// All job events so far, in the order of the event feed.
    feed: Vec<FeedLine>,
    leases: Leases,
    /// The entry that last changed each job.
    changed: BTreeMap<String, Index>,
    /// The time of the first step of each bulk operation, by its entry.
    bulk_starts_ms: BTreeMap<Index, u64>,
    continuations: Vec<bulk::Continuation>,
    /// The entry that created each job.
    created: BTreeMap<String, Index>,
    /// The first step of the bulk operation that last changed each job.
    changed_by_bulk: BTreeMap<String, Index>,
}

/// The ids of all jobs that ever existed, in two orders.
#[derive(Clone, Debug, Default)]
struct Arrivals {
    /// By when they last entered a state.
    entered: Vec<String>,
    /// By when they last joined the sequence.
    joined: Vec<String>,
    /// Whether failed jobs stay in the sequence, as they do once version 2 is defined.
    keeps_failed: bool,
}

impl Arrivals {
    fn is_in_sequence(&self, job: &Job) -> bool {
        job.account.is_some() && job.state != "Done" && (job.state != "Failed" || self.keeps_failed)
    }
}

impl Jobs {
    /// Checks an entry that a node has applied. The first node to apply it is compared with the
    /// model; later nodes are compared with the first.
    ///
    /// # Errors
    /// When the response, the jobs or the events differ from those of the model.
    pub(super) fn on_applied(&mut self, observed: &Observed) -> Result<(), Violation> {
        if observed.index <= self.through {
            return self.check_feed(observed);
        }
        self.through = observed.index;
        let now_ms = observed.now_ms;
        let broken =
            |what| Err(Violation::safety("a declared machine matches the reference model", what));
        self.changes.clear();
        match &observed.command {
            None => self.time_out_all(now_ms),
            Some((command, reply)) => {
                let expected = self.decide(command, now_ms).unwrap_or_else(str::to_owned);
                let found = reply_text(reply);
                if expected != found {
                    return broken(format!(
                        "{}: {command:?} gives {found}, not {expected}",
                        observed.index
                    ));
                }
                self.leases.grant(reply)?;
            }
        }
        self.is_building = observed.is_building;
        self.remember_for_bulk(observed.command.as_ref());
        if self.jobs != observed.jobs {
            let (index, found) = (observed.index, &observed.jobs);
            return broken(format!(
                "{index}: after {:?} the jobs are {found:?}, not {:?}",
                observed.command, self.jobs
            ));
        }
        if let Some(events) = &observed.events {
            // One entry can change several jobs in any order. Only the order of events within each
            // job is fixed, so sort by job id.
            let by_id = |one: &&String, other: &&String| {
                one.split(' ').next().cmp(&other.split(' ').next())
            };
            let mut found: Vec<_> =
                events.iter().map(|(_, text)| text).filter(|text| *text != DEFINED).collect();
            found.sort_by(by_id);
            let mut expected: Vec<_> = self.changes.iter().collect();
            expected.sort_by(by_id);
            if found != expected {
                let what = format!("{}: {found:?}, and not {expected:?}", observed.index);
                return Err(Violation::safety("the feed contains each change once", what));
            }
            self.feed.extend(events.iter().cloned());
        }
        self.check_feed(observed)
    }

    /// Checks that a node's event feed matches the recorded events up to its last applied entry. A
    /// reader must be able to continue on any node.
    fn check_feed(&self, observed: &Observed) -> Result<(), Violation> {
        let Some((start, found)) = &observed.feed else { return Ok(()) };
        let is_there = |(at, _): &&FeedLine| at > start && at.index <= observed.index.0;
        if self.feed.iter().filter(is_there).eq(found) {
            return Ok(());
        }
        let expected = self.feed.iter().filter(is_there).collect::<Vec<_>>();
        let what = format!(
            "{}: after {start:?} the feed is {found:?}, and not {expected:?}",
            observed.index
        );
        Err(Violation::safety("all nodes have the same feed", what))
    }

    /// Applies a command to the reference model. Returns the expected reply as text, or the
    /// expected rejection code.
    fn decide(&mut self, command: &Command, now_ms: u64) -> Result<String, &'static str> {
        if let Command::Define { canonical_json, .. } = command {
            self.newest =
                self.newest.max(if canonical_json.contains(r#""version":2"#) { 2 } else { 1 });
            self.queue.keeps_failed = self.newest == 2;
            return Ok("defined".to_owned());
        }
        if self.newest == 0 {
            return Err("machine_not_found");
        }
        match command {
            Command::Create { id, context, .. } => {
                self.create(id, context.as_deref().unwrap_or_default(), now_ms)
            }
            Command::Propose(proposal) if proposal.create.is_some() => {
                self.create_and_propose(proposal, now_ms)
            }
            Command::Propose(proposal) => self.propose(proposal, now_ms),
            Command::Bulk(bulk) => Ok(self.bulk(bulk, now_ms)),
            Command::Take(take) => self.take(take, now_ms),
            Command::Delete { id, force, .. } => {
                self.time_out(id, now_ms);
                let place = self.place(id)?;
                if self.jobs[place].state != "Done" && !force {
                    return Err("conflict");
                }
                self.remove(place);
                Ok("deleted".to_owned())
            }
            Command::Transact(steps) => {
                let (before, changes) = (
                    (self.jobs.clone(), self.queue.clone(), self.leases.clone()),
                    self.changes.len(),
                );
                for (place, step) in steps.iter().enumerate() {
                    if self.decide(step, now_ms).is_err() {
                        (self.jobs, self.queue, self.leases) = before;
                        self.changes.truncate(changes);
                        return Ok(format!("step {place} failed"));
                    }
                }
                Ok("all done".to_owned())
            }
            Command::Migrate { .. } => Ok(self.migrate(now_ms)),
            Command::Define { .. }
            | Command::Access(_)
            | Command::AccessBy { .. }
            | Command::Signed(_)
            | Command::Import(_)
            | Command::Webhook { .. }
            | Command::Configure(_)
            | Command::Drop { .. } => {
                unreachable!("clients do not send this for jobs")
            }
        }
    }

    fn place(&self, id: &str) -> Result<usize, &'static str> {
        self.jobs.iter().position(|job| job.id == *id).ok_or("instance_not_found")
    }

    fn create(&mut self, id: &str, context: &str, now_ms: u64) -> Result<String, &'static str> {
        self.time_out(id, now_ms);
        if self.place(id).is_ok() {
            return Err("already_exists");
        }
        let (id, owner) = (id.to_owned(), context.split('"').nth(3).unwrap_or_default().to_owned());
        let (version, since_ms) = (self.newest, now_ms);
        let state = first(version).to_owned();
        let digit = |field| context.split_once(field)?.1.get(2..3)?.parse().ok();
        let (priority, account) = (digit("priority").unwrap_or(0), digit("account"));
        let job = Job {
            id,
            version,
            state,
            revision: 1,
            owner,
            priority,
            account,
            tries: 0,
            deadline_ms: None,
            since_ms,
        };
        self.changes.push(job.text());
        job.move_to_end(&mut self.queue.entered);
        job.move_to_end(&mut self.queue.joined);
        self.created.insert(job.id.clone(), self.through);
        self.jobs.push(job);
        self.jobs.sort_by(|a, b| a.id.cmp(&b.id));
        Ok("created".to_owned())
    }

    fn create_and_propose(
        &mut self,
        proposal: &ProposeCommand,
        now_ms: u64,
    ) -> Result<String, &'static str> {
        self.time_out(&proposal.id, now_ms);
        let context = proposal.create.as_deref().unwrap_or_default();
        let before = (self.jobs.clone(), self.queue.clone(), self.changes.clone());
        let is_new = self.create(&proposal.id, context, now_ms).is_ok();
        let moved = self.propose(proposal, now_ms);
        if moved.is_err() {
            (self.jobs, self.queue, self.changes) = before;
        }
        moved.map(|moved| if is_new { format!("created, {moved}") } else { moved })
    }

    fn propose(&mut self, proposal: &ProposeCommand, now_ms: u64) -> Result<String, &'static str> {
        self.time_out(&proposal.id, now_ms);
        self.leases.check(proposal)?;
        let place = self.place(&proposal.id)?;
        let to = match &proposal.trigger {
            Trigger::Event(event) => {
                self.fire(place, event, proposal.data.as_deref().unwrap_or_default(), now_ms)?
            }
            Trigger::Force(state) | Trigger::State(state) => {
                let job = &mut self.jobs[place];
                if !STATES.contains(&state.as_str()) && *state != first(job.version) {
                    return Err("no_transition");
                }
                self.leases.end(&job.id);
                job.enter(state, now_ms, &mut self.queue);
                self.changes.push(job.text());
                state.clone()
            }
        };
        Ok(format!("moved to {to}"))
    }

    fn take(&mut self, take: &TakeCommand, now_ms: u64) -> Result<String, &'static str> {
        let is_used = self.jobs.iter().any(|job| job.state == take.state);
        if take.state != first(self.newest) && !is_used {
            return Err("no_transition");
        }
        self.time_out_all(now_ms);
        // Version 2 changes the sequence, so no job may be taken until that is built.
        if self.is_building {
            return Ok("undecided".to_owned());
        }
        let oldest = self.in_take_order(take);
        let mut taken = Vec::new();
        for id in take.candidates.as_ref().unwrap_or(&oldest) {
            if taken.len() < take.max as usize
                && oldest.contains(id)
                && self.fire(self.place(id)?, "start", "", now_ms).is_ok()
            {
                taken.push(id.as_str());
            }
        }
        Ok(match (&taken[..], &take.candidates) {
            ([], None) => "nothing".to_owned(),
            ([], Some(_)) => "undecided".to_owned(),
            _ => format!("took {}", taken.join(" ")),
        })
    }

    /// The ids of the jobs that satisfy the condition and are first in their sequence.
    fn in_take_order(&self, take: &TakeCommand) -> Vec<String> {
        let fits = |job: &&Job| match take.condition.as_deref() {
            None => true,
            Some(UNTRIED) => job.tries == 0,
            Some(_) => job.owner == "ann",
        };
        let is_in_turn = |job: &&Job| {
            let joined = self.queue.joined.iter().filter_map(|id| self.place(id).ok());
            let is_rival =
                |other: &&Job| other.account == job.account && self.queue.is_in_sequence(other);
            joined.map(|place| &self.jobs[place]).find(is_rival).is_none_or(|first| first == *job)
        };
        let waiting = self.oldest_first().filter(|job| job.state == take.state);
        let mut jobs: Vec<_> = waiting.filter(fits).filter(is_in_turn).collect();
        jobs.sort_by_key(|job| if job.state == first(1) { -job.priority } else { job.priority });
        jobs.into_iter().map(|job| job.id.clone()).collect()
    }

    fn migrate(&mut self, now_ms: u64) -> String {
        let (mut moved, newest) = (0, self.newest);
        let ids: Vec<_> = self.oldest_first().map(|job| (job.version, job.id.clone())).collect();
        for (_, id) in ids.into_iter().filter(|(version, _)| *version < newest) {
            self.time_out(&id, now_ms);
            // The timeout may have deleted the job.
            let Ok(place) = self.place(&id) else { continue };
            let job = &mut self.jobs[place];
            if job.state == first(1) {
                first(2).clone_into(&mut job.state);
            }
            (job.version, job.revision, job.tries) = (2, job.revision + 1, job.tries + 10);
            // The timer keeps its start and gets the duration of the new version.
            job.deadline_ms = job.limit_ms().map(|limit_ms| (job.since_ms + limit_ms).max(now_ms));
            self.changes.push(job.text());
            moved += 1;
        }
        format!("{moved} in version {newest}")
    }

    /// Applies `event` to the job at position `place` in the reference model. Returns the job's new
    /// state, or a rejection code.
    fn fire(
        &mut self,
        place: usize,
        event: &str,
        data: &str,
        now_ms: u64,
    ) -> Result<String, &'static str> {
        let Job { state, version, owner, .. } = &self.jobs[place];
        let running = |of_one_limit: &dyn Fn(&Job) -> bool| {
            self.jobs.iter().filter(|job| job.state == "Running" && of_one_limit(job)).count()
        };
        let is_waiting = *state == first(*version);
        let to = match (state.as_str(), event) {
            (_, "start") if is_waiting => {
                let is_full = if *version == 1 {
                    running(&|job| job.version == 1 && job.owner == *owner) >= 1
                } else {
                    running(&|_| true) >= 2
                };
                if is_full {
                    return Err("limit_reached");
                }
                "Running"
            }
            ("Running", "progress" | "touch") => "Running",
            ("Running", "finish") if data.is_empty() => return Err("payload_invalid"),
            ("Running", "finish") if data.contains(":1}") => return Err("guard_failed"),
            ("Running", "finish") => "Done",
            ("Failed", "retry") => first(*version),
            ("Done", _) => return Err("final"),
            _ => return Err("no_transition"),
        };
        let job = &mut self.jobs[place];
        if job.state != to {
            self.leases.end(&job.id);
        }
        if event == "retry" {
            job.tries = 0;
        }
        if event == "touch" {
            // The event `touch` only raises the job's revision. The job's deadline and the time at
            // which it entered its state do not change.
            job.revision += 1;
        } else {
            job.enter(to, now_ms, &mut self.queue);
        }
        self.changes.push(job.text());
        Ok(to.to_owned())
    }

    fn time_out_all(&mut self, now_ms: u64) {
        let mut jobs: Vec<_> = self.oldest_first().cloned().collect();
        jobs.sort_by_key(|job| job.deadline_ms);
        jobs.iter().for_each(|job| self.time_out(&job.id, now_ms));
    }

    fn oldest_first(&self) -> impl Iterator<Item = &Job> {
        self.queue.entered.iter().filter_map(|id| self.jobs.iter().find(|job| job.id == *id))
    }

    fn time_out(&mut self, id: &str, now_ms: u64) {
        let is_due = |job: &Job| {
            job.id == *id && job.deadline_ms.is_some_and(|deadline_ms| deadline_ms <= now_ms)
        };
        let Some(place) = self.jobs.iter().position(is_due) else { return };
        self.leases.end(id);
        let job = &mut self.jobs[place];
        if job.state == "Done" {
            return self.remove(place);
        }
        if job.tries < 2 {
            job.tries += 1;
            job.enter(first(job.version), now_ms, &mut self.queue);
        } else {
            job.enter("Failed", now_ms, &mut self.queue);
        }
        self.changes.push(job.text());
    }

    fn remove(&mut self, place: usize) {
        let job = self.jobs.remove(place);
        self.leases.end(&job.id);
        self.changes.push(format!("{} deleted r{}", job.id, job.revision));
    }
}

impl Job {
    fn text(&self) -> String {
        format!("{} {} r{}", self.id, self.state, self.revision)
    }

    /// The timeout or the retention period of the job's state.
    fn limit_ms(&self) -> Option<u64> {
        match (self.state.as_str(), self.version) {
            ("Running", 1) => {
                let (attempt, ceiling) = (self.tries + 1, if self.tries == 0 { 300 } else { 500 });
                let time = self.since_ms.to_be_bytes();
                let hash = Hash::of(&[&time, &attempt.to_be_bytes(), self.id.as_bytes()]);
                let jitter = i64::from_be_bytes(hash.first()).rem_euclid(ceiling / 2 + 1);
                Some(ceiling.abs_diff(jitter))
            }
            ("Running", _) => Some(500),
            ("Done", 1) => Some(900),
            ("Done", _) => Some(600),
            _ => None,
        }
    }

    fn move_to_end(&self, queue: &mut Vec<String>) {
        queue.retain(|id| *id != self.id);
        queue.push(self.id.clone());
    }

    fn enter(&mut self, state: &str, now_ms: u64, queue: &mut Arrivals) {
        self.move_to_end(&mut queue.entered);
        let was_in_sequence = queue.is_in_sequence(self);
        state.clone_into(&mut self.state);
        if !was_in_sequence && queue.is_in_sequence(self) {
            self.move_to_end(&mut queue.joined);
        }
        self.revision += 1;
        self.since_ms = now_ms;
        self.deadline_ms = self.limit_ms().map(|limit_ms| now_ms + limit_ms);
    }
}

fn event_text(event: &FeedEvent) -> FeedLine {
    let record = event.record();
    let state = match record.kind {
        HistoryKind::Created { to }
        | HistoryKind::Committed { to, .. }
        | HistoryKind::TimedOut { to, .. }
        | HistoryKind::Forced { to, .. }
        | HistoryKind::Migrated { to } => to,
        HistoryKind::Deleted { .. } => "deleted".to_owned(),
        HistoryKind::Defined => "defined".to_owned(),
        HistoryKind::Other => unreachable!("only clients see unknown kinds"),
        HistoryKind::Rejected { .. } => unreachable!("the feed has no rejections"),
    };
    (event.position.log, format!("{} {state} r{}", event.id, record.revision))
}

/// The whole event feed of a node is compared at each index that is a multiple of this number.
const FEED_INTERVAL: u64 = 50;
/// The text of the feed event for a newly defined version of the machine.
const DEFINED: &str = " defined r0";

/// The initial state of a job in the given version of the machine `jobs`.
fn first(version: u64) -> &'static str {
    if version == 1 { "Queued" } else { "Waiting" }
}

/// The job states that exist in both versions of the machine `jobs`.
const STATES: [&str; 3] = ["Running", "Failed", "Done"];

pub(super) fn reply_text(reply: &Reply) -> String {
    match reply {
        Reply::Defined(_) => "defined".to_owned(),
        Reply::Created(_) => "created".to_owned(),
        Reply::Bulk(step) => {
            let counts = step.counts;
            bulk::step_text(counts.committed, counts.rejected, counts.skipped, step.cursor.is_some())
        }
        Reply::Committed(it) if it.created => format!("created, moved to {}", it.to),
        Reply::Committed(committed) => format!("moved to {}", committed.to),
        Reply::Rejected(rejected) => rejected.reason.code().as_str().to_owned(),
        Reply::Taken(taken) => {
            let ids: Vec<_> = taken.instances.iter().map(|job| job.id.as_str()).collect();
            format!("took {}", ids.join(" "))
        }
        Reply::Undecided { .. } => "undecided".to_owned(),
        Reply::NoMatch { .. } => "nothing".to_owned(),
        Reply::Deleted(_) => "deleted".to_owned(),
        Reply::Transacted(transacted) => match transacted.failed {
            Some(place) => format!("step {place} failed"),
            None => "all done".to_owned(),
        },
        Reply::Migrated(migrated) => format!("{} in version {}", migrated.moved, migrated.version),
        Reply::Ignored(_) | Reply::Table(_) | Reply::Dropped { .. } => format!("{reply:?}"),
    }
}

/// Whether a command belongs to the simulator's test machine `jobs`.
pub(super) fn is_job(command: &Command) -> bool {
    let machine = match command {
        Command::Define { canonical_json, .. } => {
            return canonical_json.contains(r#""machine":"jobs""#);
        }
        Command::Transact(_) => return true,
        Command::Create { machine, .. }
        | Command::Delete { machine, .. }
        | Command::Drop { machine }
        | Command::Migrate { machine, .. } => machine,
        Command::Propose(proposal) => &proposal.machine,
        Command::Import(import) => import.machine(),
        Command::Take(take) => &take.machine,
        Command::Bulk(bulk) => &bulk.machine,
        Command::Access(_)
        | Command::AccessBy { .. }
        | Command::Signed(_)
        | Command::Configure(_)
        | Command::Webhook { .. } => {
            return false;
        }
    };
    machine == MACHINE
}

/// The next command of a client.
pub(super) fn next_command(rng: &mut Rng, model: &Jobs) -> Command {
    let newest = model.newest;
    if newest == 0 || (newest == 1 && rng.chance(20)) {
        return define(newest + 1);
    }
    let machine = MACHINE.to_owned();
    match rng.below(100) {
        0..40 => next_step(rng),
        40..60 => Command::Take(TakeCommand {
            machine,
            state: first(if rng.chance(100) { 3 - newest } else { newest }).to_owned(),
            event: "start".to_owned(),
            condition: rng
                .chance(400)
                .then(|| if rng.chance(500) { UNTRIED } else { OF_ANN }.to_owned()),
            data: None,
            roles: None,
            max: *rng.pick(&[1, 1, 2, 6]).expect("there are sizes"),
            candidates: rng.chance(200).then(|| (0..3).map(|_| next_id(rng)).collect()),
            nonce: 0,
        }),
        60..70 => Command::Delete { machine, id: next_id(rng), force: rng.chance(300), etag: None },
        70..75 => Command::Migrate { machine, after: None, version: None },
        75..85 => model.next_bulk(rng),
        _ => {
            let steps = rng.between(1, 3);
            Command::Transact((0..steps).map(|_| next_step(rng)).collect())
        }
    }
}

/// A random command that creates a job or proposes a transition of a job.
fn next_step(rng: &mut Rng) -> Command {
    let (machine, id) = (MACHINE.to_owned(), next_id(rng));
    if rng.chance(350) {
        let owner = if rng.chance(500) { "ann" } else { "bob" };
        let account = rng.chance(600).then(|| format!(r#","account":{}"#, rng.below(2)));
        let (account, priority) = (account.unwrap_or_default(), rng.below(3));
        let context = Some(format!(r#"{{"owner":"{owner}","priority":{priority}{account}}}"#));
        return Command::Create { machine, id, context };
    }
    let event = *rng
        .pick(&["start", "start", "progress", "touch", "finish", "retry"])
        .expect("there are events");
    let data = (event == "finish" && rng.chance(900))
        .then(|| format!(r#"{{"result":{}}}"#, rng.between(1, 3)));
    let trigger = if rng.chance(30) {
        Trigger::Force(
            (*rng.pick(&["Failed", "Running", "Waiting"]).expect("there are states")).to_owned(),
        )
    } else {
        Trigger::Event(event.to_owned())
    };
    let data = data.filter(|_| matches!(trigger, Trigger::Event(_)));
    Command::Propose(ProposeCommand {
        machine,
        id,
        trigger,
        data,
        expect: Expect::default(),
        roles: None,
        create: rng.chance(150).then(|| r#"{"owner":"ann","priority":1,"account":0}"#.to_owned()),
    })
}

fn next_id(rng: &mut Rng) -> String {
    (*rng.pick(&IDS).expect("there are ids")).to_owned()
}

fn define(version: u64) -> Command {
    let (first, limit) =
        (first(version), if version == 1 { r#"max = 1, per = "ctx.owner""# } else { "max = 2" });
    let (timeout, retain, migration) = if version == 1 {
        ("backoff(ctx.tries + 1, '300ms', '500ms')", "900ms", "")
    } else {
        (
            "500ms",
            "600ms",
            "[migrate]\nfrom = 1\nstates.Queued = \"Waiting\"\nassign.tries = \"ctx.tries + 10\"",
        )
    };
    let (index, sign, failed) =
        if version == 1 { ("tries", "-", "") } else { ("owner", "", r#", "Failed""#) };
    let text = format!(
        r#"
        format = 1
        machine = "{MACHINE}"
        version = {version}
        initial = "{first}"
        context.owner = {{ type = "string" }}
        context.priority = {{ type = "int" }}
        context.account = {{ type = "int", optional = true }}
        indexes = ["ctx.{index}"]
        sequence = {{ per = "ctx.account", states = ["{first}", "Running"{failed}] }}
        context.tries = {{ type = "int", default = 0 }}
        events.finish.payload.result = {{ type = "int" }}
        [states.{first}]
        order = ["{sign}ctx.priority"]
        on.start = "Running"
        [states.Running]
        limit = {{ {limit} }}
        timeout = "{timeout}"
        onTimeout = [{{ target = "{first}", guard = "ctx.tries < 2", assign.tries = "ctx.tries + 1" }}, "Failed"]
        on.progress = {{ target = "Running", reenter = true }}
        on.touch = "Running"
        on.finish = {{ target = "Done", guard = "event.result > 1" }}
        [states.Failed]
        on.retry = {{ target = "{first}", assign.tries = "0" }}
        [states.Done]
        type = "final"
        retain = "{retain}"
        {migration}
        "#
    );
    let definition = parse(&text, Format::Toml).definition.expect("the definition is valid");
    Command::Define {
        canonical_json: definition.canonical_json().to_owned(),
        hash: definition.hash(),
    }
}

/// The name of the declared machine whose instances are the test jobs.
pub(super) const MACHINE: &str = "jobs";
/// The conditions of a `take`. Each version has an index for one of them.
const UNTRIED: &str = "ctx.tries == 0";
const OF_ANN: &str = "ctx.owner == 'ann'";
/// The ids of all jobs. There are few, so that commands often hit the same job.
const IDS: [&str; 6] = ["1", "2", "3", "4", "5", "6"];
