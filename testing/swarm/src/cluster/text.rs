//! Shows commands and replies in the trace of the simulator.

use bytes::Bytes;
use quorate_machine::task::TaskReply;
use quorate_machine::{Command, Reply, Trigger};

use crate::checked::decode;

pub(super) fn of_command(bytes: &Bytes) -> String {
    let command = decode::<Command>(bytes);
    if let Command::Create { id, .. } = &command {
        format!("create {id}")
    } else if let Command::Propose(proposal) = &command {
        let (Trigger::Event(trigger)
        | Trigger::State(trigger)
        | Trigger::Force { state: trigger, .. }) = &proposal.trigger;
        format!("{trigger} {}", proposal.id)
    } else if let Command::Define(_) = &command {
        "define".into()
    } else {
        format!("{command:?}")
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the other replies are rare")]
pub(super) fn of_reply(bytes: &Bytes) -> String {
    match decode(bytes) {
        Reply::Defined(it) => format!("defined: {:?}", it.outcome),
        Reply::Created(it) => format!("created in {} of version {}", it.state, it.version),
        Reply::Committed(it) => format!("moved to {}, revision {}", it.to, it.revision),
        Reply::Rejected(it) => it.reason.code().as_str().to_owned(),
        Reply::Task(TaskReply::Polled { results, leases, .. }) => {
            let results: Vec<_> = results.iter().map(|it| it.result.as_str()).collect();
            let leases: Vec<_> = leases.iter().map(ToString::to_string).collect();
            format!("reported [{}], leased [{}]", results.join(" "), leases.join(" "))
        }
        reply => format!("{:.200}", format!("{reply:?}")),
    }
}
