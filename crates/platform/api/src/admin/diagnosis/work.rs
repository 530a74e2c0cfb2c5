//! Findings about incidents and waiting work.

use std::time::Duration;

use super::{Finding, FindingCode, finding};
use crate::incident::{CauseExample, IncidentCause, LongWait, WaitReason, WorkKind, WorkProblems};
use crate::task::error_code;
use crate::text::escape;

pub(super) fn of_machine(problems: &WorkProblems) -> Vec<Finding> {
    let WorkProblems { machine, incidents, causes, waiting, long_wait } = problems;
    let mut findings: Vec<_> = causes.iter().map(|cause| of_cause(machine, cause)).collect();
    let others = causes.iter().fold(*incidents, |rest, it| rest.saturating_sub(it.cause.count));
    if others > 0 {
        let which = if causes.is_empty() { "" } else { " with other causes" };
        findings.push(finding(
            FindingCode::Incidents,
            None,
            format!("{machine} has {}{which}", count_incidents(others)),
            &format!("`quorate incident list {machine}` shows all causes"),
        ));
    }
    findings.extend(long_wait.iter().map(|oldest| of_long_wait(machine, *waiting, oldest)));
    findings
}

fn of_cause(machine: &str, CauseExample { cause, instance }: &CauseExample) -> Finding {
    let IncidentCause { kind, state, name, code, count } = cause;
    let in_state = state.as_ref().map(|state| format!(" in {state}")).unwrap_or_default();
    let example =
        instance.as_ref().map(|id| format!(", for example in {machine}/{id}")).unwrap_or_default();
    let detail = format!(
        "{machine} has {}: {}{in_state} has failed with {code}{example}",
        count_incidents(*count),
        describe(*kind, name),
    );
    let mut words = vec![machine.to_owned(), option("kind", kind.as_str())];
    words.extend(state.iter().map(|state| option("state", state)));
    words.extend([option("name", name), option("code", code)]);
    let selection = words.join(" ");
    let alternative = match kind {
        WorkKind::Task if code == error_code::OUTPUT_INVALID => {
            "the task has run, so either add `--rerun`, or use `resolve` to supply an output"
        }
        WorkKind::Transition => "an event that leaves the state also ends the incident",
        WorkKind::Task | WorkKind::Child => "`resolve` instead of `retry` supplies an output",
        WorkKind::Timer | WorkKind::Message | WorkKind::DeferredEvent => {
            "`discard` instead of `retry` abandons the work"
        }
    };
    let action = format!(
        "`quorate incident list {selection}` shows the errors. Fix the cause, then run `quorate incident retry {selection}`; {alternative}"
    );
    finding(FindingCode::Incidents, None, escape(&detail).into_owned(), &escape(&action))
}

fn of_long_wait(machine: &str, waiting: u64, oldest: &LongWait) -> Finding {
    let LongWait { instance, kind, name, reason, waited_ms } = oldest;
    let (cause, advice) = match reason {
        WaitReason::Quota => ("for storage space", "Free some space, or raise the quota"),
        WaitReason::Limit => (
            "for a slot in a state that is at its limit",
            "Check whether the instances in that state are stuck",
        ),
        WaitReason::Suspended => ("for a suspended machine", "Resume that machine"),
        WaitReason::Busy => {
            ("for overdue timers or deferred events", "Check what those are waiting for")
        }
        WaitReason::Invocation => {
            ("for the items of an invocation", "Check whether those tasks or children are stuck")
        }
    };
    let waited = humantime::format_duration(Duration::from_secs(waited_ms / 1_000));
    let others = if waiting > 1 { format!(" (the oldest of {waiting})") } else { String::new() };
    let detail = format!(
        "{} of {machine}/{instance} has waited {waited} {cause}{others}",
        describe(*kind, name)
    );
    let action = format!("`quorate incident list {machine} --waiting` shows the details. {advice}");
    finding(FindingCode::WorkWaiting, None, escape(&detail).into_owned(), &action)
}

fn count_incidents(count: u64) -> String {
    if count == 1 { "1 incident".to_owned() } else { format!("{count} incidents") }
}

fn describe(kind: WorkKind, name: &str) -> String {
    format!("the {} {name}", kind.as_str().replace('_', " "))
}

/// Formats an option for a POSIX shell. Handlers choose their codes, and operators paste the command.
fn option(name: &str, value: &str) -> String {
    let is_plain = value.starts_with(|c: char| c.is_ascii_alphanumeric())
        && value.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c));
    if is_plain {
        format!("--{name} {value}")
    } else {
        format!("--{name}='{}'", value.replace('\'', r"'\''"))
    }
}
