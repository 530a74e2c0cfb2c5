//! Checks the statistics of a node against its instances.

use quorate_machine::{Filter, Registry};
use quorate_sim::check::Violation;

use super::lifecycle::LIFECYCLE;

/// No `lifecycle` instance is deleted or migrated, so each revision is one counted edge, and each
/// state has the instances that entered it and have not left. That must survive crashes, snapshots
/// and retries. Beyond the limits on edges, a revision is counted as dropped instead.
pub(super) fn check(registry: &Registry) -> Result<(), Violation> {
    let statistics = registry.statistics(LIFECYCLE, 0).expect("the machine is built in");
    let all = registry.list(LIFECYCLE, &Filter::default(), usize::MAX, None);
    let revisions: u64 =
        all.expect("the machine is built in").instances.iter().map(|it| it.revision).sum();
    let edges = || statistics.edges.iter();
    let imbalance = |state: &String, instances: u64| {
        let entered: u64 = edges().filter(|edge| edge.to == *state).map(|edge| edge.count).sum();
        let left = edges().filter(|edge| edge.from.as_ref() == Some(state));
        entered.abs_diff(left.map(|edge| edge.count).sum::<u64>() + instances)
    };
    // A dropped revision is missing in the state that it has left, and in the one that it has entered.
    let is_balanced =
        statistics.states.iter().map(|it| imbalance(&it.state, it.instances)).sum::<u64>()
            <= 2 * statistics.dropped;
    let counted: u64 = edges().map(|edge| edge.count).sum();
    if is_balanced && counted + statistics.dropped == revisions {
        return Ok(());
    }
    let what = format!("the instances have {revisions} revisions, but {statistics:?}");
    Err(Violation::safety("statistics count each transition once", what))
}
