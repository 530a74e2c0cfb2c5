//! Records the calls and responses of all clients as a history for the linearizability check. That
//! check does not use log indexes.

use crate::check::Violation;
use crate::check::linearizable::history::{Call, History, Kind, Object, Output};
use crate::check::linearizable::search;
use crate::workload::ledger::{Append, Appended, Ledger};
use crate::workload::request::ClientId;

/// The history of a run.
#[derive(Debug, Default)]
pub struct Recorder {
    pub(crate) history: History,
}

impl Recorder {
    /// Records the start of a client's append in the history.
    pub fn on_append(&mut self, client: ClientId, append: &Append) {
        self.history.call(process(client), list(append.client), Call::Append(append.value));
    }

    /// Records the response to a client's append.
    pub fn on_appended(&mut self, client: ClientId, appended: &Appended) {
        self.history.complete(process(client), Output::Number(appended.position));
    }

    /// A client begins to read how long a list is.
    pub fn on_read(&mut self, client: ClientId, number: u32) {
        self.history.call(process(client), list(number), Call::Read);
    }

    /// Records the list length that a client's read returned.
    pub fn on_read_completed(&mut self, client: ClientId, len: usize) {
        self.history.complete(process(client), Output::Number(len as u64));
    }

    /// A client gives up: the outcome of its operation is unknown.
    pub fn on_given_up(&mut self, client: ClientId) {
        for process in [process(client), extension_process(client)] {
            if self.history.is_open(process) {
                self.history.give_up(process);
            }
        }
    }

    /// Adds a final read of each list to which the clients append.
    pub fn read_all(&mut self, clients: u32, state: &Ledger) {
        for number in 0..=clients {
            self.history.call(LAST_READER, list(number), Call::Read);
            self.history.complete(LAST_READER, Output::Values(state.list(number).to_vec()));
        }
    }

    /// Checks that the history of client operations is linearizable. Returns `false` if the check
    /// reached its step limit without a result.
    ///
    /// # Errors
    /// When the history is not linearizable.
    pub fn check(&self) -> Result<bool, Violation> {
        search::check(&self.history, MAX_STEPS)
    }
}

fn process(client: ClientId) -> u64 {
    u64::from(client.0) * 2
}

/// The process id for the operations of an extension. A process has one open operation at a time,
/// and the client's own id is taken by its append.
pub fn extension_process(client: ClientId) -> u64 {
    u64::from(client.0) * 2 + 1
}

fn list(number: u32) -> Object {
    Object { kind: Kind::List, number: u64::from(number) }
}

/// The process id in the history for the final read of every list. No client has this id.
const LAST_READER: u64 = 0;

/// The step limit of the linearizability search for each object. Normal runs need far fewer steps.
const MAX_STEPS: u64 = 2_000_000;
