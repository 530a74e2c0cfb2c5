//! One row of an import: what it asks for, and its position in the file.

use std::mem::take;

use quorate_api::batch::Mutation;
use quorate_api::stream::Append;
use quorate_machine::{Command, MAX_DATA_BYTES, check_event, check_id, check_path};
use serde_json::Value;

use super::FileKind;

/// A valid row of the imported file.
#[derive(Clone, Debug)]
pub(crate) struct Row {
    /// The number of the row, from 1. The sequence numbers in the row's request ids are derived
    /// from it.
    pub(crate) number: u64,
    /// The first line of the row in the file, from 1.
    pub(crate) line: u64,
    /// Whether the row's instance must be created before the row is proposed. Set by `Runner`.
    pub(crate) creates: bool,
    /// All that the row says: an id, one of `event`, `to` and `state`, and optionally data, a
    /// context and times. Or else an id, a stream and some of its records.
    pub(crate) fields: Mutation,
    /// The original cells, for the file of rejected rows.
    pub(crate) cells: Vec<String>,
}

/// Validates the fields of a row, without the definition. The error is a message for the user.
pub(crate) fn check(fields: &Mutation, kind: FileKind) -> Result<(), String> {
    check_id(&fields.id).map_err(|reason| format!("`id`: {reason}"))?;
    let is_event = fields.event.is_some() || fields.to.is_some();
    let has_records = fields.stream.is_some() || !fields.records.is_empty();
    match kind {
        FileKind::Instances { .. } if is_event => {
            return Err("an import has no events; use `quorate propose --file`".to_owned());
        }
        FileKind::Events { .. } if fields.state.is_some() || has_records => {
            return Err(
                "a row with `state` or `records` is not an event; use `quorate import`".to_owned()
            );
        }
        FileKind::Instances { .. } | FileKind::Events { .. } => {}
    }
    if has_records {
        return check_records(fields);
    }
    if is_event && (!fields.streams.is_empty() || fields.created_ms.or(fields.entered_ms).is_some())
    {
        return Err("`streams`, `created_at` and `entered_at` require `state`".to_owned());
    }
    if fields.entered_ms.is_some_and(|entered_ms| Some(entered_ms) < fields.created_ms) {
        return Err("`entered_at` is before `created_at`".to_owned());
    }
    let (column, checked) = match (&fields.event, &fields.to, &fields.state) {
        (Some(event), None, None) => ("event", check_event(event)),
        (None, Some(state), None) => ("to", check_path(state)),
        (None, None, Some(_)) if fields.data.is_some() => {
            return Err("a row with `state` cannot have `data`".to_owned());
        }
        (None, None, Some(state)) => ("state", check_path(state)),
        (None, None, None) => return Err("either `event`, `to` or `state` is required".to_owned()),
        _ => return Err("`state`, `event` and `to` are mutually exclusive".to_owned()),
    };
    checked.map_err(|reason| format!("`{column}`: {reason}; --map translates values"))?;
    for (what, object) in [("data", &fields.data), ("context", &fields.context)] {
        // Skip the exact size check if the data fits even in the worst case, in which JSON escaping
        // turns each byte into six.
        let most =
            |(key, value): (&String, &Value)| Some(6 * (key.len() + value.as_str()?.len() + 2));
        let most = object.iter().flatten().map(most).sum::<Option<usize>>();
        if most.is_none_or(|bytes| bytes > MAX_DATA_BYTES) {
            let bytes = serde_json::to_string(object).map_err(|error| error.to_string())?.len();
            if bytes > MAX_DATA_BYTES {
                return Err(format!(
                    "the {what} is too large: {bytes} bytes (maximum {MAX_DATA_BYTES})"
                ));
            }
        }
    }
    Ok(())
}

/// Applies the cluster's own checks, because a refusal would leave the stream incomplete.
fn check_records(fields: &Mutation) -> Result<(), String> {
    let mut rest = fields.clone();
    let id = take(&mut rest.id);
    let records = take(&mut rest.records);
    let stream = rest.stream.take().filter(|_| !records.is_empty() && rest == Mutation::default());
    let stream = stream.ok_or("a row of records has exactly `id`, `stream` and `records`")?;
    let command =
        Command::append("any".to_owned(), id, stream, Append { records, ..Append::default() });
    command.and_then(|command| command.check()).map_err(|error| error.to_string())
}

impl Row {
    /// Whether the row has records for a stream of the instance before it.
    pub(crate) fn has_records(&self) -> bool {
        self.fields.stream.is_some()
    }

    /// Whether the row is an instance in its present state, and so has no proposal.
    pub(crate) fn is_instance(&self) -> bool {
        self.fields.state.is_some()
    }

    /// Takes the request that creates the row's instance, without a machine or a request id.
    pub(crate) fn take_creation(&mut self) -> Mutation {
        let context = self.fields.context.take();
        let state = self.fields.state.clone();
        let Mutation { created_ms, entered_ms, allow_overdue, skip_undo, .. } = self.fields;
        let streams = take(&mut self.fields.streams);
        Mutation {
            context,
            state,
            created_ms,
            entered_ms,
            allow_overdue,
            skip_undo,
            streams,
            ..self.common()
        }
    }

    /// Like [`Row::take_creation`], for the proposal or the records.
    pub(crate) fn take_proposal(&mut self) -> Mutation {
        if self.has_records() {
            let records = take(&mut self.fields.records);
            return Mutation { records, ..self.fields.clone() };
        }
        let Mutation { event, to, data, .. } = &mut self.fields;
        Mutation { event: event.take(), to: to.take(), data: data.take(), ..self.common() }
    }

    fn common(&self) -> Mutation {
        Mutation { id: self.fields.id.clone(), ..Mutation::default() }
    }

    /// The approximate memory of the row in bytes: the cells, a second copy of them in the
    /// requests, and the fixed fields.
    pub(crate) fn weight(&self) -> usize {
        let cells = self.cells.iter().map(|cell| cell.len() + 64).sum::<usize>();
        2 * cells + self.fields.id.len() + 256
    }
}

#[cfg(test)]
mod tests {
    use super::{FileKind, MAX_DATA_BYTES, Mutation, check};

    #[test]
    fn data_is_measured_as_json() {
        let fits = |text: &str| {
            let data = [("k".to_owned(), text.repeat(MAX_DATA_BYTES / 6).into())];
            let id = "a".to_owned();
            let event = Some("go".to_owned());
            let data = Some(data.into_iter().collect());
            check(
                &Mutation { id, event, data, ..Mutation::default() },
                FileKind::Events { create: true, allow_effects: false },
            )
            .is_ok()
        };
        assert!(fits("x") && !fits("\u{1}"));
    }
}
