//! Responses with what a later release may add. Released clients must be able to read them.

use quorate_api::feed::Event;
use quorate_api::history::HistoryKind;
use quorate_api::outcome::{ExplainStep, StepKind};
use serde_json::{from_value, json};

#[test]
fn an_event_of_an_unknown_kind_keeps_its_position() {
    let event: Event = from_value(json!({
        "position": "00000000000000ab-7.0", "machine": "m", "id": "1", "outcome": "cloned",
        "source": "0", "revision": 1, "version": 1, "index": 7, "term": 1, "time_ms": 5,
    }))
    .unwrap();
    assert_eq!((event.record.kind, event.position.log.index), (HistoryKind::Other, 7));
}

#[test]
fn an_unknown_step_does_not_hide_the_outcome_of_a_proposal() {
    let step: ExplainStep =
        from_value(json!({ "node": 1, "at_us": 2, "step": "routed", "shard": 3 })).unwrap();
    assert_eq!(step.step, StepKind::Other);
}
