//! Changes that are written together, with a few statements however many they are.

use std::collections::BTreeMap;

use anyhow::Result;
use quorate_api::feed::Event;
use quorate_api::history::{HistoryKind, HistoryRecord};
use serde::Serialize;
use serde_json::{Map, Value};

use super::table::{InstanceRow, NewRows};
use super::tables::Tables;
use crate::database::Connection;
use crate::json;

const MAX_LEN: usize = 5_000;
const MAX_BYTES: usize = 8 << 20;

const ERASE_EVENTS: &str = "DELETE FROM events WHERE machine = $1 AND instance_id = ANY ($2)";

/// Events up to the log index `$2` may be there already. `OFFSET 0` makes the planner look each of
/// those up, instead of reading the whole table.
const INSERT_EVENTS: &str = "
    INSERT INTO events (machine, instance_id, revision, version, outcome, event, from_state, to_state,
        actor, data, context, occurred_at, log_index)
    SELECT machine, instance_id, revision, version, outcome, event, from_state, to_state,
        actor, data, context, occurred_at, log_index
    FROM json_populate_recordset(NULL::events, $1::text::json) AS new
    WHERE log_index > $2 OR NOT EXISTS (
        SELECT FROM events WHERE (machine, instance_id, log_index, revision, outcome)
            = (new.machine, new.instance_id, new.log_index, new.revision, new.outcome) OFFSET 0)";

/// A machine and an id.
type Address = (String, String);

#[derive(Default)]
pub(super) struct Batch {
    /// The rows for `events`, as JSON.
    events: Vec<(Address, String)>,
    /// The last state of each instance that has changed, by machine and id. `None` if it was deleted.
    instances: BTreeMap<String, BTreeMap<String, Option<InstanceRow>>>,
    /// The ids of the purged instances, by machine.
    purged: BTreeMap<String, Vec<String>>,
    bytes: usize,
}

#[derive(Serialize)]
struct EventRow<'a> {
    machine: &'a str,
    instance_id: &'a str,
    revision: u64,
    version: u64,
    outcome: &'static str,
    event: Option<&'a str>,
    from_state: Option<&'a str>,
    to_state: Option<&'a str>,
    actor: Option<&'a str>,
    data: &'a Option<Map<String, Value>>,
    context: &'a Option<Map<String, Value>>,
    occurred_at: String,
    log_index: u64,
}

/// The outcome of a record, its event, and the states before and after it.
fn describe(kind: &HistoryKind) -> (&'static str, [Option<&str>; 3]) {
    match kind {
        HistoryKind::Created { to } => ("created", [None, None, Some(to)]),
        HistoryKind::Committed { event, from, to } => {
            ("committed", [Some(event), Some(from), Some(to)])
        }
        HistoryKind::TimedOut { timer, from, to } => {
            ("timed_out", [Some(timer), Some(from), Some(to)])
        }
        HistoryKind::Forced { from, to } => ("forced", [None, Some(from), Some(to)]),
        HistoryKind::Migrated { to } => ("migrated", [None, None, Some(to)]),
        HistoryKind::Deleted { from, purged } => {
            let from = Some(from.as_str()).filter(|from| !from.is_empty());
            (if *purged { "purged" } else { "deleted" }, [None, from, None])
        }
        HistoryKind::Defined
        | HistoryKind::Incident { .. }
        | HistoryKind::Rejected { .. }
        | HistoryKind::Other => ("other", [None; 3]),
    }
}

impl Batch {
    pub(super) fn is_full(&self) -> bool {
        self.events.len() >= MAX_LEN || self.bytes >= MAX_BYTES
    }

    /// Adds an event of the feed. No transaction may be open.
    pub(super) async fn add_event(&mut self, tables: &mut Tables<'_>, event: &Event) -> Result<()> {
        let Event { machine, id, record, .. } = event;
        let Some(id) = id else {
            // A machine that is deleted and defined again uses the same numbers for other versions.
            tables.forget_versions(machine);
            return tables.prepare(machine, record.version).await;
        };
        tables.prepare(machine, record.version).await?;
        let instances = self.instances.entry(machine.clone()).or_default();
        if let HistoryKind::Deleted { purged, .. } = record.kind {
            instances.insert(id.clone(), None);
            if purged {
                self.add_purge(machine, id);
            }
        } else if let (_, [_, _, Some(state)]) = describe(&record.kind) {
            let is_creation = matches!(record.kind, HistoryKind::Created { .. });
            let earlier = instances.remove(id).flatten().and_then(|row| row.created_ms);
            let row = InstanceRow {
                state: state.to_owned(),
                revision: record.revision,
                version: record.version,
                created_ms: is_creation
                    .then(|| record.created_ms.unwrap_or(record.time_ms))
                    .or(earlier),
                changed_ms: record.time_ms,
                context: record.context.clone().unwrap_or_default(),
                columns: tables.columns(machine, record.version),
            };
            instances.insert(id.clone(), Some(row));
        }
        self.add_record(machine, id, record)
    }

    /// Erases the row and the earlier events of an instance.
    pub(super) fn add_purge(&mut self, machine: &str, id: &str) {
        let address = (machine.to_owned(), id.to_owned());
        self.events.retain(|(other, _)| *other != address);
        self.purged.entry(address.0).or_default().push(address.1);
    }

    /// Adds a row to `events`, if the record is a change of its instance.
    pub(super) fn add_record(
        &mut self,
        machine: &str,
        id: &str,
        record: &HistoryRecord,
    ) -> Result<()> {
        // These repeat the revision of the previous change. Besides, the feed has no rejections, and
        // a history keeps only the latest of both, so the rows would depend on the time of a load.
        if matches!(record.kind, HistoryKind::Rejected { .. } | HistoryKind::Incident { .. }) {
            return Ok(());
        }
        let (outcome, [event, from_state, to_state]) = describe(&record.kind);
        let row = json::encode(&EventRow {
            machine,
            instance_id: id,
            revision: record.revision,
            version: record.version,
            outcome,
            event,
            from_state,
            to_state,
            actor: record.actor.as_deref(),
            data: &record.data,
            context: &record.context,
            occurred_at: json::timestamp(record.time_ms),
            log_index: record.index,
        })?;
        self.bytes += row.len();
        self.events.push(((machine.to_owned(), id.to_owned()), row));
        Ok(())
    }

    /// Writes the changes, within the caller's transaction. Events up to `loaded_index` are left out
    /// if the table has them.
    pub(super) async fn write(
        self,
        connection: &Connection,
        tables: &mut Tables<'_>,
        loaded_index: i64,
    ) -> Result<()> {
        for (machine, ids) in &self.purged {
            connection.execute(ERASE_EVENTS, &[machine, ids]).await?;
            tables.delete(machine, ids).await?;
        }
        let rows = json::array(self.events.iter().map(|(_, row)| row.as_str()));
        connection.execute(INSERT_EVENTS, &[&rows, &loaded_index]).await?;
        for (machine, instances) in &self.instances {
            tables
                .isolate(machine, async |table| table.write(instances, NewRows::Insert).await)
                .await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Batch;

    #[test]
    fn an_incident_is_not_mirrored_as_a_change() {
        for (outcome, rows) in [("created", 1), ("incident", 0)] {
            let record = json!({
                "outcome": outcome, "to": "A", "action": "raised", "incident": 1, "work": "task",
                "name": "send", "code": "error", "revision": 1, "version": 1, "index": 1, "term": 1,
                "time_ms": 1,
            });
            let mut batch = Batch::default();
            batch.add_record("mail", "1", &serde_json::from_value(record).unwrap()).unwrap();
            assert_eq!(batch.events.len(), rows, "{outcome}");
        }
    }
}
