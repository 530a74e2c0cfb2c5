//! Executes one simulation step, and reports its progress to an [`Observer`].

use quorate_api::batch::Mutation;
use quorate_api::history::MAX_TIME_MS;
use quorate_api::incident::{Incident, IncidentFilter};
use quorate_api::outcome::{Outcome, Rejection};
use quorate_definition::quoted;
use serde_json::{Map, Value};

use super::step::{Action, Step};
use super::worker::TaskAction;
use super::{Simulation, SimulationError};
use crate::invocation::RepairAction;
use crate::repair::RepairCommand;
use crate::state::{Command, Reply};

/// The maximum number of wake entries in one simulation step. It stops infinite timer loops.
pub(super) const MAX_TIMERS_PER_STEP: usize = 100_000;

/// The result of a step's action.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Played {
    /// The action has taken effect.
    Done,
    /// The instance's current state ignored the proposed event.
    Ignored,
    /// The instance's current state deferred the proposed event.
    Deferred,
    /// A worker has acted on a task.
    Worked {
        /// The input that the worker received.
        input: Map<String, Value>,
        /// The result of the worker's report, such as `completed`, or `started` if it sent none.
        result: &'static str,
    },
    /// The action was rejected.
    Rejected {
        /// The rejection code, or else the code of a guard's `error` or of a repair that failed.
        code: String,
        /// A human-readable reason.
        detail: String,
    },
}

impl From<Rejection> for Played {
    fn from(rejection: Rejection) -> Played {
        let code = rejection.error_code.unwrap_or_else(|| rejection.code.as_str().to_owned());
        Played::Rejected { code, detail: rejection.detail }
    }
}

impl From<Outcome> for Played {
    fn from(outcome: Outcome) -> Played {
        match outcome {
            Outcome::Created(_) | Outcome::Committed(_) | Outcome::Appended(_) => Played::Done,
            Outcome::Ignored(_) => Played::Ignored,
            Outcome::Deferred(_) => Played::Deferred,
            Outcome::Rejected(rejection) => rejection.into(),
        }
    }
}

/// A callback that receives the result of each action, and `None` after each wake entry. An error
/// ends the step.
pub type Observer<'a> = dyn FnMut(&Simulation, Option<&Played>) -> Result<(), SimulationError> + 'a;

impl Simulation {
    /// Executes a step on [`machine`](Self::machine), which the caller must set first. Then runs
    /// all background work that is already due, as a cluster would.
    ///
    /// # Errors
    /// [`SimulationError::InvalidTime`], [`SimulationError::TooManyTimers`], or the error that
    /// `observe` returns. A rejected action is not an error.
    pub fn play(
        &mut self,
        step: &Step,
        observe: &mut Observer<'_>,
    ) -> Result<Played, SimulationError> {
        self.wait(self.due_ms(step), observe)?;
        let id = &step.id;
        let played = match step.action.clone() {
            Action::Look | Action::Skip(_) | Action::Until(_) => return Ok(Played::Done),
            Action::Create(mutation) | Action::Propose(mutation) => {
                self.mutate(Mutation { id: id.clone(), ..*mutation }, step.caller.clone()).into()
            }
            Action::Append { stream, items, task } => {
                self.append(step, stream, items, task.as_deref())
            }
            Action::Work(task, action) => match self.work(id, &task, action) {
                Ok(worked) => Played::Worked {
                    input: worked.input,
                    result: worked.report.map_or("started", |report| report.result.as_str()),
                },
                Err(rejection) => (*rejection).into(),
            },
            Action::Repair(name, action) => self.repair(id, &name, action),
        };
        observe(self, Some(&played))?;
        self.wait(self.now_ms, observe)?;
        Ok(played)
    }

    /// Returns the open incidents of all machines, sorted by age within each machine.
    pub fn open_incidents(&self) -> Vec<Incident> {
        let filter = IncidentFilter::default();
        let mut all = Vec::new();
        for counts in self.registry.blocked_counts() {
            let mut cursor = None;
            loop {
                let page = self.registry.incidents(
                    &counts.machine,
                    &filter,
                    usize::MAX,
                    cursor.as_deref(),
                );
                let page = page.expect("a simulation keeps its machines in memory");
                all.extend(page.incidents);
                cursor = page.cursor;
                if cursor.is_none() {
                    break;
                }
            }
        }
        all
    }

    /// Returns the time to which the simulated clock must advance before `step` is executed.
    fn due_ms(&self, step: &Step) -> u64 {
        match &step.action {
            Action::Skip(delay_ms) => self.now_ms.saturating_add(*delay_ms),
            Action::Until(time_ms) => *time_ms,
            Action::Work(task, action) => {
                self.task_ready_ms(&step.id, task, *action != TaskAction::Start)
            }
            Action::Append { task: Some(task), .. } => self.task_ready_ms(&step.id, task, true),
            Action::Look
            | Action::Create(_)
            | Action::Propose(_)
            | Action::Append { task: None, .. }
            | Action::Repair(..) => self.now_ms,
        }
    }

    fn wait(&mut self, until_ms: u64, observe: &mut Observer<'_>) -> Result<(), SimulationError> {
        if !(self.now_ms..=MAX_TIME_MS).contains(&until_ms) {
            return Err(SimulationError::InvalidTime);
        }
        for _ in 0..=MAX_TIMERS_PER_STEP {
            if !self.advance(until_ms) {
                return Ok(());
            }
            observe(self, None)?;
        }
        Err(SimulationError::TooManyTimers)
    }

    fn append(
        &mut self,
        step: &Step,
        stream: String,
        items: Vec<Value>,
        task: Option<&str>,
    ) -> Played {
        let lease = match task.map(|task| self.running_task(&step.id, task, true)) {
            Some(Ok(task)) => task.lease,
            Some(Err(rejection)) => return (*rejection).into(),
            None => None,
        };
        let append = Mutation {
            id: step.id.clone(),
            stream: Some(stream),
            items: Some(items),
            lease,
            ..Mutation::default()
        };
        self.mutate(append, step.caller.clone()).into()
    }

    fn repair(&mut self, id: &str, name: &str, action: RepairAction) -> Played {
        let machine = self.machine.clone();
        let is_meant =
            |it: &Incident| it.machine == machine && it.instance == id && it.name == name;
        let Some(incident) = self.open_incidents().into_iter().find(is_meant) else {
            let detail = format!("the instance has no incident of {}", quoted(name));
            return Played::Rejected { code: "incident_not_found".to_owned(), detail };
        };
        let command = Command::Repair(Box::new(RepairCommand {
            machine,
            action,
            ids: vec![incident.id],
            filter: IncidentFilter::default(),
        }));
        #[expect(clippy::wildcard_enum_match_arm, reason = "the command has no other replies")]
        match self.apply(command, None) {
            Reply::Job(mut job) => match job.failures.pop() {
                Some((_, it)) => {
                    Played::Rejected { code: it.code().to_owned(), detail: it.message() }
                }
                None => Played::Done,
            },
            Reply::Rejected(rejected) => self.registry.describe(rejected).into(),
            other => unreachable!("{other:?} in reply to a repair"),
        }
    }
}
