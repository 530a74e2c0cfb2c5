//! The lines in which the calls of `take.rs` wait for an instance.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// The waiting calls for each machine and state. The first one of a line looks for instances, the others wait for their turn. So a new instance wakes one of them.
#[derive(Debug, Default)]
pub(crate) struct Lines(Mutex<HashMap<(String, String), Weak<Line>>>);

/// The first call of a line holds it.
type Line = tokio::sync::Mutex<()>;

impl Lines {
    pub(crate) fn of(&self, machine: &str, state: &str) -> Arc<Line> {
        let mut lines = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        lines.retain(|_, line| line.strong_count() > 0);
        let line = lines.entry((machine.to_owned(), state.to_owned())).or_default();
        line.upgrade().unwrap_or_else(|| {
            let new = Arc::new(Line::new(()));
            *line = Arc::downgrade(&new);
            new
        })
    }
}
