//! Draws the commands of clients.

use std::collections::BTreeSet;

use quorate_api::task::{Lease, Poll, Report, TaskError};
use quorate_machine::task::{TaskCommand, TaskReply};
use quorate_machine::{Command, Expect, ProposeCommand, Reply, Trigger};
use quorate_sim::rng::Rng;
use serde_json::{Value, json};

use super::definitions::{Definitions, ECHO, LEAF, LISTENER, MIDDLE, TALKER, TASK, TOP};

/// The ids of all instances that are not children. There are few, so that commands often meet.
const IDS: [&str; 3] = ["a", "b", "c"];

/// The machine and the id of an instance.
pub(super) type Key = (&'static str, String);

/// What all clients know together.
#[derive(Default, Debug)]
pub(super) struct Clients {
    /// Children that a node has seen at work a short while ago.
    open_children: Vec<Key>,
    leases: Vec<(&'static str, Lease)>,
    /// The children that an operator may have abandoned, which leaves no trace in the feed.
    pub(super) abandoned: BTreeSet<Key>,
}

pub(super) fn propose(machine: &str, id: &str, event: &str, data: Option<Value>) -> Command {
    Command::Propose(ProposeCommand {
        machine: machine.to_owned(),
        id: id.to_owned(),
        trigger: Trigger::Event(event.to_owned()),
        data: data.map(|data| data.to_string()),
        expect: Expect::default(),
        roles: None,
        create: (machine != LEAF && machine != MIDDLE).then(|| "{}".to_owned()),
    })
}

fn delete(machine: &str, id: &str) -> Command {
    Command::Delete { machine: machine.to_owned(), id: id.to_owned(), force: true, etag: None }
}

fn pick<T: Copy>(rng: &mut Rng, items: &[T]) -> T {
    *rng.pick(items).expect("the list is not empty")
}

impl Clients {
    pub(super) fn learn(&mut self, open_children: Option<Vec<Key>>) {
        if let Some(open_children) = open_children {
            self.open_children = open_children;
        }
    }

    pub(super) fn on_reply(&mut self, command: &Command, reply: Reply) {
        if let (Command::Task(command), Reply::Task(TaskReply::Polled { leases, .. })) =
            (command, reply)
        {
            let machine = if command.machine == TOP { TOP } else { MIDDLE };
            self.leases.extend(leases.into_iter().map(|lease| (machine, lease)));
        }
    }

    pub(super) fn next_command(&mut self, definitions: &Definitions, rng: &mut Rng) -> Command {
        let id = pick(rng, &IDS);
        match rng.below(100) {
            0..14 => propose(TOP, id, "go", Some(json!({ "n": rng.below(6) }))),
            14..18 => propose(TOP, id, "cancel", None),
            18 => delete(TOP, id),
            19 if rng.chance(300) => definitions.second_top.clone(),
            19 | 20 => Command::Migrate { machine: TOP.to_owned(), after: None, version: None },
            21..41 => propose(TALKER, id, "tell", Some(json!({ "to": pick(rng, &IDS) }))),
            41..49 => propose(LISTENER, id, pick(rng, &["turn", "turn", "turn", "close"]), None),
            49 => delete(LISTENER, id),
            50 => propose(ECHO, id, "hop", Some(json!({ "left": rng.below(6) }))),
            // Most of the time, there is room.
            51..54 => Command::Watermark { is_reached: rng.chance(150) },
            54 if rng.chance(300) => Command::Compact,
            54..75 if !self.open_children.is_empty() => self.act_on_child(rng),
            _ => self.work(rng),
        }
    }

    fn act_on_child(&mut self, rng: &mut Rng) -> Command {
        let (machine, id) = rng.pick(&self.open_children).expect("there are some").clone();
        match rng.below(20) {
            0 => delete(machine, &id),
            1 => {
                self.abandoned.insert((machine, id.clone()));
                Command::Abandon { machine: machine.to_owned(), id }
            }
            2 => propose(machine, &id, "cancel", None),
            3 | 4 => propose(machine, &id, "stick", None),
            5 | 6 => propose(machine, &id, "fail", None),
            _ => propose(machine, &id, "finish", None),
        }
    }

    /// Reports on a task if one is leased, and polls for more.
    fn work(&mut self, rng: &mut Rng) -> Command {
        let leased = self.leases.pop();
        let machine = leased.map_or_else(|| pick(rng, &[TOP, MIDDLE]), |(machine, _)| machine);
        let report = leased.map(|(_, lease)| {
            if rng.chance(800) {
                return Report::Complete { lease, output: None };
            }
            let error = TaskError { code: "no".into(), message: String::new(), stack: None };
            Report::Fail { lease, error, permanent: rng.chance(500), delay_ms: None }
        });
        let poll = Poll {
            worker: "w".into(),
            tasks: vec![TASK.into()],
            max: Some(2),
            key: None,
            reports: report.into_iter().collect(),
        };
        Command::Task(TaskCommand { machine: machine.into(), cluster: 0, operation: poll.into() })
    }
}
