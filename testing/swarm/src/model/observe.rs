//! Reads from a registry what the model is compared with, and audits the registry's queries.

use std::collections::BTreeMap;

use std::sync::{Arc, mpsc};

use quorate_api::incident::{IncidentFilter, WaitReason, WorkKind};
use quorate_api::relations::LoggedRun;
use quorate_api::stream::StreamRecord;
use quorate_api::task::{Lease, TaskId, TaskStatus};
use quorate_machine::task::LeaseRequest;
use quorate_machine::{
    BulkChoice, Choice, Command, EventFilter, Filter, HistoryKind, InstanceChoice, InstanceName,
    LogPosition, MessageName, QueryError, Registry, Reply, RunChoice, StateObserver, StreamStart,
};
use quorate_replica::state_machine::{self, StateMachine};

use serde_json::Value;

use super::{Catalog, Key, QueueName, text};
use crate::census;
use crate::definitions::chart::{STREAM, TASKS};
use crate::definitions::data::{CONDITIONS, Context, Field, parse_payload};
use crate::definitions::{IDS, MACHINES};

/// What the model and a registry must agree on about an instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Summary {
    pub(super) key: Key,
    pub(super) version: u64,
    pub(super) state: String,
    /// The leaf of each region, and when it was entered.
    pub(super) regions: BTreeMap<String, u64>,
    /// The number of its open spawned runs.
    pub(super) spawned: u64,
    pub(super) revision: u64,
    pub(super) context: Context,
    pub(super) since_ms: u64,
    /// The state, the name and the deadline of each timer, in the order in which they fire.
    pub(super) timers: Vec<(String, String, u64)>,
    /// The names of its deferred events, oldest first.
    pub(super) deferred: Vec<String>,
    /// The limited state of each queue in which it waits, and since when.
    pub(super) queues: Vec<(String, u64)>,
    /// The parent that waits for it.
    pub(super) awaited_by: Option<Key>,
    pub(super) stream: Option<StreamSummary>,
    pub(super) undo_log: Vec<LoggedRun>,
}

/// What a reader gets from a stream.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct StreamSummary {
    pub(super) records: Vec<StreamRecord>,
    /// The state that the end of the stream names.
    pub(super) ended_in: Option<String>,
}

/// What the model and a registry must agree on about an incident, or about work that waits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct BlockedSummary {
    pub(super) instance: Key,
    pub(super) subject: Subject,
    pub(super) cause: Cause,
    /// Only incidents have one.
    pub(super) id: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Subject {
    pub(super) kind: WorkKind,
    pub(super) name: String,
    pub(super) target: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Cause {
    Waiting(WaitReason),
    /// With the code of the error.
    Incident(String),
}

impl BlockedSummary {
    /// Brings a list into an order in which it can be compared.
    pub(super) fn sorted(mut all: Vec<BlockedSummary>) -> Vec<BlockedSummary> {
        all.sort_by_cached_key(|it| it.id.ok_or_else(|| format!("{it:?}")));
        all
    }
}

/// What the model and a registry must agree on about an open task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct TaskSummary {
    pub(super) id: TaskId,
    pub(super) instance: Key,
    pub(super) task: String,
    pub(super) version: u64,
    pub(super) state: String,
    pub(super) status: TaskStatus,
    pub(super) is_suspect: bool,
    pub(super) key: String,
    pub(super) priority: u64,
    pub(super) attempt: u32,
    pub(super) lease: Option<Lease>,
    /// When its lease or its delay ends.
    pub(super) due_ms: Option<u64>,
    /// Only while it has a lease, because reading it takes another query.
    pub(super) input: Option<Input>,
    /// The code of its last error.
    pub(super) error: Option<String>,
    pub(super) progress: Option<String>,
}

/// The input of a task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Input {
    Value(u64),
    /// The item that an undo task undoes.
    Entry {
        id: String,
        /// The `value` of a task, or the `trail` of a child.
        input: Option<u64>,
        outcome: String,
        output: Option<u64>,
    },
}

impl Input {
    fn from_json(json: &Value) -> Option<Input> {
        let Some(outcome) = json["outcome"].as_str() else {
            return json["value"].as_u64().map(Input::Value);
        };
        Some(Input::Entry {
            id: json["id"].as_str()?.to_owned(),
            input: json["input"]["value"].as_u64().or(json["input"][Field::Trail.name()].as_u64()),
            outcome: outcome.to_owned(),
            output: json["output"]["value"].as_u64(),
        })
    }
}

/// A [`Choice`] that borrows nothing.
#[derive(Clone, Debug)]
pub(super) enum Step {
    Turn(&'static str),
    Wake(Key),
    CatchUp(Key),
    Dequeue(Key),
    /// Retries a transition that an instance should have taken by itself.
    Retry,
    Run(u64, RunChoice),
    Deliver(ChosenMessage),
    Return(ChosenMessage),
    Bounce(ChosenMessage),
    Expire(u64),
    Consider(u64),
    Start(Lease),
    Repair(u64),
    BeginJob(u64),
    /// With the position at which the job pauses, unless it has ended.
    LeaveJob(Option<JobPosition>),
}

/// The fields are those of [`BulkChoice::Pause`].
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct JobPosition {
    pub(super) after: Option<&'static str>,
    pub(super) next: u64,
}

#[derive(Clone, Debug)]
pub(super) struct ChosenMessage {
    pub(super) envelope: Envelope,
    pub(super) is_blocked: bool,
}

/// What tells a message from others. The fields are those of [`MessageName`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Envelope {
    pub(super) sender: Option<(Key, u64)>,
    pub(super) receiver: Key,
    pub(super) event: String,
    pub(super) payload: Option<u64>,
    pub(super) time_ms: u64,
}

impl From<InstanceName<'_>> for Key {
    fn from(name: InstanceName<'_>) -> Key {
        Key::new(name.machine, name.id)
    }
}

impl From<MessageName<'_>> for ChosenMessage {
    fn from(name: MessageName<'_>) -> ChosenMessage {
        let envelope = Envelope {
            sender: name.sender.map(|(sender, revision)| (sender.into(), revision)),
            receiver: name.receiver.into(),
            event: name.event.to_owned(),
            payload: name.data.and_then(parse_payload),
            time_ms: name.time_ms,
        };
        ChosenMessage { envelope, is_blocked: name.is_blocked }
    }
}

/// Returns the channel on which `registry` reports its choices from now on.
pub(super) fn observe_steps(registry: &mut Registry) -> mpsc::Receiver<Step> {
    let (sender, steps) = mpsc::channel();
    registry.observe_state(Arc::new(StepSender(sender)));
    steps
}

struct StepSender(mpsc::Sender<Step>);

impl StateObserver for StepSender {
    fn chosen(&self, choice: Choice<'_>) {
        let step = match choice {
            Choice::Turn(machine) => Step::Turn(Key::new(machine, IDS[0]).machine),
            Choice::Instance(instance, choice) => {
                let key = instance.into();
                match choice {
                    InstanceChoice::Wake => Step::Wake(key),
                    InstanceChoice::CatchUp => Step::CatchUp(key),
                    InstanceChoice::Dequeue => Step::Dequeue(key),
                    InstanceChoice::RetryTimer { .. }
                    | InstanceChoice::RetryCompensation
                    | InstanceChoice::RetryAlways
                    | InstanceChoice::RetryCancel => Step::Retry,
                    // The model has no costs, so it reports any pause that this causes.
                    InstanceChoice::PauseEarly { .. } => return,
                }
            }
            Choice::Run(number, choice) => Step::Run(number, choice),
            Choice::Deliver(message) => Step::Deliver(message.into()),
            Choice::Return(message) => Step::Return(message.into()),
            Choice::Bounce(message) => Step::Bounce(message.into()),
            Choice::Expire(number) => Step::Expire(number),
            Choice::Consider(number) => Step::Consider(number),
            Choice::Start(lease) => Step::Start(lease),
            Choice::Repair(id) => Step::Repair(id),
            Choice::Bulk(id, BulkChoice::Begin) => Step::BeginJob(id),
            Choice::Bulk(_, BulkChoice::Pause { after, next }) => {
                let after = after.map(|id| Key::new(MACHINES[0], id).id);
                Step::LeaveJob(Some(JobPosition { after, next }))
            }
            Choice::Bulk(_, BulkChoice::End) => Step::LeaveJob(None),
        };
        // The comparison ends before its registry does.
        self.0.send(step).ok();
    }
}

/// An event of the feed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Change {
    pub(super) machine: &'static str,
    /// `None` for a new version.
    id: Option<&'static str>,
    /// `None` for a new version, and for a deletion.
    leaf: Option<String>,
    revision: u64,
    is_purge: bool,
}

impl Change {
    pub(super) fn new(key: Key, leaf: Option<&str>, revision: u64) -> Change {
        let leaf = leaf.map(str::to_owned);
        Change { machine: key.machine, id: Some(key.id), leaf, revision, is_purge: false }
    }

    pub(super) fn purge(key: Key, revision: u64) -> Change {
        Change { is_purge: true, ..Change::new(key, None, revision) }
    }

    /// Whether this event takes an `earlier` one out of the feed.
    pub(super) fn hides(&self, earlier: &Change) -> bool {
        self.is_purge && (self.machine, self.id) == (earlier.machine, earlier.id)
    }

    pub(super) fn definition(machine: &'static str) -> Change {
        Change { machine, id: None, leaf: None, revision: 0, is_purge: false }
    }
}

/// The events of one machine with `after < position <= through`.
#[derive(Debug)]
pub(super) struct FeedPart {
    pub(super) machine: &'static str,
    pub(super) after: LogPosition,
    pub(super) through: LogPosition,
    pub(super) events: Vec<(LogPosition, Change)>,
}

/// When an entry was applied, and when the registry wants to wake after it.
#[derive(Copy, Clone, Debug)]
pub(super) struct Timing {
    pub(super) index: u64,
    pub(super) epoch: u64,
    pub(super) now_ms: u64,
    pub(super) wake_at_ms: Option<u64>,
}

/// A command or a call of `wake`, and the registry after it.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) index: u64,
    pub(super) now_ms: u64,
    pub(super) command: Option<(Command, Reply)>,
    pub(super) instances: Vec<Summary>,
    pub(super) wake_at_ms: Option<u64>,
    pub(super) epoch: u64,
    pub(super) steps: Vec<Step>,
    pub(super) tasks: Vec<TaskSummary>,
    pub(super) blocked: Vec<BlockedSummary>,
    /// The bulk jobs that have taken a step, as text.
    pub(super) jobs: Vec<(u64, String)>,
    /// The ids whose purges the registry still lists.
    pub(super) purged: Vec<Key>,
    /// The queues for which the registry would wake a poll of the first worker.
    pub(super) startable: Vec<QueueName>,
    /// The end of the feed before the entry.
    pub(super) feed_before: LogPosition,
    /// The events that it has added, unless they are evicted already.
    pub(super) feed: Vec<FeedPart>,
}

impl Entry {
    /// Reads `registry` after a command, or with `None` after a wake entry.
    pub(super) fn read(
        registry: &Registry,
        context: &state_machine::Context,
        command: Option<(Command, Reply)>,
        steps: Vec<Step>,
        feed_before: LogPosition,
    ) -> Result<Entry, QueryError> {
        let purges = registry.purges(0, usize::MAX)?;
        Ok(Entry {
            index: context.entry.index.0,
            now_ms: context.timestamp_ms,
            command,
            instances: read_instances(registry)?,
            wake_at_ms: registry.wake_at_ms(),
            epoch: context.epoch,
            jobs: read_jobs(registry, &steps),
            steps,
            tasks: read_tasks(registry)?,
            blocked: read_blocked(registry)?,
            purged: purges.iter().map(|it| Key::new(&it.machine, &it.id)).collect(),
            startable: read_startable(registry)?,
            feed_before,
            feed: read_feed(registry, feed_before)?,
        })
    }
}

/// What the queries of a registry show. Reading it also fills the caches, as clients would.
#[derive(Debug)]
pub(crate) struct Audit {
    /// The ways in which its counts, lists and histories disagree with its instances.
    pub(super) problems: Vec<String>,
    /// All that its feed has about each machine.
    pub(super) feed: Vec<FeedPart>,
}

impl Audit {
    pub(crate) fn read(registry: &Registry, catalog: &Catalog) -> Result<Audit, QueryError> {
        let problems = find_problems(registry, catalog)?;
        Ok(Audit { problems, feed: read_feed(registry, LogPosition::default())? })
    }
}

fn defined(registry: &Registry) -> impl Iterator<Item = &'static str> {
    MACHINES.into_iter().filter(|it| registry.definition(it, None).is_ok())
}

fn read_instances(registry: &Registry) -> Result<Vec<Summary>, QueryError> {
    let mut summaries = Vec::new();
    for key in defined(registry).flat_map(|machine| IDS.map(|id| Key { machine, id })) {
        let instance = match registry.instance(key.machine, key.id) {
            Err(QueryError::InstanceNotFound { .. }) => continue,
            found => found?,
        };
        let mut page = match registry.read_stream(
            key.machine,
            key.id,
            STREAM,
            StreamStart::Oldest,
            usize::MAX,
        ) {
            Err(QueryError::StreamNotFound { .. }) => None,
            found => Some(found?),
        };
        for item in page.iter_mut().flat_map(|it| &mut it.records).flat_map(|it| &mut it.item) {
            *item = item["value"].take();
        }
        let mut context = Context::from_json(&instance.context);
        context[Field::Length] = Some(page.as_ref().map_or(0, |it| it.length));
        let timers = instance.timers.into_iter();
        let queues = instance.waiting.iter().filter(|it| it.reason == WaitReason::Limit);
        let limited_state = |message: &str| message.split('"').nth(1).unwrap_or(message).to_owned();
        summaries.push(Summary {
            key,
            version: instance.version,
            state: instance.state,
            regions: instance.regions.into_iter().map(|it| (it.state, it.since_ms)).collect(),
            spawned: instance.spawned_count.unwrap_or(0),
            revision: instance.revision,
            context,
            stream: page.map(|it| StreamSummary {
                records: it.records,
                ended_in: it.end.map(|end| end.state),
            }),
            since_ms: instance.since_ms,
            timers: timers
                .map(|it| (it.state.unwrap_or_default(), it.name, it.deadline_ms))
                .collect(),
            queues: queues.map(|it| (limited_state(&it.message), it.since_ms)).collect(),
            undo_log: instance.undo_log,
            deferred: instance.deferred.into_iter().map(|it| it.event).collect(),
            awaited_by: instance
                .parent
                .filter(|it| it.waiting)
                .map(|it| Key::new(&it.machine, &it.id)),
        });
    }
    Ok(summaries)
}

/// Reads all open tasks, in the order of their creation.
fn read_tasks(registry: &Registry) -> Result<Vec<TaskSummary>, QueryError> {
    let mut summaries = Vec::new();
    for machine in registry.machines_with_tasks() {
        for mut task in registry.list_tasks(machine, None, None, usize::MAX, None)?.tasks {
            if task.lease.is_some() {
                task = registry.task(machine, task.id)?;
            }
            let delayed_until_ms = task.ready_ms.filter(|_| task.status == TaskStatus::Scheduled);
            summaries.push(TaskSummary {
                id: task.id,
                instance: Key::new(machine, &task.instance),
                task: task.task,
                version: task.version,
                state: task.state,
                status: task.status,
                is_suspect: task.suspect,
                key: task.key.unwrap_or_default(),
                priority: task.priority.cast_unsigned(),
                attempt: task.attempt,
                lease: task.lease,
                due_ms: task.lease_expires_ms.or(delayed_until_ms),
                input: task.input.and_then(|input| Input::from_json(&input.into())),
                error: task.error.map(|error| error.code),
                progress: task.progress.map(|progress| progress.to_string()),
            });
        }
    }
    summaries.sort_by_key(|task| task.id.number);
    Ok(summaries)
}

fn read_jobs(registry: &Registry, steps: &[Step]) -> Vec<(u64, String)> {
    let read = |step: &Step| {
        let Step::BeginJob(id) = *step else { return None };
        Some((id, text::of_job(registry.bulk_job(id)?)))
    };
    steps.iter().filter_map(read).collect::<BTreeMap<_, _>>().into_iter().collect()
}

fn read_blocked(registry: &Registry) -> Result<Vec<BlockedSummary>, QueryError> {
    let mut summaries = Vec::new();
    for counts in registry.blocked_counts() {
        let machine = &counts.machine;
        let incidents =
            registry.incidents(machine, &IncidentFilter::default(), usize::MAX, None)?;
        summaries.extend(incidents.incidents.into_iter().map(|it| BlockedSummary {
            instance: Key::new(machine, &it.instance),
            subject: Subject { kind: it.kind, name: it.name, target: it.target },
            cause: Cause::Incident(it.error.code),
            id: Some(it.id),
        }));
        let waiting = registry.waiting_work(machine, usize::MAX, None)?;
        summaries.extend(waiting.waiting.into_iter().map(|it| BlockedSummary {
            instance: Key::new(machine, &it.instance),
            subject: Subject { kind: it.kind, name: it.name, target: it.target },
            cause: Cause::Waiting(it.reason),
            id: None,
        }));
    }
    Ok(BlockedSummary::sorted(summaries))
}

pub(crate) const WORKERS: [&str; 2] = ["worker 0", "worker 1"];

fn read_startable(registry: &Registry) -> Result<Vec<QueueName>, QueryError> {
    let mut names = Vec::new();
    for name in defined(registry).flat_map(|machine| TASKS.map(|task| QueueName { machine, task }))
    {
        let tasks = vec![name.task.to_owned()];
        let request = LeaseRequest { worker: WORKERS[0].to_owned(), tasks, max: 1, key: None };
        match registry.startable_tasks(name.machine, &request) {
            Ok(0) | Err(QueryError::TaskNotFound { .. }) => {}
            Ok(_) => names.push(name),
            Err(error) => return Err(error),
        }
    }
    Ok(names)
}

/// Reads the events after `after` that have not been evicted.
fn read_feed(registry: &Registry, after: LogPosition) -> Result<Vec<FeedPart>, QueryError> {
    let mut parts = Vec::new();
    for machine in defined(registry) {
        let filter = EventFilter { machine: Some(machine.to_owned()), ..EventFilter::default() };
        let after = registry.feed_start(&filter).map_or(after, |start| start.log.max(after));
        let page = registry.feed_after(after, &filter, usize::MAX)?;
        let events = page.events.iter().filter_map(|event| {
            let record = event.record();
            let change = |leaf| Change::new(Key::new(machine, &event.id), leaf, record.revision);
            let change = match &record.kind {
                HistoryKind::Created { to }
                | HistoryKind::Committed { to, .. }
                | HistoryKind::TimedOut { to, .. }
                | HistoryKind::Forced { to, .. }
                | HistoryKind::Migrated { to } => change(Some(to.as_str())),
                HistoryKind::Deleted { purged, .. } => Change { is_purge: *purged, ..change(None) },
                HistoryKind::Defined => Change::definition(machine),
                HistoryKind::Incident { .. } => return None,
                HistoryKind::Rejected { .. } | HistoryKind::Other => {
                    unreachable!("the feed has only changes")
                }
            };
            Some((event.position.log, change))
        });
        parts.push(FeedPart {
            machine,
            after,
            through: page.through.log,
            events: events.collect(),
        });
    }
    Ok(parts)
}

/// Compares counts, lists and histories with what follows from the instances themselves.
fn find_problems(registry: &Registry, catalog: &Catalog) -> Result<Vec<String>, QueryError> {
    let all = read_instances(registry)?;
    let tasks = read_tasks(registry)?;
    let mut problems = Vec::new();
    for machine in defined(registry) {
        let instances: Vec<&Summary> = all.iter().filter(|it| it.key.machine == machine).collect();
        problems.extend(census::check(registry, machine).err().map(|it| it.what));
        for queue in registry.task_queues(machine)? {
            let own = || {
                tasks.iter().filter(|it| it.instance.machine == machine && it.task == queue.task)
            };
            let count = |status| own().filter(|task| task.status == status).count() as u64;
            if TaskStatus::ALL.into_iter().any(|status| queue.counts.get(status) != count(status)) {
                problems.push(format!("{queue:?} miscounts {tasks:?}"));
            }
        }

        // The first list reads the index by age, and the others those that the machine declares.
        let by_age = (Filter { order_by: Some("entered".into()), ..Filter::default() }, None);
        let by_field = CONDITIONS.map(|condition| {
            (Filter { condition: Some(condition.text()), ..Filter::default() }, Some(condition))
        });
        let oldest = registry.list(machine, &by_age.0, usize::MAX, None)?.instances;
        let newest_first = Filter { order_by: Some("entered desc".into()), ..Filter::default() };
        let newest = registry.list(machine, &newest_first, usize::MAX, None)?.instances;
        if !newest.iter().eq(oldest.iter().rev()) {
            problems.push(format!("{machine} lists {newest:?} as the reverse of {oldest:?}"));
        }
        for (filter, condition) in std::iter::once(by_age).chain(by_field) {
            let rows = registry.list(machine, &filter, usize::MAX, None)?.instances;
            let is_sorted = filter.order_by.is_none() || rows.is_sorted_by_key(|row| row.since_ms);
            let mut found: Vec<&str> = rows.iter().map(|row| row.id.as_str()).collect();
            found.sort_unstable();
            let matches =
                |it: &&&Summary| condition.is_none_or(|is| is.holds(&it.state, &it.context, None));
            let expected: Vec<&str> =
                instances.iter().filter(matches).map(|it| it.key.id).collect();
            if found != expected || !is_sorted {
                problems.push(format!("{machine} lists {rows:?} for {filter:?}, not {expected:?}"));
            }
        }

        let chart = catalog.values().find(|it| it.machine == machine);
        let kept = chart.and_then(|it| it.history).unwrap_or(u64::MAX);
        for Summary { key, revision, .. } in instances {
            let records = registry.history(machine, key.id, None, usize::MAX)?.records;
            let changes = records.iter().filter(|it| {
                !matches!(it.kind, HistoryKind::Rejected { .. } | HistoryKind::Incident { .. })
            });
            let found: Vec<u64> = changes.map(|record| record.revision).collect();
            if !found.iter().copied().eq(revision.saturating_sub(kept) + 1..=*revision) {
                problems
                    .push(format!("{key:?} is at revision {revision}, with the history {found:?}"));
            }
        }
    }
    Ok(problems)
}
