//! The steps that scenario files, `check --run` and the `simulate` operation share (ADR 26).

use quorate_api::batch::Mutation;
use quorate_api::simulation::SimulationStep;
use quorate_definition::expr::{Duration, Timestamp};
use quorate_definition::{MAX_ID_BYTES, quoted};
use serde_json::Value;

use super::Caller;
use super::worker::{Failure, TaskAction};
use crate::invocation::RepairAction;

/// The instance id that a simulation step uses if it specifies none.
pub const DEFAULT_ID: &str = "1";

/// A [`SimulationStep`] that has been validated and parsed.
#[derive(Clone, Debug)]
pub struct Step {
    /// The machine of the instance that the step acts on. `None` means the simulated machine.
    pub machine: Option<String>,
    /// The id of the instance.
    pub id: String,
    /// The caller on whose behalf the step creates, proposes or appends.
    pub caller: Caller,
    /// The action that the step performs.
    pub action: Action,
}

/// What a [`Step`] does.
#[derive(Clone, Debug)]
pub enum Action {
    /// Does nothing. A step that only checks expectations has this action.
    Look,
    /// Creates the instance.
    Create(Box<Mutation>),
    /// Proposes an event or a target state.
    Propose(Box<Mutation>),
    /// Appends to a stream.
    Append {
        /// The name of the stream.
        stream: String,
        /// The items to append. They have not been validated yet.
        items: Vec<Value>,
        /// The name of the task under whose lease the items are appended, if any.
        task: Option<String>,
    },
    /// Starts, completes or fails the instance's task with this name.
    Work(String, TaskAction),
    /// Repairs the instance's oldest incident with this name.
    Repair(String, RepairAction),
    /// Advances the clock by this many milliseconds.
    Skip(u64),
    /// Advances the clock to this time, in milliseconds since the Unix epoch.
    Until(u64),
}

impl Step {
    /// Returns an implicit creation step to run before `steps`, unless they contain a creation.
    pub fn implied_creation<'a>(steps: impl IntoIterator<Item = &'a Step>) -> Option<Step> {
        let creates = steps.into_iter().any(|step| matches!(step.action, Action::Create(_)));
        (!creates).then(|| Step {
            machine: None,
            id: DEFAULT_ID.to_owned(),
            caller: Caller::default(),
            action: Action::Create(Box::default()),
        })
    }
}

impl TryFrom<SimulationStep> for Step {
    type Error = String;

    fn try_from(step: SimulationStep) -> Result<Step, String> {
        check_keys(&step)?;
        if step.actor.as_ref().is_some_and(|actor| actor.len() > MAX_ID_BYTES) {
            return Err(format!("`actor` has more than {MAX_ID_BYTES} bytes"));
        }
        let action = if step.create.is_some() {
            let creation = Mutation {
                context: step.create,
                allow_overdue: step.start_in.is_some(),
                skip_undo: step.start_in.is_some(),
                state: step.start_in,
                ..Mutation::default()
            };
            Action::Create(Box::new(creation))
        } else if step.event.is_some() || step.to.is_some() {
            let proposal =
                Mutation { event: step.event, to: step.to, data: step.data, ..Mutation::default() };
            Action::Propose(Box::new(proposal))
        } else if let Some((stream, items)) = step.append.zip(step.items) {
            Action::Append { stream, items, task: step.task }
        } else if let Some(task) = step.start {
            Action::Work(task, TaskAction::Start)
        } else if let Some(task) = step.complete {
            Action::Work(task, TaskAction::Complete(step.output))
        } else if let Some(task) = step.fail {
            let permanent = step.permanent.unwrap_or(false);
            let failure = Failure { code: step.code, message: step.message, permanent };
            Action::Work(task, TaskAction::Fail(failure))
        } else if let Some(name) = step.retry {
            Action::Repair(name, RepairAction::Retry { rerun: step.rerun.unwrap_or(false) })
        } else if let Some(name) = step.resolve {
            Action::Repair(name, RepairAction::Resolve(step.output.map(Value::Object).into()))
        } else if let Some(name) = step.discard {
            Action::Repair(name, RepairAction::Discard)
        } else if let Some(delay) = step.skip {
            Action::Skip(parse_delay_ms(&delay)?)
        } else if let Some(time) = step.until {
            Action::Until(parse_time_ms(&time)?)
        } else {
            Action::Look
        };
        Ok(Step {
            machine: step.machine,
            id: step.id.unwrap_or_else(|| DEFAULT_ID.to_owned()),
            caller: Caller { actor: step.actor, roles: step.roles },
            action,
        })
    }
}

/// Checks that the step has at most one action, and that its other fields apply to that action.
fn check_keys(step: &SimulationStep) -> Result<(), &'static str> {
    let creates = step.create.is_some();
    let proposes = step.event.is_some() || step.to.is_some();
    let appends = step.append.is_some();
    let has_error = step.code.is_some() || step.message.is_some() || step.permanent.is_some();
    let other_actions = [
        &step.event,
        &step.to,
        &step.append,
        &step.start,
        &step.complete,
        &step.fail,
        &step.retry,
        &step.resolve,
        &step.discard,
        &step.skip,
        &step.until,
    ];
    if other_actions.into_iter().flatten().count() + usize::from(creates) > 1 {
        Err("a step can have only one of `create`, `event`, `to`, `append`, `start`, `complete`, \
             `fail`, `retry`, `resolve`, `discard`, `skip` and `until`")
    } else if step.start_in.is_some() && !creates {
        Err("`startIn` requires `create`")
    } else if step.data.is_some() && !proposes {
        Err("`data` requires `event` or `to`")
    } else if step.roles.is_some() && !proposes && !appends {
        Err("`roles` requires `event`, `to` or `append`")
    } else if step.actor.is_some() && !proposes && !creates {
        Err("`actor` requires `create`, `event` or `to`")
    } else if step.items.is_some() != appends {
        Err("`append` and `items` require each other")
    } else if step.task.is_some() && !appends {
        Err("`task` requires `append`")
    } else if step.output.is_some() && step.complete.is_none() && step.resolve.is_none() {
        Err("`output` requires `complete` or `resolve`")
    } else if step.rerun.is_some() && step.retry.is_none() {
        Err("`rerun` requires `retry`")
    } else if has_error && step.fail.is_none() {
        Err("`code`, `message` and `permanent` require `fail`")
    } else {
        Ok(())
    }
}

/// Parses a duration in the syntax of definitions, such as `1h30m`, into milliseconds.
///
/// # Errors
/// Returns a message for the user if the text is not a duration, or is negative.
pub fn parse_delay_ms(text: &str) -> Result<u64, String> {
    let delay_ms = Duration::parse(text).and_then(|delay| u64::try_from(delay.ceil_ms()).ok());
    delay_ms.ok_or_else(|| format!("{} is not a duration such as 30m or 14d", quoted(text)))
}

/// Parses a date or a time into milliseconds since the Unix epoch. The default offset is UTC.
///
/// # Errors
/// Returns a message for the user if the text is not a time in the years 1970 to 9999.
pub fn parse_time_ms(text: &str) -> Result<u64, String> {
    let time_ms = Timestamp::parse_loose(text).and_then(|time| u64::try_from(time.floor_ms()).ok());
    time_ms.ok_or_else(|| format!("{} is not a time such as 2026-01-31T08:00:00Z", quoted(text)))
}
