//! Draws the commands about machines and instances.

use quorate_machine::{
    BulkAction, BulkCommand, Command, DefineCommand, Etag, Expect, Field, Import,
    MAX_TRANSACTION_STEPS, MigrateCommand, ProposeCommand, Trigger,
};
use serde_json::{Value, json};

use super::{CLIENT_IDS, Draft, Kind, Subject};
use crate::checked::encode;
use crate::definitions::chart::{EVENTS, FINISH, is_within, lineage};
use crate::definitions::data::{self, CONDITIONS, Context, MAX_TRIES};
use crate::definitions::generate::{DONE, FAILED};
use crate::definitions::{MACHINES, ROLE};
use crate::edits::{EDITED_FIELDS, Team, value_for};
use crate::setup::{Feature, Scope};

/// Events that at most a wildcard matches, apart from `log`.
const RARE_EVENTS: [&str; 3] = ["log", "log.slow disk", "unheard of"];

/// A larger one never reaches the log.
const MAX_TRANSACTION_BYTES: usize = 1 << 20;

fn is_finish(trigger: &Trigger) -> bool {
    matches!(trigger, Trigger::Event(event) if event == FINISH)
}

impl Draft<'_> {
    pub(super) fn define(&mut self) -> Command {
        let mut deployment = self.next_version(self.subject.machine);
        // Most are forced, because random machines are rarely compatible.
        let is_defined = self.view.definition(self.subject.machine, None).is_ok();
        deployment.force = !is_defined || self.must_force() || self.rng.chance(500);
        if let Some(other) = self.maybe(250, |it| it.one_of(&MACHINES)) {
            deployment.definitions.extend(self.next_version(other).definitions);
        }
        Command::Define(deployment)
    }

    /// A twin has other definitions and versions, so a check could have another result there.
    pub(super) fn must_force(&mut self) -> bool {
        self.setup.team != Some(Team::Careful)
            && (self.setup.twin.is_some() || self.rng.chance(600))
    }

    fn next_version(&mut self, machine: &str) -> DefineCommand {
        let versions = &self.setup.machines[machine];
        let latest = self.view.definition(machine, None).map_or(0, |it| it.version());
        // A new version matters only if the old one has instances. Otherwise this repeats the first.
        let next = versions.iter().find(|it| it.source["version"] == latest + 1);
        let is_in_use = self.view.count(machine).is_ok_and(|count| count.total > 1);
        next.filter(|_| self.rng.chance(if is_in_use { 700 } else { 50 }))
            .unwrap_or(&versions[0])
            .define
            .clone()
    }

    pub(super) fn migrate(&mut self) -> Command {
        // Drawn versions differ more than those of a team, so fewer instances move without the flags.
        let per_mille = if self.setup.team.is_some() { 200 } else { 400 };
        let latest = self.view.definition(self.subject.machine, None).map_or(1, |it| it.version());
        Command::Migrate(MigrateCommand {
            machine: self.subject.machine.to_owned(),
            version: self.maybe(100, |it| it.one_of(&[2, latest])),
            condition: self.maybe(150, Self::condition),
            limit: self
                .maybe(150, |it| it.rng.between(1, 2))
                .or_else(|| self.odd(50, |it| it.one_of(&[0, u64::MAX]))),
            restart: self.rng.chance(per_mille),
            force: self.rng.chance(per_mille) && self.setup.team != Some(Team::Careful),
            allow_data_loss: self.rng.chance(600),
        })
    }

    /// A value of `where`. Of the odd ones, the first can fail, and the second is invalid.
    fn condition(&mut self) -> String {
        let odd = self.odd(300, |it| it.one_of(&["4 / ctx.priority > 1", "ctx.other"]));
        odd.map_or_else(|| self.one_of(&CONDITIONS).text(), str::to_owned)
    }

    pub(super) fn context(&mut self) -> String {
        let now_ms = self.view.time_at(self.now_ms);
        let mut context = Context::default();
        context[data::Field::Owner] = Some(self.rng.below(2));
        context[data::Field::Priority] = Some(self.rng.below(3));
        context[data::Field::Account] = self.maybe(600, |it| it.rng.below(2));
        context[data::Field::Due] = self.maybe(700, |it| now_ms + it.rng.below(1_500));
        let latest = self.view.definition(self.subject.machine, None);
        self.complete_object(
            context.to_json(),
            latest.as_ref().map(|it| it.context()).unwrap_or_default(),
        )
    }

    fn payload(&mut self, trigger: &Trigger) -> String {
        let version = self.subject.instance.as_ref().map(|it| it.version);
        let (Trigger::Event(event), Ok(definition)) =
            (trigger, self.view.definition(self.subject.machine, version))
        else {
            return self.data();
        };
        self.data_for(
            definition.event(event).and_then(|it| definition.payload(it)).unwrap_or_default(),
        )
    }

    pub(super) fn data(&mut self) -> String {
        self.data_for(&[])
    }

    /// A payload, an output or an item with these `fields`. Now and then it is invalid.
    pub(super) fn data_for(&mut self, fields: &[Field]) -> String {
        let value =
            if self.rng.chance(30) { json!("1") } else { json!(self.rng.between(0, MAX_TRIES)) };
        self.complete_object(json!({ "value": value }), fields)
    }

    /// Adds a text, and those of `fields` that edits have added. An odd request gets garbage instead.
    fn complete_object(&mut self, mut object: Value, fields: &[Field]) -> String {
        let garbage = [r#"{"value":-1}"#, r#"{"tries":9}"#, r#"{"other":1}"#, "[]", "{"];
        if let Some(text) = self.odd(30, |it| it.one_of(&garbage)) {
            return text.to_owned();
        }
        let is_large = self.setup.scope == Scope::Large;
        let text_bytes = self.one_of(if is_large { &[0, 60_000, 60_000] } else { &[0, 1, 20] });
        object["text"] = json!("x".repeat(text_bytes));
        for field in fields.iter().filter(|it| EDITED_FIELDS.contains(&&*it.name)) {
            object[&field.name] = value_for(field, self.rng);
        }
        object.to_string()
    }

    /// Usually an event for which the instance has a handler.
    pub(super) fn event(&mut self) -> Trigger {
        let mut events = [&EVENTS[..], &RARE_EVENTS].concat();
        let any = self.one_of(&events);
        if let Some(instance) = self.subject.instance.as_ref().filter(|_| self.rng.chance(850)) {
            let definition = self.view.definition(&instance.machine, Some(instance.version));
            let definition = definition.expect("it is in use");
            let leaves = definition.parse_states(&instance.state).expect("the states exist");
            events.retain(|event| {
                leaves.iter().any(|it| definition.matching(*it, event).next().is_some())
            });
        }
        let event = self.rng.pick(&events).copied().unwrap_or(any);
        let reserved = self.odd(30, |it| it.one_of(&["(compensated)", "send.rejected", ""]));
        Trigger::Event(reserved.unwrap_or(event).to_owned())
    }

    /// Often a state that the instance is in, or a final one. Otherwise any state of some version.
    pub(super) fn state(&mut self) -> String {
        let instance = self.subject.instance.as_ref();
        if let Some(instance) = instance.filter(|_| self.rng.chance(300)) {
            return self
                .one_of(&instance.state.split(',').flat_map(lineage).collect::<Vec<_>>())
                .to_owned();
        }
        let version = instance.map(|it| it.version).filter(|_| self.rng.chance(700));
        let definition = self.view.definition(self.subject.machine, version).ok();
        let is_busy = instance.is_some_and(|it| it.parent.is_some() || !it.tasks.is_empty());
        match definition.filter(|_| !self.rng.chance(if is_busy { 400 } else { 50 })) {
            Some(it) => it.state_name(self.one_of(&it.states().collect::<Vec<_>>())).to_owned(),
            None => self.one_of(&[DONE, FAILED]).to_owned(),
        }
    }

    /// Like [`state`](Self::state), or a list with a second state, which is often in the same parallel state.
    fn states(&mut self) -> String {
        let first = self.state();
        if !self.setup.has(Feature::Regions) || self.rng.chance(600) {
            return first;
        }
        let top = lineage(&first).last().unwrap_or_default();
        let second = (0..4).map(|_| self.state()).find(|it| is_within(it, top));
        second.map_or_else(|| first.clone(), |second| format!("{first},{second}"))
    }

    pub(super) fn force(&mut self) -> Trigger {
        Trigger::Force { state: self.states(), skip_undo: self.skip_undo() }
    }

    pub(super) fn skip_undo(&mut self) -> bool {
        self.rng.chance(300)
    }

    pub(super) fn roles(&mut self) -> Option<Vec<String>> {
        let roles = self.one_of(&[None, Some(vec![ROLE.to_owned()]), Some(Vec::new())]);
        roles.filter(|_| self.setup.has(Feature::Roles))
    }

    /// The chance of a precondition on the revision or the etag. A twin may have other ones.
    fn precondition_per_mille(&self) -> u64 {
        if self.setup.twin.is_some() { 0 } else { 50 }
    }

    pub(super) fn etag(&mut self) -> Option<Etag> {
        self.odd(self.precondition_per_mille(), |it| Some(it.subject.instance.as_ref()?.etag))
            .flatten()
    }

    pub(super) fn proposal(
        &mut self,
        trigger: impl FnOnce(&mut Self) -> Trigger,
    ) -> ProposeCommand {
        let revision = self.subject.instance.as_ref().map_or(0, |instance| instance.revision);
        let trigger = trigger(self);
        ProposeCommand {
            machine: self.subject.machine.to_owned(),
            id: self.subject.id.clone(),
            data: self
                .maybe(if is_finish(&trigger) { 900 } else { 200 }, |it| it.payload(&trigger)),
            trigger,
            expect: Expect {
                revision: self
                    .maybe(self.precondition_per_mille(), |it| revision + it.rng.below(2)),
                state: self.maybe(50, Self::states),
                etag: self.etag(),
            },
            roles: self.roles(),
            create: self.maybe(300, Self::context),
        }
    }

    pub(super) fn imported_time_ms(&mut self) -> u64 {
        let extreme = self.odd(500, |it| it.one_of(&[0, it.now_ms * 2, u64::MAX]));
        extreme.unwrap_or_else(|| self.now_ms.saturating_sub(self.one_of(&[0, 100, 300, 1_000])))
    }

    pub(super) fn import_instance(&mut self) -> Command {
        let entered_ms = self.maybe(500, Self::imported_time_ms);
        let import = Import {
            state: self.states(),
            created_ms: None,
            entered_ms,
            allow_overdue: self.rng.chance(500),
            skip_undo: self.skip_undo(),
            streams: self.maybe(400, Self::extents).unwrap_or_default(),
        };
        let context = self.maybe(700, Self::context);
        Command::creation(
            self.subject.machine.to_owned(),
            self.subject.id.clone(),
            context,
            Some(import),
        )
    }

    pub(super) fn transaction(&mut self) -> Command {
        let mut steps = vec![self.step()];
        if self.setup.scope == Scope::Large && self.rng.chance(300) {
            let len = MAX_TRANSACTION_STEPS.min(MAX_TRANSACTION_BYTES / encode(&steps[0]).len());
            return Command::Transact(vec![steps.remove(0); len]);
        }
        for _ in 0..self.rng.below(3) {
            let other = self.maybe(500, |it| {
                Subject::read(it.view, it.one_of(&MACHINES), it.one_of(CLIENT_IDS))
            });
            let subject = other.as_ref().unwrap_or(self.subject);
            steps.push(Draft { subject, rng: self.rng, ..*self }.step());
        }
        Command::Transact(steps)
    }

    /// Prefers steps that can succeed, or hardly any transaction would commit.
    fn step(&mut self) -> Command {
        let likely = if self.subject.instance.is_none() {
            Kind::Create
        } else if self.subject.tasks().any(|task| task.lease.is_some()) {
            self.one_of(&[Kind::Complete, Kind::Complete, Kind::AppendWithLease])
        } else {
            Kind::ProposeEvent
        };
        let any = self.one_of(&[
            Kind::Create,
            Kind::ProposeState,
            Kind::Force,
            Kind::ImportInstance,
            Kind::ImportRecords,
            Kind::Append,
            Kind::Append,
            Kind::Complete,
        ]);
        let kind = self.one_of(&[likely, likely, Kind::ProposeEvent, any]);
        self.command(kind)
    }

    /// Cancels the newest job of the machine, which is the most likely one to be running.
    pub(super) fn cancel_job(&mut self) -> Command {
        let machine = self.subject.machine.to_owned();
        let newest = self.view.bulk_jobs().into_iter().find(|job| *job.machine == *machine);
        Command::CancelJob { id: newest.map_or(1, |job| job.id), machine }
    }

    pub(super) fn bulk_proposal(&mut self) -> Command {
        let trigger = match self.rng.below(6) {
            0 => Trigger::State(self.state()),
            1 => self.force(),
            _ => self.event(),
        };
        let data = self.odd(500, Self::data);
        let action = BulkAction::Propose { trigger, data, roles: self.roles() };
        self.bulk(action)
    }

    pub(super) fn bulk(&mut self, action: BulkAction) -> Command {
        Command::Bulk(BulkCommand {
            machine: self.subject.machine.to_owned(),
            prefix: self.odd(200, |it| it.subject.id.clone()).unwrap_or_default(),
            state: self.maybe(200, Self::state),
            condition: self.maybe(300, Self::condition),
            min_age_ms: self.maybe(200, Self::milliseconds).unwrap_or(0),
            action,
        })
    }
}
