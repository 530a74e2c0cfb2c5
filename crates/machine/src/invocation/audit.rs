//! Checks the links between instances and their tasks.

use std::collections::BTreeMap;

use super::stopped::stopped_key;
use crate::events::EventId;
use crate::instance::Instance;
use crate::storage::audit::Audit;
use crate::task::Task;

/// Checks what the instances have recorded about their tasks.
pub(crate) fn audit_owners(instances: &[Instance<'_>], tasks: &[Task], audit: &mut Audit) {
    let mut invoked: BTreeMap<u64, EventId> = BTreeMap::new();
    let mut cancelling: BTreeMap<EventId, usize> = BTreeMap::new();
    for task in tasks.iter().filter(|task| task.item.is_none()) {
        if task.is_cancelling() {
            *cancelling.entry(task.instance_created).or_default() += 1;
        } else {
            invoked.insert(task.number, task.instance_created);
        }
    }
    let mut listed = BTreeMap::new();
    for Instance { record, .. } in instances {
        let owner = record.history.created();
        listed.extend(record.tasks.numbers().map(|number| (number, owner)));
        let recounted = cancelling.get(&owner).copied().unwrap_or(0);
        audit.compare("cancelling tasks", record.tasks.stopping.cancelling, recounted);
        if record.tasks.stopping.outcome_bytes > 0 {
            audit.expect_key(stopped_key(owner));
        }
    }
    audit.compare("tasks of instances", listed, invoked);
}
