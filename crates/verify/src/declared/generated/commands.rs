//! Draws the commands of clients. They look at the model, so that most commands do something; by
//! the time that one is applied, it may be out of date anyway.

use std::collections::VecDeque;

use quorate_machine::{
    BulkAction, BulkCommand, Command, Expect, Lease, ProposeCommand, Reply, TakeCommand, Trigger,
};
use quorate_sim::rng::Rng;

use super::chart::{CANCEL, FINISH, lineage};
use super::data::{CONDITIONS, Context, Field, Guard, MAX_TRIES};
use super::model::Model;
use super::{Catalog, IDS, Key, MACHINES, pick};

const EVENTS: [&str; 8] =
    ["start", "next", "retry", FINISH, "log", "log.slow disk", CANCEL, "unheard of"];
/// How many leases a client keeps. Most of them have ended.
const MAX_LEASES: usize = 3;

/// What a client remembers between its commands.
#[derive(Debug)]
pub(in crate::declared) struct Client {
    rng: Rng,
    leases: VecDeque<(Key, Lease)>,
    /// The next step of a bulk operation or a migration. It may be sent several times.
    continuation: Option<Command>,
}

impl Client {
    pub(in crate::declared) fn new(rng: Rng) -> Client {
        Client { rng, leases: VecDeque::new(), continuation: None }
    }

    /// Keeps the leases and cursors in a reply, for later commands.
    pub(in crate::declared) fn on_reply(&mut self, command: &Command, reply: &Reply) {
        match (command, reply) {
            (Command::Take(take), Reply::Taken(taken)) => {
                let leases = taken.instances.iter();
                self.leases.extend(leases.map(|it| (Key::new(&take.machine, &it.id), it.lease)));
                self.leases.drain(..self.leases.len().saturating_sub(MAX_LEASES));
            }
            (Command::Bulk(bulk), Reply::Bulk(step)) if step.cursor.is_some() => {
                let cursor = step.cursor.clone();
                let limit = self.bulk_limit();
                self.continuation =
                    Some(Command::Bulk(BulkCommand { cursor, limit, ..bulk.clone() }));
            }
            (Command::Migrate { machine, .. }, Reply::Migrated(step)) if step.next.is_some() => {
                let after = step.next.clone();
                self.continuation =
                    Some(Command::Migrate { machine: machine.clone(), after, version: None });
            }
            _ => {}
        }
    }

    pub(super) fn next_command(&mut self, catalog: &Catalog, model: &Model) -> Command {
        let machine = self.machine();
        let defined = model.versions(machine).len();
        if let Some(next) = catalog[machine].get(defined)
            && self.rng.chance(if defined == 0 { 900 } else { 25 })
        {
            return next.define.clone();
        }
        if let Some(continuation) = self.continuation.clone()
            && self.rng.chance(300)
        {
            self.continuation.take_if(|_| self.rng.chance(700));
            return continuation;
        }
        match self.rng.below(100) {
            0..55 => self.step(model),
            55..72 => self.take(machine, model),
            72..78 => Command::Delete {
                machine: machine.to_owned(),
                id: pick(&mut self.rng, &IDS).to_owned(),
                force: self.rng.chance(600),
                etag: None,
            },
            78..81 => Command::Migrate { machine: machine.to_owned(), after: None, version: None },
            81..88 => self.bulk(machine, model),
            _ => Command::Transact((0..self.rng.between(1, 3)).map(|_| self.step(model)).collect()),
        }
    }

    /// The first machine gets most commands, so that its instances often meet.
    fn machine(&mut self) -> &'static str {
        MACHINES[usize::from(self.rng.chance(250))].0
    }

    fn key(&mut self, machine: &'static str) -> Key {
        Key { machine, id: pick(&mut self.rng, &IDS) }
    }

    /// A creation or a proposal.
    fn step(&mut self, model: &Model) -> Command {
        let machine = self.machine();
        let mut key = self.key(machine);
        // Long before the log time, so that a timer that counted from it would be overdue.
        let original_time_ms = self.rng.chance(100).then_some(1);
        if self.rng.chance(if model.leaf(key).is_some() { 30 } else { 750 }) {
            let context = Some(self.context(model));
            let state = self.rng.chance(200).then(|| self.state(key, model));
            let id = key.id.to_owned();
            return Command::creation(machine.to_owned(), id, context, state, original_time_ms);
        }
        let mut expect = Expect::default();
        if self.rng.chance(250)
            && let Some((leased, lease)) = self.rng.pick(self.leases.make_contiguous())
        {
            key = *leased;
            expect.lease = Some(*lease);
        }
        expect.state = self.rng.chance(80).then(|| self.state(key, model));
        expect.revision = self.rng.chance(30).then(|| self.rng.between(1, 3));
        let trigger = if self.rng.chance(60) {
            Trigger::Force(self.state(key, model))
        } else {
            Trigger::Event(self.event(key, model).to_owned())
        };
        let has_payload = trigger == Trigger::Event(FINISH.to_owned()) && self.rng.chance(900);
        let proposal = ProposeCommand {
            machine: key.machine.to_owned(),
            id: key.id.to_owned(),
            trigger,
            data: has_payload.then(|| format!(r#"{{"value":{}}}"#, self.rng.between(1, MAX_TRIES))),
            expect,
            roles: None,
            create: self.rng.chance(200).then(|| self.context(model)),
        };
        Command::proposal(proposal, original_time_ms)
    }

    fn context(&mut self, model: &Model) -> String {
        let rng = &mut self.rng;
        let mut context = Context::default();
        context[Field::Owner] = Some(rng.below(2));
        context[Field::Priority] = Some(rng.below(3));
        context[Field::Account] = rng.chance(600).then(|| rng.below(2));
        context[Field::Due] = rng.chance(700).then(|| model.now_ms() + rng.below(1_500));
        context.text()
    }

    /// Half of the time a state that the instance is in, and otherwise one of any version.
    fn state(&mut self, key: Key, model: &Model) -> String {
        let paths: Vec<&str> = match model.leaf(key) {
            Some(leaf) if self.rng.chance(500) => lineage(leaf).collect(),
            Some(_) | None => {
                let versions = model.versions(key.machine);
                let chart =
                    if self.rng.chance(800) { versions.last() } else { self.rng.pick(versions) };
                chart.map_or(vec!["Nowhere"], |chart| chart.paths().collect())
            }
        };
        pick(&mut self.rng, &paths).to_owned()
    }

    /// Usually an event for which the instance has a handler.
    fn event(&mut self, key: Key, model: &Model) -> &'static str {
        let mut handled = EVENTS.to_vec();
        handled.retain(|event| model.handles(key, event));
        let is_handled = !handled.is_empty() && self.rng.chance(850);
        pick(&mut self.rng, if is_handled { &handled[..] } else { &EVENTS[..] })
    }

    /// Like `event`, for commands that send no payload.
    fn plain_event(&mut self, key: Key, model: &Model) -> String {
        Some(self.event(key, model)).filter(|event| *event != FINISH).unwrap_or("next").to_owned()
    }

    fn take(&mut self, machine: &'static str, model: &Model) -> Command {
        let key = self.key(machine);
        let state = match model.leaf(key) {
            Some(leaf) if self.rng.chance(500) => leaf.to_owned(),
            Some(_) | None => self.state(key, model),
        };
        let event = self.plain_event(key, model);
        let rng = &mut self.rng;
        Command::Take(TakeCommand {
            condition: rng.chance(300).then(|| pick(rng, &CONDITIONS).text()),
            max: pick(rng, &[1, 1, 2, 6]),
            candidates: rng
                .chance(150)
                .then(|| (0..3).map(|_| pick(rng, &IDS).to_owned()).collect()),
            ..TakeCommand::new(machine, state, event)
        })
    }

    fn bulk(&mut self, machine: &'static str, model: &Model) -> Command {
        let key = self.key(machine);
        let action = if self.rng.chance(200) {
            BulkAction::Delete { force: self.rng.chance(300) }
        } else {
            let trigger = Trigger::Event(self.plain_event(key, model));
            BulkAction::Propose { trigger, data: None, roles: None }
        };
        Command::Bulk(BulkCommand {
            machine: machine.to_owned(),
            state: self.rng.chance(500).then(|| self.state(key, model)),
            // Not an equality: with an index, the instances that a step scans would depend on it.
            condition: self.rng.chance(200).then(|| Guard::Below(Field::Tries, 1).text()),
            min_age_ms: if self.rng.chance(200) { 100 } else { 0 },
            action,
            dry_run: self.rng.chance(150),
            limit: self.bulk_limit(),
            cursor: None,
        })
    }

    fn bulk_limit(&mut self) -> u32 {
        pick(&mut self.rng, &[0, 1, 2, 1_000])
    }
}
