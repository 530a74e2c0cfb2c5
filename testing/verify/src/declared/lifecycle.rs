//! Commands for the built-in machine `lifecycle`, and their translation into a history for the
//! linearizability check.

use quorate_machine::{Command, Expect, ProposeCommand, Reply, Trigger};
use quorate_sim::check::linearizable::history::{Call, Event, InstanceState, Output, Phase};
use quorate_sim::rng::Rng;

pub(super) const LIFECYCLE: &str = "lifecycle";

/// Whether `command` is for this machine, and not for a generated one.
pub(super) fn is_target_of(command: &Command) -> bool {
    matches!(command, Command::Create { machine, .. } if machine == LIFECYCLE)
        || matches!(command, Command::Propose(proposal) if proposal.machine == LIFECYCLE)
}

/// The command that takes a client's own instance to `revision`. The machine rejects it if an
/// earlier one was lost or duplicated.
pub(super) fn own_command(id: String, revision: u64) -> Command {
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
pub(super) fn shared_command(revision: u64, rng: &mut Rng) -> Command {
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
pub(super) fn call(command: &Command) -> Option<(&String, Call)> {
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
pub(super) fn output(reply: &Reply) -> Output {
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
