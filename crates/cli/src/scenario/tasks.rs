//! The expectations of a scenario that concern tasks.

use quorate_api::task::{Task, TaskStatus};
use quorate_machine::simulation::{Worked, describe_tasks};
use serde_json::Value;
use toml::Spanned;

use super::file::{Expect, Fault, Step};
use super::run::mismatch;

/// Checks `expect.input` against what the worker of the step got.
pub(super) fn check_input(expect: &Expect, worked: Option<&Worked>) -> Result<(), Fault> {
    for (name, expected) in &expect.input {
        let value = &expected.get_ref().0;
        let found = worked.and_then(|worked| worked.input.get(name));
        if found != Some(value) {
            let found = found.map_or("no value".to_owned(), Value::to_string);
            return Err(mismatch(expected, &format!("input.{name} ="), value, found));
        }
    }
    Ok(())
}

/// Checks `expect.tasks`, given the open tasks of the instance before and after the step.
///
/// Without that key, no task may have become failed. Otherwise a misspelled output would go
/// unnoticed until some later step finds the instance in the wrong state.
pub(super) fn check_tasks(
    step: &Spanned<Step>,
    before: &[Task],
    after: &[Task],
) -> Result<(), Fault> {
    let Some(expected) = &step.get_ref().expect.tasks else {
        let failure = new_failure(before, after);
        return failure.map_or(Ok(()), |failure| Err(Fault::at(step, failure)));
    };
    let mut left = after.to_vec();
    for (name, statuses) in expected.get_ref() {
        for status in statuses.as_slice() {
            let is_match = |task: &Task| task.task == *name && task.status == *status;
            let Some(index) = left.iter().position(is_match) else {
                let what = format!("task {name}");
                let found = format!("[{}]", describe_tasks(after));
                return Err(mismatch(expected, &what, status.as_str(), found));
            };
            left.remove(index);
        }
    }
    if left.is_empty() {
        return Ok(());
    }
    Err(mismatch(expected, "no other", "task", describe_tasks(&left)))
}

/// Describes the first task that is failed in `after`, and was not in `before`.
pub(crate) fn new_failure(before: &[Task], after: &[Task]) -> Option<String> {
    let task = after.iter().find(|it| it.status == TaskStatus::Failed && !before.contains(it))?;
    let error = task.error.as_ref()?;
    let text = format!("the task {} has failed: {}: {}", task.task, error.code, error.message);
    Some(text.trim_end_matches(": ").to_owned())
}
