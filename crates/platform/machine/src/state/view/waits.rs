//! Queries for callers that wait for an instance.

use quorate_api::history::HistoryRecord;
use quorate_api::task::TaskError;
use quorate_definition::expr::Scope;
use quorate_definition::field::read_values;
use quorate_definition::invocation::FinalResult;
use quorate_definition::meter::Meter;
use quorate_definition::{Definition, StateId};
use serde_json::{Map, Value};

use super::View;
use crate::chart::read_object;
use crate::error::{QueryError, reading};
use crate::invocation::final_result;

/// The result of an instance that has reached a final state: that state's `output` or `error`.
pub type FinalOutcome = Result<Map<String, Value>, TaskError>;

impl View {
    /// Returns whether the instance still defers the event with this sequence number.
    ///
    /// # Errors
    /// If the machine or the instance does not exist, or the store fails.
    pub fn is_deferred(&self, machine: &str, id: &str, sequence: u64) -> Result<bool, QueryError> {
        reading(|| Ok(self.db.find(machine, id)?.is_deferred(&self.db.storage, sequence)))
    }

    /// Returns whether an instance of this version can be in `state` at the end of a macrostep, now
    /// or after a migration to a newer version.
    ///
    /// # Errors
    /// If the machine does not exist.
    pub fn may_rest(&self, machine: &str, version: u64, state: &str) -> Result<bool, QueryError> {
        let definitions = self.db.catalog.find(machine)?.versions().map(|it| &it.definition);
        let mut usable = definitions.filter(|it| it.version() >= version);
        Ok(usable.any(|it| it.state(state).is_some_and(|state| it.may_rest(state))))
    }

    /// Evaluates the `output` or the `error` of the final `state` that the instance `id` has entered
    /// with the change in `record`. Returns `None` if the state declares neither, or if its output
    /// needs an instance that has been deleted.
    ///
    /// # Errors
    /// If the store fails.
    pub fn final_outcome(
        &self,
        definition: &Definition,
        state: StateId,
        id: &str,
        record: &HistoryRecord<String>,
    ) -> Result<Option<FinalOutcome>, QueryError> {
        let Some(result) = &definition.node(state).result else { return Ok(None) };
        let (actor, now_ms, zones) = (record.actor.as_deref(), record.time_ms, &*self.db.zones);
        let meter = &Meter::default();
        let instance = reading(|| Ok(self.db.find(definition.name(), id).ok()))?.filter(|it| {
            // The outcomes of spawned work can add revisions after the instance has ended.
            let is_same = self.db.etag(&it.record).0.log.index == record.index
                && it.record.revision == record.revision;
            let place = (it.record.version, it.record.state, it.record.since_ms);
            is_same || place == (record.version, state, record.time_ms)
        });
        let context;
        let scope = match (&instance, result) {
            (Some(instance), _) => instance.scope(actor, now_ms, zones, meter),
            (None, FinalResult::Output(_)) if result.needs_instance() => return Ok(None),
            (None, FinalResult::Error(error)) if result.needs_instance() => {
                let code = error.code.to_string();
                let message = "the instance has been deleted".to_owned();
                return Ok(Some(Err(TaskError { code, message, stack: None })));
            }
            (None, _) => {
                let json = record.context.clone().map(|context| Value::Object(context).to_string());
                let object = read_object(json.as_deref(), meter).ok();
                let values =
                    object.and_then(|it| read_values(definition.context(), &it, meter).ok());
                let Some(values) = values else { return Ok(None) };
                context = values;
                let state = definition.state_name(state);
                Scope { context: &context, state, id, actor, now_ms, zones, ..Scope::empty(meter) }
            }
        };
        let outcome = final_result(definition, state, &scope).result;
        let output = |text: String| serde_json::from_str(&text).unwrap_or_default();
        Ok(Some(outcome.map(output).map_err(TaskError::from)))
    }
}
