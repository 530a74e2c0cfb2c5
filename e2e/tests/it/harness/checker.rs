//! Shows that the linearizability checker can fail: forges responses in a real history, one at a
//! time.

use quorate_e2e::Cluster;
use quorate_sim::check::linearizable::history::{Call, InstanceState, Operation, Output, Phase};

use crate::workload::history::Record;
use crate::workload::load::Load;

/// The number of acknowledged proposals to wait for. The test needs many recorded responses: it
/// falsifies one at a time, and the linearizability check must detect each change.
const SOME_WRITES: usize = 400;

/// Computes the state of a `lifecycle` instance from its revision. This is possible because the
/// machine cycles through three states.
fn instance_state(revision: u64) -> InstanceState {
    let phase = match revision % 3 {
        1 => Phase::Init,
        2 => Phase::Running,
        _ => Phase::Stopped,
    };
    InstanceState { phase, revision }
}

/// Looks at the writes to the same instance that completed before `operation` began, and returns
/// the newest state in their responses. The response to `operation` must not show an older state.
fn known_before(record: &Record, operation: &Operation) -> Option<InstanceState> {
    let others = record.operations().iter().filter(|other| other.object == operation.object);
    let moves = others.filter_map(|other| {
        let completion =
            other.completion.as_ref().filter(|completion| completion.at < operation.called_at)?;
        if let Output::Moved(state) = completion.output { Some(state) } else { None }
    });
    moves.max_by_key(|state| state.revision)
}

/// Replaces one recorded response by a wrong one, and asserts that the linearizability check fails.
/// `forge` makes the wrong response, or returns `None` to try the previous operation.
fn assert_detected(
    record: &Record,
    what: &str,
    forge: impl Fn(&Record, &Operation) -> Option<Output>,
) {
    let forged = record.operations().iter().enumerate().rev();
    let found = forged.filter(|(_, operation)| operation.completion.is_some());
    let found = found.map(|(position, operation)| (position, forge(record, operation)));
    let (position, result) = found
        .filter_map(|(position, result)| result.map(|result| (position, result)))
        .next()
        .unwrap_or_else(|| panic!("nothing in this history can be forged: {what}"));
    let mut forged = record.clone();
    forged.forge(position, result);
    let error = forged.verify().expect_err(what);
    assert!(error.contains("not linearizable"), "{what}: {error}");
    record.verify().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_checker_detects_one_forged_response() {
    let cluster = Cluster::start(3).unwrap();
    let load = Load::start(&cluster, 8);
    load.progress(SOME_WRITES).await;
    let record = load.stop().await.verify(&cluster).await;
    assert_detected(&record, "a stale read", |record, operation| {
        let known = known_before(record, operation).filter(|_| operation.call == Call::Read)?;
        (known.revision > 1)
            .then(|| Output::InstanceState(Some(instance_state(known.revision - 1))))
    });
    assert_detected(
        &record,
        "an acknowledged instance that a read does not find",
        |record, operation| {
            known_before(record, operation).filter(|_| operation.call == Call::Read)?;
            Some(Output::InstanceState(None))
        },
    );
    assert_detected(&record, "a read from the future", |_, operation| {
        let Some(Output::InstanceState(Some(seen))) =
            operation.completion.as_ref().map(|completion| &completion.output)
        else {
            return None;
        };
        Some(Output::InstanceState(Some(InstanceState {
            revision: seen.revision + 1_000,
            ..*seen
        })))
    });
    assert_detected(&record, "two transitions to the same revision", |record, operation| {
        let state = known_before(record, operation)?;
        matches!(operation.call, Call::Propose { .. }).then_some(Output::Moved(state))
    });
    assert_detected(&record, "a committed transition reported as not applied", |_, operation| {
        let moved = operation.completion.as_ref().is_some_and(
            |completion| matches!(completion.output, Output::Moved(state) if state.revision > 1),
        );
        moved.then_some(Output::Refused)
    });
    assert_detected(&record, "a rejected proposal that moved the instance", |_, operation| {
        let Output::Rejected(Some(state)) = operation.completion.as_ref()?.output else {
            return None;
        };
        Some(Output::Moved(instance_state(state.revision + 1)))
    });
}
