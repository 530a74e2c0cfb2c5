//! Proves that the linearizability check finds errors: the test changes answers of a real run, one at a time, and the check must notice each.

use quorate_e2e::Cluster;
use quorate_sim::check::linearizable::history::{Call, InstanceState, Operation, Output, Phase};

use crate::workload::history::Record;
use crate::workload::load::Load;

/// The number of acknowledged proposals to wait for. The test needs many recorded answers: it falsifies one at a time, and the linearizability check
/// must detect each change.
const SOME: usize = 400;

/// Computes the state of a `lifecycle` instance from its revision. This is possible because the machine cycles through three states.
fn standing(revision: u64) -> InstanceState {
    let phase = match revision % 3 {
        1 => Phase::Init,
        2 => Phase::Running,
        _ => Phase::Stopped,
    };
    InstanceState { phase, revision }
}

/// Looks at the writes to the same instance that completed before `operation` began, and returns the newest state in their answers. The answer to
/// `operation` must not show an older state.
fn known_before(record: &Record, operation: &Operation) -> Option<InstanceState> {
    let others = record.operations().iter().filter(|other| other.object == operation.object);
    let moves = others.filter_map(|other| {
        let answered = other.completion.as_ref().filter(|answered| answered.at < operation.called_at)?;
        if let Output::Moved(there) = answered.output { Some(there) } else { None }
    });
    moves.max_by_key(|there| there.revision)
}

/// Replaces one recorded answer by a wrong one, and asserts that the linearizability check fails. `forge` makes the wrong answer, or returns
/// `None` to try the previous operation.
fn caught(record: &Record, what: &str, forge: impl Fn(&Record, &Operation) -> Option<Output>) {
    let forged = record.operations().iter().enumerate().rev();
    let found = forged.filter(|(_, operation)| operation.completion.is_some());
    let found = found.map(|(place, operation)| (place, forge(record, operation)));
    let (place, answer) = found
        .filter_map(|(place, answer)| answer.map(|answer| (place, answer)))
        .next()
        .unwrap_or_else(|| panic!("nothing in this history can be forged: {what}"));
    let mut forged = record.clone();
    forged.forge(place, answer);
    let story = forged.judge().expect_err(what);
    assert!(story.contains("not linearizable"), "{what}: {story}");
    record.judge().expect("the honest history is explained");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_forged_answer_in_the_history_of_real_processes_is_noticed() {
    let cluster = Cluster::start(3).expect("three servers start");
    let load = Load::start(&cluster, 8);
    load.progress(SOME).await;
    let record = load.stop().await.verify(&cluster).await;
    caught(&record, "a read that shows less than was answered before it began", |record, operation| {
        let known = known_before(record, operation).filter(|_| operation.call == Call::Read)?;
        (known.revision > 1).then(|| Output::InstanceState(Some(standing(known.revision - 1))))
    });
    caught(&record, "an acknowledged instance that a read does not find", |record, operation| {
        known_before(record, operation).filter(|_| operation.call == Call::Read)?;
        Some(Output::InstanceState(None))
    });
    caught(&record, "a read of what never was", |_, operation| {
        let Some(Output::InstanceState(Some(seen))) =
            operation.completion.as_ref().map(|answered| &answered.output)
        else {
            return None;
        };
        Some(Output::InstanceState(Some(InstanceState { revision: seen.revision + 1_000, ..*seen })))
    });
    caught(&record, "two moves to the same revision", |record, operation| {
        let there = known_before(record, operation)?;
        matches!(operation.call, Call::Propose { .. }).then_some(Output::Moved(there))
    });
    caught(&record, "an acknowledged move that was refused before anything happened", |_, operation| {
        let moved = operation
            .completion
            .as_ref()
            .is_some_and(|answered| matches!(answered.output, Output::Moved(there) if there.revision > 1));
        moved.then_some(Output::Refused)
    });
    caught(&record, "a rejected proposal that moved the instance", |_, operation| {
        let Output::Rejected(Some(there)) = operation.completion.as_ref()?.output else { return None };
        Some(Output::Moved(standing(there.revision + 1)))
    });
}
