//! Draws the commands of workers, and those of operators about tasks and incidents.

use quorate_api::incident::IncidentFilter;
use quorate_api::task::{Lease, TaskId, error_code};
use quorate_machine::task::{
    Action, HandlerError, LeaseRequest, Operation, Output, RateLimit, Renewal, Report, TaskCommand,
};
use quorate_machine::{Command, RepairAction, RepairCommand};

use super::Draft;
use crate::definitions::chart::TASKS;
use crate::definitions::data::DECLINED;
use crate::definitions::generate::flow_limits;
use crate::setup::Feature;

const WORKERS: [&str; 2] = ["worker 0", "worker 1"];

impl Draft<'_> {
    pub(super) fn task_command(&self, operation: Operation) -> Command {
        let machine = self.subject.machine.to_owned();
        Command::Task(TaskCommand { machine, operation })
    }

    fn task_name(&mut self) -> String {
        self.one_of(&TASKS).to_owned()
    }

    /// Mostly a lease of the subject. Otherwise a recent one, whose instance may be gone by now.
    pub(super) fn lease(&mut self) -> Lease {
        let mut leases: Vec<Lease> = self.subject.tasks().filter_map(|task| task.lease).collect();
        if self.rng.chance(200) || leases.is_empty() {
            leases.extend(self.clients.leases.get(self.subject.machine).into_iter().flatten());
            leases.push(Lease { number: 1, serial: 1, epoch: 0 });
        }
        self.one_of(&leases)
    }

    pub(super) fn output(&mut self) -> Output {
        match self.rng.below(20) {
            0 => self.odd(1_000, |_| Output::TooLarge(1 << 20)).unwrap_or(Output::None),
            1 => Output::Json(self.one_of(&["null", "7", "[]"]).to_owned()),
            2 => Output::None,
            _ => {
                let latest = self.view.definition(self.subject.machine, None).ok();
                let task = self.subject.tasks().find_map(|it| latest.as_ref()?.task(&it.task));
                Output::Json(self.data_for(task.map(|it| it.output()).unwrap_or_default()))
            }
        }
    }

    pub(super) fn poll(&mut self, reports: Vec<Report>) -> Command {
        let mut tasks = vec![self.task_name()];
        if self.rng.chance(800) && self.subject.tasks().next().is_some() {
            tasks = self.subject.tasks().map(|task| task.task.clone()).collect();
        }
        if self.odd(500, |_| ()).is_none() {
            tasks.sort();
            tasks.dedup();
        }
        tasks.extend(self.maybe(50, |_| "unknown".to_owned()));
        let mut request = LeaseRequest {
            worker: self.one_of(&WORKERS).to_owned(),
            tasks,
            max: self.one_of(&[1, 1, 2, 8]),
            key: self.maybe(100, |it| it.one_of(&["", "0", "owner 0", "owner 1"]).to_owned()),
        };
        // A worker for one key must not acquire the last slot, if its own report frees that.
        if !reports.is_empty() && self.setup.has(Feature::FlowControl) && self.rng.chance(400) {
            let key = self.subject.tasks().next().and_then(|task| task.key.clone());
            request.key = Some(key.unwrap_or_default());
        }
        let request = (reports.is_empty() || self.rng.chance(400)).then_some(request);
        self.task_command(Operation::Poll { reports, request })
    }

    pub(super) fn report(&mut self, action: fn(&mut Self) -> Action) -> Command {
        let mut reports = vec![self.one_report(action)];
        while self.rng.chance(300) {
            let action = self.one_of(&[Self::success, Self::failure, Self::release]);
            reports.push(self.one_report(action));
        }
        self.poll(reports)
    }

    fn one_report(&mut self, action: fn(&mut Self) -> Action) -> Report {
        Report { lease: self.lease(), action: action(self), append_failed: self.rng.chance(100) }
    }

    pub(super) fn success(&mut self) -> Action {
        Action::Complete(self.output())
    }

    pub(super) fn failure(&mut self) -> Action {
        let usual =
            self.one_of(&["error", "error", DECLINED, DECLINED, error_code::OUTCOME_UNKNOWN]);
        let reserved =
            self.odd(300, |it| it.one_of(&[error_code::TIMEOUT, error_code::OUTPUT_INVALID]));
        let error = HandlerError {
            code: reserved.unwrap_or(usual).to_owned(),
            message: "on purpose".to_owned(),
            stack: self.maybe(100, |_| "main".to_owned()),
        };
        Action::Fail {
            error,
            permanent: self.rng.chance(200),
            delay_ms: self.maybe(400, Self::milliseconds),
        }
    }

    pub(super) fn release(&mut self) -> Action {
        Action::Release { delay_ms: self.milliseconds() }
    }

    pub(super) fn renew(&mut self) -> Command {
        let renewals = (0..self.rng.between(1, 3))
            .map(|_| Renewal { lease: self.lease(), progress: self.maybe(500, Self::data) })
            .collect();
        self.task_command(Operation::Renew(renewals))
    }

    pub(super) fn complete(&mut self) -> Command {
        let (lease, output, append_failed) = (self.lease(), self.output(), self.rng.chance(100));
        self.task_command(Operation::Complete { lease, output, append_failed })
    }

    pub(super) fn retry_with_input(&mut self) -> Command {
        let machine = self.subject.machine.to_owned();
        let page = self.view.incidents(&machine, &IncidentFilter::default(), 8, None);
        let incidents = page.map(|page| page.incidents).unwrap_or_default();
        let incident = self.rng.pick(&incidents);
        let mut input = incident
            .and_then(|it| it.input.clone())
            .filter(|it| it.is_object())
            .unwrap_or_default();
        if let Some(value) = input.get_mut("value") {
            *value = self.rng.below(4).into();
        }
        Command::Repair(Box::new(RepairCommand {
            machine,
            action: RepairAction::RetryWith {
                input: input.to_string(),
                rerun: self.rng.chance(500),
            },
            ids: vec![incident.map_or(0, |it| it.id)],
            filter: IncidentFilter::default(),
        }))
    }

    pub(super) fn repair(&mut self, remedy: fn(&mut Self) -> RepairAction) -> Command {
        let machine = self.subject.machine.to_owned();
        let mut filter = IncidentFilter {
            instance: self.maybe(400, |it| it.subject.id.clone()),
            ..IncidentFilter::default()
        };
        let page = self.view.incidents(&machine, &filter, 8, None);
        let incidents = page.map(|page| page.incidents).unwrap_or_default();
        let mut ids = Vec::new();
        if let Some(example) = self.rng.pick(&incidents) {
            if self.rng.chance(500) {
                ids.push(example.id);
                ids.extend(
                    self.odd(300, |it| it.one_of(&[0, example.id, example.id + 1, u64::MAX])),
                );
            } else {
                filter.kind = self.maybe(300, |_| example.kind);
                filter.state = self.odd(100, Self::state);
                filter.name = self.odd(300, |_| example.name.clone());
                filter.code = self.maybe(300, |_| example.error.code.clone());
            }
        }
        Command::Repair(Box::new(RepairCommand { machine, action: remedy(self), ids, filter }))
    }

    pub(super) fn pause_tasks(&mut self) -> Command {
        let operation = Operation::Pause(self.rng.chance(200));
        self.task_command(operation)
    }

    pub(super) fn retry_tasks(&mut self) -> Command {
        let ids = self
            .subject
            .tasks()
            .map(|task| task.id)
            .chain([TaskId { number: 1, epoch: 0 }])
            .collect();
        let operation = Operation::Retry { task: self.maybe(300, Self::task_name), ids };
        self.task_command(operation)
    }

    pub(super) fn retry_all_tasks(&mut self) -> Command {
        let task = self.maybe(300, Self::task_name);
        Command::RetryTasks { machine: self.subject.machine.to_owned(), task }
    }

    pub(super) fn update_queue(&mut self) -> Command {
        let operation = Operation::Update {
            task: self.task_name(),
            paused: self.maybe(700, |it| it.rng.chance(200)),
            overrides: self.maybe(500, |it| {
                let mut limits = flow_limits(it.rng, true);
                let rate = it.odd(300, |it| RateLimit {
                    max: it.one_of(&[None, Some(1)]),
                    per_key: it.one_of(&[None, Some(3)]),
                    per_ms: it.milliseconds(),
                });
                limits.rate = rate.or(limits.rate);
                limits
            }),
        };
        self.task_command(operation)
    }
}
