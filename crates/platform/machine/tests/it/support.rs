//! Test helpers that apply commands to a `Registry` of declared machines. A test can write a
//! command as one line of text, such as `create job/7`, and gets the reply as text.

use std::path::Path;

use bytes::Bytes;
use quorate_api::proposal::Expect;
use quorate_machine::{
    BulkJob, Command, DefineOutcome, Definition, Format, Limits, MigrateCommand, MigratedGroup,
    ProposeCommand, Registry, RepairCommand, Reply, StorageChange, Transacted, Trigger, parse,
};
use quorate_raft::types::{EntryId, Index, Term};
use quorate_replica::request::RequestId;
use quorate_replica::state_machine::{Codec, Context, OnDisk, StateMachine};
use quorate_store::MemoryStore;

pub(crate) const EPOCH: u64 = 7;

/// A test driver that applies commands to a registry. It also encodes and decodes every command and
/// reply, to test their binary form, and takes frequent checkpoints, so that commands find their
/// instances in memory as well as in the store.
pub(crate) struct Driver {
    pub(crate) registry: Registry,
    pub(crate) index: u64,
    pub(crate) epoch: u64,
    pub(crate) actor: Option<String>,
    pub(crate) request_id: Option<RequestId>,
    /// Extra time that a test adds to the clock, in milliseconds. The clock also advances by
    /// `tick_ms` for each entry.
    pub(crate) clock_offset_ms: u64,
    pub(crate) tick_ms: u64,
}

impl Driver {
    pub(crate) fn new(limits: Limits) -> Driver {
        Driver::with_store(&MemoryStore::new(), limits)
    }

    /// Like [`new`](Self::new), for a test that also inspects or damages the store.
    pub(crate) fn with_store(store: &MemoryStore, limits: Limits) -> Driver {
        let mut registry = Registry::with_store(store.clone(), 0, limits);
        registry.open(Path::new("")).unwrap();
        Driver {
            registry,
            epoch: EPOCH,
            index: 0,
            actor: None,
            request_id: None,
            clock_offset_ms: 0,
            tick_ms: 1_000,
        }
    }

    pub(crate) fn apply(&mut self, command: &Command) -> Reply {
        let context = self.next_entry();
        let command: Command = round_trip(command);
        round_trip(&self.registry.apply(&context, command))
    }

    pub(crate) fn delete(&mut self, machine: &str, id: &str, force: bool) -> Reply {
        let (machine, id) = (machine.to_owned(), id.to_owned());
        self.apply(&Command::Delete { machine, id, force, skip_undo: false, etag: None })
    }

    pub(crate) fn purge(&mut self, machine: &str, id: &str) -> Reply {
        let (machine, id) = (machine.to_owned(), id.to_owned());
        self.apply(&Command::Purge { machine, id, force: true, skip_undo: false, etag: None })
    }

    /// Carries out one step of a migration.
    pub(crate) fn migrate(&mut self, command: MigrateCommand) -> BulkJob {
        self.start_job(&Command::Migrate(command))
    }

    /// Starts a bulk job, which takes only its first step.
    pub(crate) fn start_job(&mut self, command: &Command) -> BulkJob {
        match self.apply(command) {
            Reply::Job(job) => *job,
            other => panic!("{other:?}"),
        }
    }

    /// Applies wake entries until a job has ended.
    pub(crate) fn finish_job(&mut self, id: u64) -> BulkJob {
        while self.registry.bulk_job(id).unwrap().is_running() {
            self.wake();
        }
        self.registry.bulk_job(id).unwrap().clone()
    }

    /// Takes all steps of a dry run.
    pub(crate) fn dry_run(&self, command: &Command) -> BulkJob {
        let mut earlier = None;
        loop {
            let now_ms = self.now_ms() + self.tick_ms;
            match self.registry.dry_run(command, self.actor.as_deref(), now_ms, earlier).unwrap() {
                Reply::Job(job) if job.is_running() => earlier = Some(*job),
                Reply::Job(job) => return *job,
                other => panic!("{other:?}"),
            }
        }
    }

    pub(crate) fn plan_migration(&self, machine: &str) -> Vec<MigratedGroup> {
        self.dry_run(&Command::Migrate(MigrateCommand::new(machine))).groups
    }

    /// Handles all expired timeouts by calling `wake` repeatedly, as a node does. Returns the
    /// number of calls; each call uses one log entry.
    pub(crate) fn fire_timeouts(&mut self) -> u64 {
        let begin = self.index;
        // `now_ms() + tick_ms` is the timestamp of the next log entry.
        while self.registry.wake_at_ms().is_some_and(|at_ms| at_ms <= self.now_ms() + self.tick_ms)
        {
            assert!(self.index - begin < 20_000, "the background work does not come to rest");
            self.wake();
        }
        self.index - begin
    }

    /// Saves all entries so far in the store.
    pub(crate) fn checkpoint(&mut self) {
        self.registry.checkpoint(EntryId::new(1, self.index))().unwrap();
    }

    /// Applies one wake entry.
    pub(crate) fn wake(&mut self) {
        let context = self.next_entry();
        self.registry.wake(&context);
    }

    pub(crate) fn set_quota(&mut self, bytes: u64) {
        let change = StorageChange { quota_bytes: Some(bytes), ..StorageChange::default() };
        assert_eq!(summary(&self.apply(&Command::Configure(change))), "Done");
    }

    /// Applies one step of a repair. `request` is the JSON of the HTTP API.
    pub(crate) fn repair(&mut self, machine: &str, request: serde_json::Value) -> BulkJob {
        let is_dry_run = request["dry_run"] == true;
        let command = RepairCommand::new(machine.into(), serde_json::from_value(request).unwrap());
        let command = &Command::Repair(command.unwrap().into());
        if is_dry_run { self.dry_run(command) } else { self.start_job(command) }
    }

    /// The time of the last entry.
    pub(crate) fn now_ms(&self) -> u64 {
        self.tick_ms * self.index + self.clock_offset_ms
    }

    fn next_entry(&mut self) -> Context {
        let is_due = self.index.is_multiple_of(if self.index < 1_000 { 3 } else { 5_000 });
        if let Some(storage) = self.registry.on_disk().filter(|_| is_due) {
            storage.checkpoint(EntryId::new(1, self.index))().unwrap();
        }
        self.index += 1;
        Context::new(EntryId { term: Term(1), index: Index(self.index) }, self.now_ms())
            .with_actor(self.actor.clone())
            .with_request_id(self.request_id.clone())
            .with_epoch(self.epoch)
            .with_level(quorate_machine::MAX_FEATURE_LEVEL)
    }

    /// Runs one command and returns the reply as one line. Examples: `create job/7`,
    /// `propose job/7 start`, `propose job/7 >Running rev=2 state=Init data={}`, `define <toml>`.
    pub(crate) fn line(&mut self, line: &str) -> String {
        match line.strip_prefix("define ") {
            Some(toml) => self.define(toml),
            None => {
                let reply = self.reply(line);
                self.describe(&reply)
            }
        }
    }

    /// Like [`summary`], but with the hints that the server adds to a rejection.
    pub(crate) fn describe(&self, reply: &Reply) -> String {
        let Reply::Rejected(rejected) = reply else { return summary(reply) };
        let described = self.registry.describe(rejected.clone());
        if !rejected.needs_lookup() {
            assert_eq!(described, rejected.clone().into(), "a lookup was needed");
        }
        summary(reply).replacen(&rejected.reason.to_string(), &described.detail, 1)
    }

    /// The reply to a `create` or `propose` line.
    pub(crate) fn reply(&mut self, line: &str) -> Reply {
        let (verb, rest) = line.split_once(' ').unwrap();
        let command = match verb {
            "create" => {
                let (machine, id) = rest.split_once('/').unwrap();
                Command::Create { machine: machine.to_owned(), id: id.to_owned(), context: None }
            }
            "propose" => propose(rest),
            other => panic!("no verb {other}"),
        };
        self.apply(&command)
    }

    pub(crate) fn define(&mut self, toml: &str) -> String {
        let definition = definition(toml);
        summary(&self.apply(&Command::force_define(&definition)))
    }
}

pub(crate) fn definition(toml: &str) -> std::sync::Arc<Definition> {
    let checked = parse(toml, Format::Toml);
    let errors: Vec<String> =
        checked.errors.iter().map(|error| error.render("test.toml", toml)).collect();
    checked.definition.unwrap_or_else(|| panic!("{}", errors.join("\n")))
}

pub(crate) fn propose(line: &str) -> Command {
    let mut words = line.split(' ');
    let (machine, id) = words.next().unwrap().split_once('/').unwrap();
    let trigger = words.next().unwrap();
    let trigger = match (trigger.strip_prefix('>'), trigger.strip_prefix('!')) {
        (Some(state), _) => Trigger::State(state.to_owned()),
        (_, Some(state)) => Trigger::Force { state: state.to_owned(), skip_undo: false },
        (None, None) => Trigger::Event(trigger.to_owned()),
    };
    let mut expect = Expect::default();
    let mut data = None;
    let mut create = None;
    for word in words {
        match word.split_once('=').unwrap() {
            ("rev", revision) => expect.revision = Some(revision.parse().unwrap()),
            ("state", state) => expect.state = Some(state.to_owned()),
            ("etag", etag) => expect.etag = Some(etag.parse().unwrap()),
            ("data", text) => data = Some(text.to_owned()),
            ("create", text) => create = Some(text.to_owned()),
            other => panic!("no option {other:?}"),
        }
    }
    Command::Propose(ProposeCommand {
        machine: machine.to_owned(),
        id: id.to_owned(),
        trigger,
        data,
        expect,
        roles: None,
        create,
    })
}

/// Formats a reply as one line for assertions.
pub(crate) fn summary(reply: &Reply) -> String {
    match reply {
        Reply::Defined(defined) => {
            let outcome = match &defined.outcome {
                DefineOutcome::New => "new".to_owned(),
                DefineOutcome::Unchanged => "unchanged".to_owned(),
                DefineOutcome::VersionTaken { .. } => "version taken".to_owned(),
                DefineOutcome::NotNewer { latest } => format!("not newer than {latest}"),
                DefineOutcome::HashMismatch { .. } => "hash mismatch".to_owned(),
                DefineOutcome::UnknownOldState { state, version } => {
                    format!("version {version} has no state {state}")
                }
                DefineOutcome::Incompatible => "incompatible".to_owned(),
                DefineOutcome::TooExpensive => "too expensive".to_owned(),
                DefineOutcome::Invalid => "invalid".to_owned(),
                DefineOutcome::LimitReached { max_definitions } => {
                    format!("limit {max_definitions} reached")
                }
                DefineOutcome::ShareReached { held } => format!("share of {held} reached"),
                DefineOutcome::TooManyStatesInUse => "too many states in use".to_owned(),
                DefineOutcome::DiskSpaceLow => "disk space is low".to_owned(),
                DefineOutcome::Full { max_bytes } => format!("limit of {max_bytes} bytes reached"),
            };
            format!("{} {}: {outcome}", defined.machine, defined.version)
        }
        Reply::Created(created) => {
            format!(
                "created {}/{} {} r{}",
                created.machine, created.id, created.state, created.revision
            )
        }
        Reply::Committed(committed) => {
            let quorate_machine::Committed { from, event, to, revision, .. } = committed;
            format!("{from} -{event}-> {to} r{revision}")
        }
        Reply::Ignored(ignored) => {
            format!("{} ignores {} r{}", ignored.state, ignored.event, ignored.revision)
        }
        Reply::Deferred(deferred) => {
            format!("{} defers {} r{}", deferred.state, deferred.event, deferred.revision)
        }
        Reply::Appended(it) => format!("appended at {}, length {}", it.offset, it.length),
        Reply::Abandoned => "abandoned".to_owned(),
        Reply::Table(changed) => format!("{:?}", changed.outcome),
        Reply::Task(reply) => format!("{reply:?}"),
        Reply::Dropped { .. } => "dropped".to_owned(),
        Reply::Job(job) => {
            let Some(version) = job.version else { return format!("{:?}", job.counts) };
            let why =
                job.refusal().map(|(id, reason)| format!("; {id}: {reason}")).unwrap_or_default();
            format!("{} in version {version}, {} not{why}", job.counts.changed, job.counts.failed)
        }
        Reply::Transacted(Transacted { replies, failed, .. }) => {
            let replies = replies.iter().map(summary).collect::<Vec<_>>().join("; ");
            failed.map_or(replies.clone(), |failed| format!("step {failed}: {replies}"))
        }
        Reply::Deleted(deleted) => {
            format!("deleted {} {} r{}", deleted.id, deleted.state, deleted.revision)
        }
        Reply::Rejected(rejected) => {
            let instance = rejected.instance.as_ref();
            let instance = instance.map(|at| format!(" [{} r{}]", at.state, at.revision));
            let code = rejected.reason.code().as_str();
            let detail = &rejected.reason;
            format!("{code}: {detail}{}", instance.unwrap_or_default())
        }
    }
}

pub(crate) fn round_trip<T: Codec + PartialEq + std::fmt::Debug>(value: &T) -> T {
    let mut bytes = Vec::new();
    value.encode(&mut bytes);
    let back = T::decode(&Bytes::from(bytes)).unwrap();
    assert_eq!(&back, value);
    back
}
