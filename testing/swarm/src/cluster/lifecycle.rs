//! Commands for the built-in machine `lifecycle`, and their translation into a history for the
//! linearizability check.

use std::collections::BTreeMap;

use quorate_machine::{Command, Expect, ProposeCommand, Registry, Reply, Trigger};
use quorate_sim::check::Violation;
use quorate_sim::check::linearizable::history::{
    Call, Event, History, InstanceState, Kind, Object, Output, Phase,
};
use quorate_sim::rng::Rng;
use quorate_sim::workload::ledger::{Append, SHARED};
use quorate_sim::workload::recorder::extension_process;
use quorate_sim::workload::request::ClientId;

pub(super) const LIFECYCLE: &str = "lifecycle";

const ONE_TRANSITION: &str = "a declared machine makes one transition per write";

/// Whether `command` is for this machine, and not for a generated one.
pub(super) fn is_target_of(command: &Command) -> bool {
    matches!(command, Command::Create { machine, .. } if machine == LIFECYCLE)
        || matches!(command, Command::Propose(proposal) if proposal.machine == LIFECYCLE)
}

/// The clients' side of this machine.
#[derive(Debug, Default)]
pub(super) struct Lifecycle {
    /// The clients whose appends to their own list drive their own instance.
    owners: Vec<ClientId>,
    /// The last revision that each client has seen of the shared instance.
    shared_revisions: BTreeMap<ClientId, u64>,
    /// The object number of each instance in the history.
    objects: BTreeMap<String, u64>,
}

impl Lifecycle {
    pub(super) fn add_client(&mut self, client: ClientId, rng: &mut Rng) {
        self.owners.extend(rng.chance(400).then_some(client));
    }

    /// Returns `None` if `append` is left to the generated machines.
    pub(super) fn command(
        &self,
        client: ClientId,
        append: &Append,
        rng: &mut Rng,
    ) -> Option<Command> {
        if append.client == SHARED {
            let revision = self.shared_revisions.get(&client).copied().unwrap_or(0);
            rng.chance(700).then(|| shared_command(revision, rng))
        } else {
            self.owners.contains(&client).then(|| own_command(client.to_string(), append.value))
        }
    }

    pub(super) fn on_call(&mut self, client: ClientId, command: &Command, history: &mut History) {
        if let Some((id, call)) = call(command) {
            let next = self.objects.len() as u64;
            let number = *self.objects.entry(id.clone()).or_insert(next);
            history.call(extension_process(client), Object { kind: Kind::Instance, number }, call);
        }
    }

    pub(super) fn on_reply(
        &mut self,
        client: ClientId,
        append: &Append,
        reply: &Reply,
        history: &mut History,
    ) -> Result<(), Violation> {
        let output = output(reply);
        if append.client != SHARED {
            let is_next = matches!(&output, Output::Moved(it) if it.revision == append.value);
            ensure!(is_next, ONE_TRANSITION, "write {} of {client} got {reply:?}", append.value);
        } else if let Output::Moved(instance) | Output::Rejected(Some(instance)) = &output {
            self.shared_revisions.insert(client, instance.revision);
        }
        if history.is_open(extension_process(client)) {
            history.complete(extension_process(client), output);
        }
        Ok(())
    }

    /// Checks a node at the end of the run, when the own list of `client` has `len` values.
    pub(super) fn check_final(
        &self,
        client: ClientId,
        len: u64,
        registry: &Registry,
    ) -> Result<(), Violation> {
        let instance = registry.instance(LIFECYCLE, &client.to_string());
        let revision = instance.map_or(0, |instance| instance.revision);
        ensure!(
            !self.owners.contains(&client) || revision == len,
            ONE_TRANSITION,
            "{client} has {len} values and revision {revision}"
        );
        Ok(())
    }
}

/// The command that takes a client's own instance to `revision`. The machine rejects it if an
/// earlier one was lost or duplicated.
fn own_command(id: String, revision: u64) -> Command {
    let event = match revision % 3 {
        _ if revision == 1 => return create(id),
        2 => "start",
        0 => "stop",
        _ => "reset",
    };
    propose(id, event, Some(revision - 1))
}

/// A random, often invalid command for the instance that all clients share. `revision` is the last
/// one that the client has seen, or 0.
fn shared_command(revision: u64, rng: &mut Rng) -> Command {
    if revision == 0 {
        return create("shared".into());
    }
    let event = *rng.pick(&["start", "stop", "reset"]).expect("the list is not empty");
    propose("shared".into(), event, rng.chance(300).then_some(revision))
}

fn create(id: String) -> Command {
    Command::Create { machine: LIFECYCLE.into(), id, context: None }
}

fn propose(id: String, event: &str, revision: Option<u64>) -> Command {
    Command::Propose(ProposeCommand {
        machine: LIFECYCLE.into(),
        id,
        trigger: Trigger::Event(event.into()),
        data: None,
        expect: Expect { revision, ..Expect::default() },
        roles: None,
        create: None,
    })
}

/// The instance and the call that stand for `command` in the history.
fn call(command: &Command) -> Option<(&String, Call)> {
    if let Command::Create { id, .. } = command {
        Some((id, Call::Create))
    } else if let Command::Propose(proposal) = command {
        let revision = proposal.expect.revision;
        event(&proposal.trigger).map(|event| (&proposal.id, Call::Propose { event, revision }))
    } else {
        None
    }
}

fn event(trigger: &Trigger) -> Option<Event> {
    match trigger {
        Trigger::Event(event) => match event.as_str() {
            "start" => Some(Event::Start),
            "stop" => Some(Event::Stop),
            "reset" => Some(Event::Reset),
            _ => None,
        },
        Trigger::State(_) | Trigger::Force { .. } => None,
    }
}

/// Converts the reply of a declared machine into a response for the history. An unexpected reply
/// becomes `Output::Refused`.
fn output(reply: &Reply) -> Output {
    let instance =
        |state: &str, revision| phase(state).map(|phase| InstanceState { phase, revision });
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
