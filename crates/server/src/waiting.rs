//! The queues in which `take` requests wait for an instance.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// The queues of waiting `take` requests, one for each machine and state.
/// Only the request at the front of a queue looks for instances, so a new instance does not wake all requests.
#[derive(Debug, Default)]
pub(crate) struct Lines(Mutex<HashMap<(String, String), Weak<Line>>>);

/// A queue of waiting `take` requests. The request at the front holds the mutex.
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
