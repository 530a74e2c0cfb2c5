//! One row of an import: the instance, the proposal, and the position in the file.

use quorate_api::proposal::Propose;
use serde_json::{Map, Value};

/// A valid row of the imported file.
#[derive(Clone, Debug)]
pub(crate) struct Row {
    /// The number of the row, from 1. The sequence numbers in the row's request ids are derived
    /// from it.
    pub(crate) number: u64,
    /// The first line of the row in the file, from 1.
    pub(crate) line: u64,
    /// The id of the instance.
    pub(crate) id: String,
    /// Whether the row's instance must be created before the row is proposed. Set by `Runner`.
    pub(crate) creates: bool,
    /// The proposal built from this row of the imported file: an event or a target state, and
    /// optional data.
    pub(crate) propose: Propose,
    /// The original cells of this imported row. If the row is rejected, they are copied to the file
    /// that lists the rejected rows.
    pub(crate) cells: Vec<String>,
}

/// The instance id, event, target state and data from one row of the imported file, before
/// validation.
#[derive(Default, Debug)]
pub(crate) struct RowFields {
    pub(crate) id: String,
    pub(crate) event: String,
    pub(crate) to: String,
    pub(crate) data: Map<String, Value>,
}

impl RowFields {
    /// Validates the cells of one row of the imported file. Returns the instance id and the
    /// proposal that the row describes.
    ///
    /// # Errors
    /// A message that says why the row is invalid.
    pub(crate) fn check(self) -> Result<(String, Propose), String> {
        quorate_machine::check_id(&self.id).map_err(|reason| format!("`id`: {reason}"))?;
        let (name, column) = match (self.event.is_empty(), self.to.is_empty()) {
            (false, true) => (&self.event, "event"),
            (true, false) => (&self.to, "to"),
            (false, false) => {
                return Err("`event` and `to` are mutually exclusive".to_owned());
            }
            (true, true) => {
                return Err("either `event` or `to` is required".to_owned());
            }
        };
        let check = if column == "event" {
            quorate_machine::check_event
        } else {
            quorate_machine::check_path
        };
        check(name).map_err(|reason| format!("`{column}`: {reason}"))?;
        let data = (!self.data.is_empty()).then_some(self.data);
        // Skip the exact size check if the data fits even in the worst case, in which JSON escaping
        // turns each byte into six.
        let most =
            |(key, value): (&String, &Value)| Some(6 * (key.len() + value.as_str()?.len() + 2));
        let most = data.iter().flatten().map(most).sum::<Option<usize>>();
        if let Some(data) = &data
            && most.is_none_or(|bytes| bytes > quorate_machine::MAX_DATA_BYTES)
        {
            let bytes = serde_json::to_string(data).map_err(|error| error.to_string())?.len();
            if bytes > quorate_machine::MAX_DATA_BYTES {
                let max_bytes = quorate_machine::MAX_DATA_BYTES;
                return Err(format!("the data is too large: {bytes} bytes (maximum {max_bytes})"));
            }
        }
        let some = |text: String| (!text.is_empty()).then_some(text);
        Ok((
            self.id,
            Propose { event: some(self.event), to: some(self.to), data, ..Propose::default() },
        ))
    }
}

impl Row {
    /// The approximate memory of the row in bytes: the cells, a second copy of them in the
    /// proposal, and the fixed fields.
    pub(crate) fn weight(&self) -> usize {
        let cells = self.cells.iter().map(|cell| cell.len() + 64).sum::<usize>();
        2 * cells + self.id.len() + 256
    }
}

#[cfg(test)]
mod tests {
    use super::RowFields;

    #[test]
    fn data_is_measured_as_json() {
        let fits = |text: &str| {
            let data = [("k".to_owned(), text.repeat(quorate_machine::MAX_DATA_BYTES / 6).into())]
                .into_iter()
                .collect();
            RowFields { id: "a".to_owned(), event: "go".to_owned(), to: String::new(), data }
                .check()
                .is_ok()
        };
        assert!(fits("x") && !fits("\u{1}"));
    }
}
