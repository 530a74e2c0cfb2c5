//! Records the calls and responses of all clients as a history for the linearizability check. That check does not use log indexes.
//!
//! A simulated client appends values to a list in the state machine. The same request may also carry a command for an instance of a declared machine.
//! Such a request is recorded as two operations: one on the list and one on the instance. Job commands are not recorded, because `check/jobs.rs`
//! checks them.

use std::collections::BTreeMap;

use quorate_machine::{Command, Reply, Trigger};

use crate::check::Violation;
use crate::check::jobs::is_job;
use crate::check::linearizable::history::{Call, Event, History, InstanceState, Kind, Object, Output, Phase};
use crate::check::linearizable::search;
use crate::workload::ledger::{Append, Appended, Ledger};
use crate::workload::request::ClientId;

/// The history of a run.
#[derive(Debug, Default)]
pub struct Recorder {
    history: History,
    /// Maps the id of each instance to its object number in the history.
    instances: BTreeMap<String, u64>,
}

impl Recorder {
    /// Records the start of a client's append in the history.
    pub fn on_append(&mut self, client: ClientId, append: &Append) {
        self.history.call(process(client), list(append.client), Call::Append(append.value));
        // Job commands are not recorded, because `check::jobs` checks them.
        let command = append.command.as_ref().filter(|command| !is_job(command));
        let asked = if let Some(Command::Create { id, .. }) = command {
            Some((id, Call::Create))
        } else if let Some(Command::Propose(proposal)) = command {
            let revision = proposal.expect.revision;
            event(&proposal.trigger).map(|event| (&proposal.id, Call::Propose { event, revision }))
        } else {
            None
        };
        if let Some((id, call)) = asked {
            let next = self.instances.len() as u64;
            let number = *self.instances.entry(id.clone()).or_insert(next);
            self.history.call(machine_process(client), Object { kind: Kind::Instance, number }, call);
        }
    }

    /// Records the response to a client's append.
    pub fn on_appended(&mut self, client: ClientId, appended: &Appended) {
        self.history.complete(process(client), Output::Number(appended.position));
        if self.history.is_open(machine_process(client)) {
            let output = appended.reply.as_ref().map_or(Output::Refused, moved);
            self.history.complete(machine_process(client), output);
        }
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
        for process in [process(client), machine_process(client)] {
            if self.history.is_open(process) {
                self.history.give_up(process);
            }
        }
    }

    /// Checks that the history of client operations is linearizable. First adds to the history a final read of each list to which the clients append.
    /// Returns `false` if the check reached its step limit without a result.
    ///
    /// # Errors
    /// When the history is not linearizable.
    pub fn check_final(&mut self, clients: u32, state: &Ledger) -> Result<bool, Violation> {
        for number in 0..=clients {
            self.history.call(LAST_READER, list(number), Call::Read);
            self.history.complete(LAST_READER, Output::Values(state.list(number).to_vec()));
        }
        search::check(&self.history, MAX_STEPS)
    }
}

fn process(client: ClientId) -> u64 {
    u64::from(client.0) * 2
}

/// The process id under which the linearizability check records a client's commands to declared machines. The check allows only one pending operation
/// per process id. A client can have another operation pending at the same time, so it needs this second id.
fn machine_process(client: ClientId) -> u64 {
    u64::from(client.0) * 2 + 1
}

fn list(number: u32) -> Object {
    Object { kind: Kind::List, number: u64::from(number) }
}

fn event(trigger: &Trigger) -> Option<Event> {
    match trigger {
        Trigger::Event(event) => match event.as_str() {
            "start" => Some(Event::Start),
            "stop" => Some(Event::Stop),
            "reset" => Some(Event::Reset),
            _ => None,
        },
        Trigger::State(_) | Trigger::Force(_) => None,
    }
}

/// Converts the reply of a declared machine into a response for the history. An unexpected reply becomes `Output::Refused`.
fn moved(reply: &Reply) -> Output {
    let instance = |state: &str, revision| phase(state).map(|phase| InstanceState { phase, revision });
    if let Reply::Created(created) = reply {
        instance(&created.state, created.revision).map_or(Output::Refused, Output::Moved)
    } else if let Reply::Committed(moved) = reply {
        instance(&moved.to, moved.revision).map_or(Output::Refused, Output::Moved)
    } else if let Reply::Rejected(rejected) = reply {
        Output::Rejected(rejected.instance.as_ref().and_then(|at| instance(&at.state, at.revision)))
    } else {
        Output::Refused
    }
}

fn phase(state: &str) -> Option<Phase> {
    match state {
        "Init" => Some(Phase::Init),
        "Running" => Some(Phase::Running),
        "Stopped" => Some(Phase::Stopped),
        _ => None,
    }
}

/// The process id in the history for the final read of every list. No client has this id.
const LAST_READER: u64 = 0;

/// The step limit of the linearizability search for each object. Normal runs need far fewer steps.
const MAX_STEPS: u64 = 2_000_000;
