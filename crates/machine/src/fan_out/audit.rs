//! Recounts the items of fan-outs, and checks the links between parents and their items.

use std::collections::BTreeMap;

use quorate_definition::meter::Meter;

use super::record::{
    FAN_OUT, FAN_OUT_BYTES, FanOut, Item, ItemStatus, Phase, item_key, items_from,
};
use crate::events::EventId;
use crate::instance::{Database, Instance};
use crate::invocation::audit_captures;
use crate::outbox::{ItemKey, Message};
use crate::schedule::Schedule;
use crate::storage::audit::Audit;
use crate::storage::key::Key;
use crate::storage::record::decode;

/// `messages` are those in the outbox, and `task_items` the items that have an open task.
pub(crate) fn audit_fan_outs(
    db: &Database,
    instances: &[Instance<'_>],
    messages: &[Message],
    task_items: &[ItemKey],
    audit: &mut Audit,
) {
    // Each running item must end exactly once: through its task, its child or a message.
    let mut pending_outcomes = task_items.to_vec();
    let mut parents_of_unfinished = Vec::new();
    for message in messages {
        if let Message::Ended { item, .. } = message {
            pending_outcomes.push(*item);
        } else if let Message::Start(start) = message {
            parents_of_unfinished.push(start.parent.clone());
        }
    }

    let mut running_items = Vec::new();
    for (_, record) in audit.records(&db.storage, &Key::new(FAN_OUT)) {
        let fan_out: FanOut = decode(&record);
        audit.quota_bytes += FAN_OUT_BYTES;
        if fan_out.phase != Phase::Ended {
            parents_of_unfinished.push(fan_out.parent.clone());
        }
        if let Some(retry_ms) = fan_out.indexed_retry_ms {
            Schedule::audit_entry(retry_ms, fan_out.key, audit);
        }
        let has_work = fan_out.can_start() || fan_out.can_cancel() || fan_out.can_finish();
        let rule = "a fan-out with work is scheduled";
        audit.require(rule, !has_work || fan_out.is_scheduled, &fan_out);
        running_items.extend(audit_items(db, &fan_out, audit));
    }

    let mut unfinished: BTreeMap<EventId, usize> = BTreeMap::new();
    for parent in &parents_of_unfinished {
        *unfinished.entry(parent.instance.created).or_default() += 1;
    }
    audit_captures(&db.storage, parents_of_unfinished, audit);
    for Instance { record, .. } in instances {
        let relations = record.relations();
        let open_link = relations.parent.as_ref().filter(|link| link.is_open);
        pending_outcomes.extend(open_link.map(|link| link.item));
        let recounted = unfinished.get(&record.history.created()).copied().unwrap_or(0);
        let stored = relations.fan_outs.len() + relations.stopping;
        audit.compare("unfinished fan-outs of a parent", stored, recounted);
    }
    pending_outcomes.sort_by_key(|item| (item.fan_out, item.index));
    audit.compare("running items", running_items, pending_outcomes);
}

/// Returns the items of a fan-out that have not ended.
fn audit_items(db: &Database, fan_out: &FanOut, audit: &mut Audit) -> Vec<ItemKey> {
    let mut running = Vec::new();
    let mut completed = 0;
    let mut failed = 0;
    for (index, record) in items_from(db, fan_out.item(0)) {
        let item = Item::decode(&record, &Meter::default());
        audit.quota_bytes += item.bytes;
        match item.status {
            ItemStatus::Ended(Ok(_)) => completed += 1,
            ItemStatus::Ended(Err(_)) => failed += 1,
            ItemStatus::Running | ItemStatus::Cancelling | ItemStatus::CancelRejected => {
                running.push(fan_out.item(index));
            }
        }
    }
    for index in 0..fan_out.started {
        audit.expect_key(item_key(fan_out.item(index)));
    }
    audit.compare("completed items", fan_out.completed, completed);
    audit.compare("failed items", fan_out.failed, failed);
    running
}
