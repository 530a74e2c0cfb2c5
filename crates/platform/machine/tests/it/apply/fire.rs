//! Tests the effect of a proposal on an instance: with examples, and exhaustively for machines with
//! two states and two events.

use quorate_api::outcome::RejectionCode;
use quorate_api::proposal::Expect;
use quorate_machine::{Decision, Definition, EvalContext, Meter, Payload, StateId, Trigger, fire};

use crate::support::definition;

const MACHINE: &str = r#"
format = 1
machine = "m"
version = 1
initial = "A"
[states.A]
on.to_b_late = "B"
on.to_b = "B"
on.self = "A"
on.noise = "ignore"
[states.B]
on.end = "End"
[states.End]
type = "final"
"#;

/// Decides the proposal `trigger` for an instance in `state` at revision 7, and compares the
/// decision with `expected`.
fn check(state: &str, trigger: &str, expect: (Option<u64>, Option<&str>), expected: &str) {
    let definition = definition(MACHINE);
    let state = definition.state(state).unwrap();
    let trigger = match trigger.strip_prefix('>') {
        Some(target) => Trigger::State(target.to_owned()),
        None => Trigger::Event(trigger.to_owned()),
    };
    let expect =
        Expect { revision: expect.0, state: expect.1.map(str::to_owned), ..Expect::default() };
    let summary = match fire(
        &definition,
        &EvalContext::at(&definition.configuration(state), 7, &Meter::default()),
        &trigger,
        &Payload::new(None),
        &expect,
    ) {
        Decision::Transition { event, change: step } => {
            format!(
                "-{}-> {}",
                event_name(&definition, event.unwrap()),
                definition.state_name(step.to.state())
            )
        }
        Decision::Ignore { event } => format!("ignores {}", event_name(&definition, event)),
        Decision::Defer { .. } => panic!("no state defers an event"),
        Decision::Reject { reason } => format!("{}: {}", reason.code().as_str(), reason),
    };
    assert_eq!(summary, expected);
}

fn event_name(definition: &Definition, event: u16) -> &str {
    definition.events().nth(usize::from(event)).unwrap()
}

#[test]
fn a_proposal_is_decided_by_the_table() {
    let none = (None, None);
    check("A", "to_b", none, "-to_b-> B");
    check("A", "self", none, "-self-> A");
    check("A", "noise", none, "ignores noise");
    check("A", ">A", none, "-self-> A");
    check("A", "end", none, "no_transition: event \"end\" is not allowed in state \"A\"");
    check("B", "noise", none, "no_transition: event \"noise\" is not allowed in state \"B\"");
    check("B", ">A", none, "no_transition: no transition from state \"B\" to \"A\"");
    check("B", ">C", none, "no_transition: unknown state \"C\"");
    check("A", "endd", none, "unknown_event: unknown event \"endd\"");
    check("End", "end", none, "final: state \"End\" is final and accepts no events");
    check("End", ">A", none, "final: state \"End\" is final and accepts no events");
    check("End", "nonsense", none, "unknown_event: unknown event \"nonsense\"");
}

#[test]
fn target_state_picks_the_first_event_by_name() {
    check("A", ">B", (None, None), "-to_b-> B");
}

#[test]
fn preconditions_are_checked_first() {
    check("A", "to_b", (Some(7), Some("A")), "-to_b-> B");
    check("A", "to_b", (Some(8), None), "conflict: expected revision 8, found 7");
    check("A", "to_b", (Some(7), Some("B")), "conflict: expected state \"B\", found \"A\"");
    check(
        "End",
        "nonsense",
        (Some(6), Some("B")),
        "conflict: expected state \"B\" at revision 6, found \"End\" at revision 7",
    );
}

/// Tests every possible machine with two states and two events. In each state, an event is
/// unhandled, is ignored, or leads to either state.
#[test]
fn every_small_machine_does_what_its_table_says() {
    let (states, events) = (["p", "q"], ["e", "f"]);
    for code in 0..4usize.pow(4) {
        let cell = |state: usize, event: usize| {
            code / 4usize.pow(u32::try_from(2 * state + event).unwrap()) % 4
        };
        let mut source = "format = 1\nmachine = \"m\"\nversion = 1\ninitial = \"p\"\n".to_owned();
        for (s, state) in states.iter().enumerate() {
            source += &format!("[states.{state}]\n");
            for (e, event) in events.iter().enumerate() {
                match cell(s, e) {
                    0 => {}
                    1 => source += &format!("on.{event} = \"ignore\"\n"),
                    target => source += &format!("on.{event} = \"{}\"\n", states[target - 2]),
                }
            }
        }
        let definition = definition(&source);
        for (s, state) in states.iter().enumerate() {
            for (e, event) in events.iter().enumerate() {
                let known = (0..2).any(|s| cell(s, e) != 0);
                let expected = match cell(s, e) {
                    0 if known => Err(RejectionCode::NoTransition),
                    0 => Err(RejectionCode::UnknownEvent),
                    1 => Ok(None),
                    target => Ok(Some((*event, states[target - 2]))),
                };
                assert_eq!(
                    decide(&definition, state, &Trigger::Event((*event).to_owned())),
                    expected,
                    "{source}"
                );
            }
            for (t, target) in states.iter().enumerate() {
                let first = (0..2).find(|e| cell(s, *e) == t + 2);
                let expected =
                    first.map(|e| Some((events[e], *target))).ok_or(RejectionCode::NoTransition);
                assert_eq!(
                    decide(&definition, state, &Trigger::State((*target).to_owned())),
                    expected,
                    "{source}"
                );
            }
        }
    }
}

fn decide<'a>(
    definition: &'a Definition,
    state: &str,
    trigger: &Trigger,
) -> Result<Option<(&'a str, &'a str)>, RejectionCode> {
    let state: StateId = definition.state(state).unwrap();
    match fire(
        definition,
        &EvalContext::at(&definition.configuration(state), 1, &Meter::default()),
        trigger,
        &Payload::new(None),
        &Expect::default(),
    ) {
        Decision::Transition { event, change: step } => Ok(Some((
            event_name(definition, event.unwrap()),
            definition.state_name(step.to.state()),
        ))),
        Decision::Ignore { .. } => Ok(None),
        Decision::Defer { .. } => panic!("no state defers an event"),
        Decision::Reject { reason } => Err(reason.code()),
    }
}
