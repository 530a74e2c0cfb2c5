//! Draws the commands of clients. They look at the model, so that most commands do something; by
//! the time that one is applied, it may be out of date anyway.

use std::collections::VecDeque;

use quorate_api::incident::{IncidentFilter, WorkKind};
use quorate_api::task::{Lease, error_code};
use quorate_machine::task::{
    Action, HandlerError, LeaseRequest, Operation, Output, Renewal, Report, TaskCommand, TaskReply,
};
use quorate_machine::{
    AppendCommand, BulkAction, BulkCommand, Command, DefineCommand, Expect, Import, MigrateCommand,
    ProposeCommand, Remedy, RepairCommand, Reply, Trigger,
};
use quorate_sim::rng::Rng;

use super::chart::{CANCEL, Chart, FINISH, STREAM, TASKS, lineage};
use super::data::{CONDITIONS, Context, DECLINED, Field, MAX_TRIES};
use super::generate::{DONE, FAILED, SENT_EVENTS, Version, flow_limits};
use super::model::Model;
use super::observe::WORKERS;
use super::{CLIENT_IDS, Catalog, IDS, Key, MACHINES, pick};

const EVENTS: [&str; 8] =
    ["start", "next", "retry", FINISH, "log", "log.slow disk", CANCEL, "unheard of"];
const ERROR_CODES: [&str; 5] = ["error", "error", DECLINED, DECLINED, error_code::OUTCOME_UNKNOWN];
/// How many leases a client keeps. Most of them have ended.
const MAX_LEASES: usize = 6;

fn plain_proposal(key: Key, trigger: Trigger) -> ProposeCommand {
    ProposeCommand {
        machine: key.machine.to_owned(),
        id: key.id.to_owned(),
        trigger,
        data: None,
        expect: Expect::default(),
        roles: None,
        create: None,
    }
}

/// What a client remembers between its commands.
#[derive(Debug)]
pub(in crate::declared) struct Client {
    rng: Rng,
    leases: VecDeque<Lease>,
}

impl Client {
    pub(in crate::declared) fn new(rng: Rng) -> Client {
        Client { rng, leases: VecDeque::new() }
    }

    /// Keeps the leases in a reply, for later commands.
    pub(in crate::declared) fn on_reply(&mut self, reply: &Reply) {
        if let Reply::Task(TaskReply::Polled { leases, .. }) = reply {
            self.leases.extend(leases);
            self.leases.drain(..self.leases.len().saturating_sub(MAX_LEASES));
        }
    }

    pub(super) fn next_command(&mut self, catalog: &Catalog, model: &Model) -> Command {
        let machine = self.machine();
        if let Some(command) = self.deployment_step(machine, catalog, model) {
            return command;
        }
        if let Some((id, machine)) = model.running_jobs().next()
            && self.rng.chance(200)
        {
            return Command::CancelJob { machine: machine.to_owned(), id };
        }
        let blocked =
            model.blocked_summaries().into_iter().filter(|it| it.instance.machine == machine);
        let incidents: Vec<u64> = blocked.filter_map(|it| it.id).collect();
        if self.rng.chance(if incidents.is_empty() { 5 } else { 100 }) {
            return self.repair(machine, incidents, model);
        }
        if let Some(command) = self.force_child(model) {
            return command;
        }
        if let Some(command) = self.provoke_deferred_wait(model) {
            return command;
        }
        if let Some(command) = self.append_as_worker(machine, model) {
            return command;
        }
        let has_tasks = model.task_summaries().iter().any(|it| it.instance.machine == machine);
        if self.rng.chance(if has_tasks { 450 } else { 20 }) {
            return self.task_command(machine, model);
        }
        match self.rng.below(100) {
            0..67 => self.step(model),
            67..69 => {
                let Key { machine, id } = self.key(MACHINES[1].0, model);
                Command::Abandon { machine: machine.to_owned(), id: id.to_owned() }
            }
            69..70 => Command::Compact,
            70..73 => Command::Purge {
                machine: machine.to_owned(),
                id: self.key(machine, model).id.to_owned(),
                force: self.rng.chance(600),
                skip_undo: self.rng.chance(400),
                etag: None,
            },
            73..78 => Command::Delete {
                machine: machine.to_owned(),
                id: self.key(machine, model).id.to_owned(),
                force: self.rng.chance(600),
                skip_undo: self.rng.chance(400),
                etag: None,
            },
            78..81 => self.migration(machine, model),
            81..88 => self.bulk(machine, model),
            _ => Command::Transact((0..self.rng.between(1, 3)).map(|_| self.step(model)).collect()),
        }
    }

    /// Defines the next version or migrates. Each is more likely while there is work that it could
    /// get wrong, because such moments are short.
    fn deployment_step(
        &mut self,
        machine: &'static str,
        catalog: &Catalog,
        model: &Model,
    ) -> Option<Command> {
        let versions = model.versions(machine);
        let next = catalog[machine].get(versions.len());
        let Some(newest) = versions.last() else {
            return next.filter(|_| self.rng.chance(900)).map(|it| self.define(it, catalog, model));
        };
        let is_delicate =
            |new: &Chart| versions.iter().any(|old| model.may_drop_messages(old, new));
        if model.has_old_instances(machine)
            && self.rng.chance(if is_delicate(newest) { 400 } else { 50 })
        {
            return Some(self.migration(machine, model));
        }
        next.filter(|it| self.rng.chance(if is_delicate(&it.chart) { 120 } else { 15 }))
            .map(|it| self.define(it, catalog, model))
    }

    fn define(&mut self, next: &Version, catalog: &Catalog, model: &Model) -> Command {
        let other = self.machine();
        let second = catalog[other].get(model.versions(other).len());
        let all = [next].into_iter().chain(second.filter(|_| self.rng.chance(200)));
        // The model knows what a misfit does at run time, but not which ones are refused.
        Command::Define(DefineCommand::new(all.map(|it| &*it.definition), true))
    }

    /// The first machine gets most commands, so that its instances often meet.
    fn machine(&mut self) -> &'static str {
        MACHINES[usize::from(self.rng.chance(250))].0
    }

    fn key(&mut self, machine: &'static str, model: &Model) -> Key {
        let mut keys = IDS.map(|id| Key { machine, id }).to_vec();
        keys.retain(|key| IDS[..CLIENT_IDS].contains(&key.id) || model.leaf(*key).is_some());
        pick(&mut self.rng, &keys)
    }

    /// A creation, an append or a proposal.
    fn step(&mut self, model: &Model) -> Command {
        let machine = self.machine();
        let key = self.key(machine, model);
        if self.rng.chance(if model.leaf(key).is_some() { 30 } else { 750 }) {
            let context = Some(self.context(model));
            let import = self.rng.chance(200).then(|| Import {
                entered_ms: self
                    .rng
                    .chance(400)
                    .then(|| model.now_ms().saturating_sub(self.rng.between(0, 300))),
                allow_overdue: self.rng.chance(500),
                skip_undo: self.rng.chance(400),
                ..Import::in_state(self.state(key, model))
            });
            let id = key.id.to_owned();
            return Command::creation(machine.to_owned(), id, context, import);
        }
        if self.rng.chance(80) {
            // Such a lease has mostly ended, or is that of another instance.
            let lease = self.rng.pick(self.leases.make_contiguous()).copied();
            let lease = lease.filter(|_| self.rng.chance(300));
            return self.append(key, lease);
        }
        let expect = Expect {
            state: self.rng.chance(80).then(|| self.state(key, model)),
            revision: self.rng.chance(30).then(|| self.rng.between(1, 3)),
            etag: None,
        };
        let trigger = if self.rng.chance(60) {
            let state = self.state(key, model);
            self.force(state)
        } else {
            Trigger::Event(self.event(key, model).to_owned())
        };
        let has_payload = trigger == Trigger::Event(FINISH.to_owned()) && self.rng.chance(900);
        let proposal = ProposeCommand {
            data: has_payload.then(|| format!(r#"{{"value":{}}}"#, self.rng.between(1, MAX_TRIES))),
            expect,
            create: self.rng.chance(200).then(|| self.context(model)),
            ..plain_proposal(key, trigger)
        };
        Command::Propose(proposal)
    }

    fn force(&mut self, state: String) -> Trigger {
        Trigger::Force { state, skip_undo: self.rng.chance(400) }
    }

    fn append(&mut self, key: Key, lease: Option<Lease>) -> Command {
        let rng = &mut self.rng;
        let mut items: Vec<_> =
            (0..rng.between(1, 3)).map(|_| rng.below(1_000).to_string()).collect();
        items.extend(rng.chance(50).then(|| "true".to_owned()));
        Command::Append(AppendCommand {
            machine: key.machine.to_owned(),
            id: key.id.to_owned(),
            stream: if rng.chance(20) { "unknown" } else { STREAM }.to_owned(),
            items,
            lease,
            roles: None,
        })
    }

    fn context(&mut self, model: &Model) -> String {
        let rng = &mut self.rng;
        let mut context = Context::default();
        context[Field::Owner] = Some(rng.below(2));
        context[Field::Priority] = Some(rng.below(3));
        context[Field::Account] = rng.chance(600).then(|| rng.below(2));
        context[Field::Due] = rng.chance(700).then(|| model.now_ms() + rng.below(1_500));
        context.text()
    }

    /// Half of the time a state that the instance is in, and otherwise one of any version.
    fn state(&mut self, key: Key, model: &Model) -> String {
        let paths: Vec<&str> = match model.leaf(key) {
            Some(leaf) if self.rng.chance(500) => lineage(leaf).collect(),
            Some(_) | None => {
                let versions = model.versions(key.machine);
                let chart =
                    if self.rng.chance(800) { versions.last() } else { self.rng.pick(versions) };
                chart.map_or(vec!["Nowhere"], |chart| chart.paths().collect())
            }
        };
        pick(&mut self.rng, &paths).to_owned()
    }

    /// Usually an event for which the instance has a handler.
    fn event(&mut self, key: Key, model: &Model) -> &'static str {
        let mut handled = EVENTS.to_vec();
        handled.retain(|event| model.handles(key, event));
        let is_handled = !handled.is_empty() && self.rng.chance(850);
        pick(&mut self.rng, if is_handled { &handled[..] } else { &EVENTS[..] })
    }

    /// Like `event`, for commands that send no payload.
    fn plain_event(&mut self, key: Key, model: &Model) -> String {
        Some(self.event(key, model)).filter(|event| *event != FINISH).unwrap_or("next").to_owned()
    }

    fn bulk(&mut self, machine: &'static str, model: &Model) -> Command {
        let key = self.key(machine, model);
        let action = if self.rng.chance(200) {
            let force = self.rng.chance(300);
            let skip_undo = self.rng.chance(400);
            if self.rng.chance(400) {
                BulkAction::Purge { force, skip_undo }
            } else {
                BulkAction::Delete { force, skip_undo }
            }
        } else {
            let trigger = Trigger::Event(self.plain_event(key, model));
            BulkAction::Propose { trigger, data: None, roles: None }
        };
        Command::Bulk(BulkCommand {
            state: self.rng.chance(500).then(|| self.state(key, model)),
            condition: self.rng.chance(200).then(|| pick(&mut self.rng, &CONDITIONS).text()),
            min_age_ms: if self.rng.chance(200) { 100 } else { 0 },
            ..BulkCommand::new(machine, action)
        })
    }

    fn migration(&mut self, machine: &'static str, model: &Model) -> Command {
        let rng = &mut self.rng;
        Command::Migrate(MigrateCommand {
            version: rng
                .chance(200)
                .then(|| model.versions(machine).len() as u64 + u64::from(rng.chance(200))),
            condition: rng.chance(200).then(|| pick(rng, &CONDITIONS).text()),
            limit: rng.chance(200).then(|| rng.between(1, 2)),
            restart: rng.chance(400),
            force: rng.chance(400),
            allow_data_loss: rng.chance(400),
            ..MigrateCommand::new(machine)
        })
    }
}

/// # Workers and operators
impl Client {
    /// Sometimes appends with the lease of an open attempt, which may be cancelled or overdue.
    fn append_as_worker(&mut self, machine: &str, model: &Model) -> Option<Command> {
        model.versions(machine).last()?.max_stream_items?;
        let mut tasks = model.task_summaries();
        tasks.retain(|it| it.instance.machine == machine && it.lease.is_some());
        let task = self.rng.pick(&tasks)?;
        // By chance alone, an instance hardly ever ends while a fan-out is appending.
        let is_fan_out =
            tasks.iter().filter(|it| it.instance == task.instance && it.task == task.task).count()
                > 1;
        if is_fan_out && model.has_open_attempt(task.instance) && self.rng.chance(300) {
            let end = self.force(DONE.to_owned());
            return Some(Command::Propose(plain_proposal(task.instance, end)));
        }
        self.rng.chance(300).then(|| self.append(task.instance, task.lease))
    }

    /// By chance alone, hundreds of seeds can pass without a deferred event that meets a full state.
    fn provoke_deferred_wait(&mut self, model: &Model) -> Option<Command> {
        let (key, trigger) = SENT_EVENTS.iter().find_map(|event| model.step_towards_wait(event))?;
        self.rng.chance(100).then(|| Command::Propose(plain_proposal(key, trigger)))
    }

    fn task_command(&mut self, machine: &'static str, model: &Model) -> Command {
        let command =
            |operation| Command::Task(TaskCommand { machine: machine.to_owned(), operation });
        let leases = self.some_leases(machine, model);
        command(match self.rng.below(100) {
            0..8 if !leases.is_empty() => {
                let complete =
                    command(Operation::Complete { lease: leases[0], output: self.output() });
                return Command::Transact(vec![complete, self.step(model)]);
            }
            8..22 if !leases.is_empty() => {
                let renewal = |lease| Renewal {
                    lease,
                    progress: self.rng.chance(500).then(|| self.rng.below(100).to_string()),
                };
                Operation::Renew(leases.into_iter().map(renewal).collect())
            }
            22..28 => Operation::Update {
                task: pick(&mut self.rng, &TASKS).to_owned(),
                paused: self.rng.chance(800).then(|| self.rng.chance(150)),
                overrides: self.rng.chance(500).then(|| flow_limits(&mut self.rng, true)),
            },
            28..30 => Operation::Pause(self.rng.chance(250)),
            30..33 => {
                let ids = model.task_summaries().into_iter().map(|task| task.id);
                let ids = ids.filter(|_| self.rng.chance(500)).collect();
                let task = self.rng.chance(300).then(|| pick(&mut self.rng, &TASKS).to_owned());
                if self.rng.chance(500) {
                    return Command::RetryTasks { machine: machine.to_owned(), task };
                }
                Operation::Retry { task, ids }
            }
            _ => Operation::Poll {
                reports: leases.into_iter().map(|lease| self.report(lease)).collect(),
                request: self.rng.chance(900).then(|| self.lease_request(machine, model)),
            },
        })
    }

    /// Some of the valid leases, and sometimes one that has ended, repeats or is another machine's.
    fn some_leases(&mut self, machine: &str, model: &Model) -> Vec<Lease> {
        let tasks = model.task_summaries().into_iter().filter(|it| it.instance.machine == machine);
        let mut leases: Vec<Lease> =
            tasks.filter_map(|task| task.lease).filter(|_| self.rng.chance(500)).collect();
        if self.rng.chance(300) {
            leases.extend(self.rng.pick(self.leases.make_contiguous()));
        }
        leases
    }

    fn lease_request(&mut self, machine: &str, model: &Model) -> LeaseRequest {
        let rng = &mut self.rng;
        let queues = model.queues().filter(|name| name.machine == machine);
        let mut tasks: Vec<String> = queues.map(|name| name.task.to_owned()).collect();
        if tasks.is_empty() || rng.chance(200) {
            tasks = vec![pick(rng, &TASKS).to_owned()];
        }
        tasks.extend(rng.chance(50).then(|| "unknown".to_owned()));
        LeaseRequest {
            worker: pick(rng, &WORKERS).to_owned(),
            tasks,
            max: pick(rng, &[1, 1, 1, 2, 6]),
            key: rng.chance(100).then(|| pick(rng, &["", "0", "owner 0", "owner 1"]).to_owned()),
        }
    }

    fn report(&mut self, lease: Lease) -> Report {
        let delay_ms = pick(&mut self.rng, &[0, 0, 200]);
        let action = match self.rng.below(10) {
            0..4 => Action::Complete(self.output()),
            4..8 => Action::Fail {
                error: HandlerError {
                    code: pick(&mut self.rng, &ERROR_CODES).to_owned(),
                    message: "it broke".to_owned(),
                    stack: None,
                },
                permanent: self.rng.chance(200),
                delay_ms: self.rng.chance(300).then_some(delay_ms),
            },
            _ => Action::Release { delay_ms },
        };
        Report { lease, action }
    }

    fn output(&mut self) -> Output {
        let value = self.rng.between(1, MAX_TRIES);
        match self.rng.below(12) {
            0 => Output::None,
            1 => Output::Json(r#"{"value":"wrong"}"#.to_owned()),
            _ => Output::Json(format!(r#"{{"value":{value},"undeclared":true}}"#)),
        }
    }

    /// Sometimes revives a failed child, or ends a running one. Few would end by themselves before their
    /// parents move on.
    fn force_child(&mut self, model: &Model) -> Option<Command> {
        let has_failed = self.rng.chance(500);
        let key = *self.rng.pick(&model.children(has_failed))?;
        let state = if has_failed {
            self.state(key, model)
        } else {
            pick(&mut self.rng, &[DONE, FAILED]).to_owned()
        };
        self.rng
            .chance(if has_failed { 400 } else { 150 })
            .then(|| Command::Propose(plain_proposal(key, self.force(state))))
    }

    fn repair(&mut self, machine: &'static str, mut ids: Vec<u64>, model: &Model) -> Command {
        let remedy = match self.rng.below(4) {
            0 => Remedy::Discard,
            1 => Remedy::Resolve(self.output()),
            _ => Remedy::Retry { rerun: self.rng.chance(400) },
        };
        ids.retain(|_| self.rng.chance(400));
        let mut filter = IncidentFilter::default();
        if ids.is_empty() {
            filter.instance = self.rng.chance(200).then(|| self.key(machine, model).id.to_owned());
            filter.kind = self
                .rng
                .chance(200)
                .then(|| pick(&mut self.rng, &[WorkKind::Task, WorkKind::Message]));
            filter.code = self.rng.chance(100).then(|| DECLINED.to_owned());
        }
        Command::Repair(Box::new(RepairCommand {
            machine: machine.to_owned(),
            remedy,
            ids,
            filter,
        }))
    }
}
