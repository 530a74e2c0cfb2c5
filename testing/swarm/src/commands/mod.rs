//! Draws commands.
//!
//! Blind commands would nearly all be rejected, so the generator reads the state, and mostly uses
//! events and leases that are valid. It works in two stages. An `Intent` says what to do
//! to which instance, and is turned into a command only when it is sent. So the rest of a run keeps
//! its meaning when shrinking removes a step, although the numbers of all later tasks change.

mod admin;
mod instances;
mod kind;
mod streams;
mod tasks;

use std::collections::BTreeMap;

use quorate_api::incident::{IncidentFilter, WorkKind};
use quorate_api::instance::Instance;
use quorate_api::relations::InvocationStatus;
use quorate_api::task::{Lease, Task, TaskStatus};
use quorate_machine::task::TaskReply;
use quorate_machine::{BulkAction, Command, Filter, RepairAction, Reply, Trigger, View};
use quorate_sim::rng::Rng;

pub(crate) use self::admin::PRINCIPALS;
pub use self::kind::Kind;
pub(crate) use self::streams::imported_item;
use crate::definitions::{IDS, MACHINES, machine_named};
use crate::edits::{Editor, has_outputs};
use crate::pick;
use crate::setup::{Feature, Scope, Setup};

/// The ids that clients choose. The others are left to children and messages.
const CLIENT_IDS: &[&str] = IDS.split_at(5).0;

/// The size to which a steady run without a ledger first limits its feed, so that it evicts events.
const SHORT_FEED_BYTES: u64 = 6_000;

/// How many leases of each machine the workers remember, including those that have ended.
const REMEMBERED_LEASES: usize = 8;

/// What a client is going to do.
#[derive(Clone, Debug)]
pub(crate) struct Intent {
    pub(crate) kind: Kind,
    pub(crate) machine: &'static str,
    /// The instance that the command is aimed at. A command for a whole machine or the cluster has
    /// one too, for the coverage.
    pub(crate) id: String,
    /// Decides all other fields of the command.
    pub(crate) seed: u64,
}

impl Intent {
    /// Aims an edit or a migration at an instance with open work. If it finds none, it causes some.
    fn aim_at_release(&mut self, view: &View, rng: &mut Rng) {
        let Ok(latest) = view.definition(self.machine, None) else { return };
        let rows = view
            .list(
                self.machine,
                &Filter { order_by: Some("entered desc".into()), ..Filter::default() },
                6,
                None,
            )
            .map_or(Vec::new(), |page| page.instances);
        let mut busy: Vec<_> =
            rows.iter().filter_map(|row| view.instance(self.machine, &row.id).ok()).collect();
        busy.retain(|it| {
            !it.deferred.is_empty()
                || it.invocations.iter().any(|run| run.status == InvocationStatus::Running)
        });
        let is_old = |instance: &Instance| instance.version < latest.version();
        if self.kind == Kind::Migrate && busy.iter().any(is_old) {
            return;
        }
        let rare = busy.iter().find(|it| it.invocations.iter().any(has_outputs));
        let Some(instance) = rare.filter(|_| rng.chance(700)).or(rng.pick(&busy)) else {
            self.kind = Kind::ProposeEvent;
            return;
        };
        self.id.clone_from(&instance.id);
        // Instances that every migration refuses must free capacity for new ones.
        self.kind = if is_old(instance) {
            pick(rng, &[Kind::Define, Kind::Migrate, Kind::Delete])
        } else {
            Kind::Define
        };
    }

    /// Changes an intent that would find nothing to do.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other commands cause little work")]
    fn aim_at_work(&mut self, view: &View, rng: &mut Rng) {
        match self.kind {
            Kind::Poll | Kind::ReportComplete | Kind::ReportFail | Kind::AppendWithLease => {
                let tasks = |status| {
                    view.list_tasks(self.machine, None, Some(status), 3, None)
                        .map(|page| page.tasks)
                        .unwrap_or_default()
                };
                if let Some(task) = rng.pick(&tasks(TaskStatus::Running)) {
                    self.id.clone_from(&task.instance);
                    if self.kind != Kind::AppendWithLease {
                        self.kind = pick(rng, &[self.kind, Kind::ReportComplete, Kind::ReportFail]);
                    }
                } else if let Some(task) = rng.pick(&tasks(TaskStatus::Ready)) {
                    self.id.clone_from(&task.instance);
                    self.kind = Kind::Poll;
                } else {
                    self.kind = Kind::ProposeEvent;
                }
            }
            Kind::ProposeEvent => match view.instance(self.machine, &self.id) {
                Err(_) => self.kind = Kind::Create,
                Ok(instance) if instance.is_final => self.kind = Kind::Delete,
                // Few children would end by themselves before their parents move on.
                Ok(instance) if instance.parent.is_some() && rng.chance(200) => {
                    self.kind = Kind::Force
                }
                Ok(_) => {}
            },
            Kind::Retry | Kind::Rerun | Kind::Resolve | Kind::Discard => {
                let page = view.incidents(self.machine, &IncidentFilter::default(), 8, None);
                let incidents = page.map(|page| page.incidents).unwrap_or_default();
                let Some(incident) = rng.pick(&incidents) else {
                    return self.kind = Kind::ProposeEvent;
                };
                self.id.clone_from(&incident.instance);
                // An operator can also revive a child that has failed.
                let child = incident.target.as_ref().filter(|_| incident.kind == WorkKind::Child);
                if let Some((machine, id)) =
                    child.and_then(|it| it.split_once('/')).filter(|_| rng.chance(300))
                {
                    self.machine = machine_named(machine);
                    self.id = id.to_owned();
                    self.kind = Kind::Force;
                }
            }
            _ => {}
        }
    }
}

/// The instance of an [`Intent`], as it is before the command.
#[derive(Debug)]
pub(crate) struct Subject {
    pub(crate) machine: &'static str,
    pub(crate) id: String,
    pub(crate) instance: Option<Instance>,
    /// Some open tasks of an invocation with several items, or of a compensation.
    pub(crate) items: Vec<Task>,
}

impl Subject {
    pub(crate) fn read(view: &View, machine: &'static str, id: &str) -> Subject {
        let instance = view.instance(machine, id).ok();
        let mut runs = instance.iter().flat_map(|instance| &instance.invocations);
        let mut items = Vec::new();
        if let Some(open) = runs.find(|it| {
            it.status == InvocationStatus::Undoing
                || (it.task.is_some() && it.total > 1 && it.status != InvocationStatus::Ended)
        }) {
            let page = view.children(machine, id, Some(open.number), 4, None);
            let ids = page.expect("the instance exists").items.into_iter().filter_map(|it| it.id);
            items.extend(ids.filter_map(|id| view.task(machine, id.parse().ok()?).ok()));
        }
        Subject { machine, id: id.to_owned(), instance, items }
    }

    pub(crate) fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.instance.iter().flat_map(|instance| &instance.tasks).chain(&self.items)
    }
}

/// What all clients of a run remember.
#[derive(Default, Debug)]
pub(crate) struct Clients {
    pub(crate) editor: Editor,
    previous: Option<Intent>,
    /// How many more times `previous` is sent. Such bursts fill buffers and queues to their limits.
    repetitions: u64,
    /// Whether the workers take a break.
    is_idle: bool,
    leases: BTreeMap<String, Vec<Lease>>,
}

impl Clients {
    pub(crate) fn next_intent(&mut self, setup: &Setup, view: &View, rng: &mut Rng) -> Intent {
        if let Some(previous) = self.previous.as_ref().filter(|_| self.repetitions > 0) {
            self.repetitions -= 1;
            return previous.clone();
        }
        if rng.chance(if setup.scope == Scope::Large { 30 } else { 3 }) {
            self.repetitions = rng.below(40);
        }
        let mut intent = Intent {
            kind: pick(rng, &setup.mix),
            // The first machine gets most commands, so that its instances often meet.
            machine: MACHINES[usize::from(rng.chance(330))],
            id: pick(rng, CLIENT_IDS).to_owned(),
            seed: rng.next_u64(),
        };
        // Most faults need several commands for one instance, before background work catches up.
        if let Some(previous) = self.previous.take().filter(|_| rng.chance(600)) {
            intent.machine = previous.machine;
            intent.id = previous.id;
            if let Some(kind) = rng.pick(previous.kind.usual_successors())
                && rng.chance(600)
            {
                intent.kind = *kind;
            }
        } else if rng.chance(400) {
            // This also finds children, whose ids clients do not choose.
            let later =
                Filter { condition: Some(format!("id > {:?}", intent.id)), ..Filter::default() };
            let page = view.list(intent.machine, &later, 6, None);
            if let Some(found) = rng.pick(&page.map_or(Vec::new(), |page| page.instances)) {
                intent.id.clone_from(&found.id);
            }
        }
        // Keys compete only in a backlog, so the workers take a break now and then.
        self.is_idle ^=
            setup.has(Feature::FlowControl) && rng.chance(if self.is_idle { 30 } else { 10 });
        if self.is_idle
            && matches!(intent.kind, Kind::Poll | Kind::ReportComplete | Kind::ReportFail)
        {
            intent.kind = Kind::ProposeEvent;
        }
        if setup.seeks_work && rng.chance(800) {
            intent.aim_at_work(view, rng);
        }
        let per_mille = if setup.team.is_some() { 900 } else { 300 };
        if matches!(intent.kind, Kind::Define | Kind::Migrate) && rng.chance(per_mille) {
            intent.aim_at_release(view, rng);
        }
        if intent.kind == Kind::Migrate && setup.twin.is_some_and(|it| !it.is_identical()) {
            intent.kind = Kind::ProposeEvent;
        }
        intent.kind = needed_kind(setup, view, intent.machine, rng).unwrap_or(intent.kind);
        self.previous = Some(intent.clone());
        intent
    }

    /// Turns an intent into a command for the state `view` at the log time `now_ms`.
    pub(crate) fn command(
        &mut self,
        setup: &Setup,
        view: &View,
        now_ms: u64,
        intent: &Intent,
        subject: &Subject,
    ) -> Command {
        let rng = &mut Rng::new(intent.seed);
        if intent.kind == Kind::Define && setup.team.is_some() {
            return self.editor.define(setup, view, subject, rng);
        }
        let command =
            Draft { setup, clients: self, view, now_ms, subject, rng }.command(intent.kind);
        assert_eq!(Kind::of(&command), intent.kind, "the generator drew another kind");
        command
    }

    pub(crate) fn on_reply(&mut self, command: Command, reply: Reply) {
        if let (Command::Task(task), Reply::Task(TaskReply::Polled { leases, .. })) =
            (command, reply)
        {
            let known = self.leases.entry(task.machine).or_default();
            known.extend(leases);
            known.drain(..known.len().saturating_sub(REMEMBERED_LEASES));
        }
    }
}

/// Returns the command without which a run could not proceed, if there is one.
fn needed_kind(setup: &Setup, view: &View, machine: &str, rng: &mut Rng) -> Option<Kind> {
    let has_long_feed = view.storage_usage().settings.feed_max_bytes > SHORT_FEED_BYTES;
    if setup.has_test_clock && view.test_time_ms().is_none() {
        Some(Kind::StartClock)
    } else if (rng.chance(20) && !view.suspended_machines().is_empty())
        || (view.is_paused() && rng.chance(300))
    {
        Some(Kind::Resume)
    } else if view.time_zone_version().is_none() {
        Some(Kind::UpdateTimeZones)
    } else if setup.is_steady() && !setup.has_ledger && has_long_feed {
        Some(Kind::Configure)
    } else {
        (view.definition(machine, None).is_err() && rng.chance(500)).then_some(Kind::Define)
    }
}

/// Draws the fields of one command.
struct Draft<'a> {
    setup: &'a Setup,
    clients: &'a Clients,
    view: &'a View,
    now_ms: u64,
    subject: &'a Subject,
    rng: &'a mut Rng,
}

impl Draft<'_> {
    fn command(&mut self, kind: Kind) -> Command {
        let machine = self.subject.machine.to_owned();
        let id = self.subject.id.clone();
        let force = self.rng.chance(600);
        let skip_undo = self.skip_undo();
        match kind {
            Kind::Define => self.define(),
            Kind::Drop => Command::Drop { machine, force: self.must_force() },
            Kind::Migrate => self.migrate(),
            Kind::Create => {
                Command::Create { machine, id, context: self.maybe(800, Self::context) }
            }
            Kind::ProposeEvent => Command::Propose(self.proposal(Self::event)),
            Kind::ProposeState => Command::Propose(self.proposal(|it| Trigger::State(it.state()))),
            Kind::Force => Command::Propose(self.proposal(Self::force)),
            Kind::Signed => self.signed(),
            Kind::ImportInstance => self.import_instance(),
            Kind::ImportRecords => self.import_records(),
            Kind::Append => self.append(|_| None),
            Kind::AppendWithLease => self.append(|it| Some(it.lease())),
            Kind::Transact => self.transaction(),
            Kind::Delete => Command::Delete { machine, id, force, skip_undo, etag: self.etag() },
            Kind::Purge => Command::Purge { machine, id, force, skip_undo, etag: self.etag() },
            Kind::Abandon => Command::Abandon { machine, id },
            Kind::BulkPropose => self.bulk_proposal(),
            Kind::BulkDelete => self.bulk(BulkAction::Delete { force, skip_undo }),
            Kind::BulkPurge => self.bulk(BulkAction::Purge { force, skip_undo }),
            Kind::Poll => self.poll(Vec::new()),
            Kind::ReportComplete => self.report(Self::success),
            Kind::ReportFail => self.report(Self::failure),
            Kind::ReportRelease => self.report(Self::release),
            Kind::Renew => self.renew(),
            Kind::Complete => self.complete(),
            Kind::Retry => self.repair(|_| RepairAction::Retry { rerun: false }),
            Kind::Rerun => self.repair(|_| RepairAction::Retry { rerun: true }),
            Kind::RetryWith => self.retry_with_input(),
            Kind::Resolve => self.repair(|it| RepairAction::Resolve(it.output())),
            Kind::Discard => self.repair(|_| RepairAction::Discard),
            Kind::UpdateQueue => self.update_queue(),
            Kind::PauseTasks => self.pause_tasks(),
            Kind::RetryTasks => self.retry_tasks(),
            Kind::RetryAllTasks => self.retry_all_tasks(),
            Kind::CancelJob => self.cancel_job(),
            Kind::PauseCluster => Command::PauseCluster,
            Kind::AddPrincipal => Command::Access(self.add_principal()),
            Kind::RevokePrincipal => Command::Access(self.revoke_principal()),
            Kind::SetKey => Command::Access(self.set_key()),
            Kind::AccessBy => self.access_by(),
            Kind::Configure => self.configure(),
            Kind::UpdateTimeZones => self.time_zones(),
            Kind::StartClock => self.start_clock(),
            Kind::StepClock => self.step_clock(),
            Kind::Compact => Command::Compact,
            Kind::Resume if self.view.is_paused() || self.rng.chance(100) => Command::ResumeCluster,
            Kind::Resume if self.view.suspended_machines().is_empty() && self.rng.chance(300) => {
                Command::Suspend { machine }
            }
            Kind::Resume => Command::Resume {
                machine: self.rng.pick(&self.view.suspended_machines()).cloned().unwrap_or(machine),
            },
            Kind::SetBackupLocation => {
                Command::SetBackupLocation { hash: self.one_of(&[0, 1, u64::MAX]) }
            }
            Kind::Watermark => Command::Watermark { is_reached: self.rng.chance(200) },
        }
    }

    fn maybe<T>(&mut self, per_mille: u64, draw: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.rng.chance(per_mille).then(|| draw(self))
    }

    /// Like [`maybe`](Self::maybe), if the run has [`Feature::OddRequests`].
    fn odd<T>(&mut self, per_mille: u64, draw: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.maybe(if self.setup.has(Feature::OddRequests) { per_mille } else { 0 }, draw)
    }

    fn one_of<T: Clone>(&mut self, choices: &[T]) -> T {
        pick(self.rng, choices)
    }

    /// A duration or a time in milliseconds, which is sometimes as large as its type allows.
    fn milliseconds(&mut self) -> u64 {
        let extreme = self.odd(250, |it| it.one_of(&[20_000, u64::MAX]));
        extreme.unwrap_or_else(|| self.one_of(&[0, 0, 1, 100, 300, 2_000]))
    }
}
