//! Draws the commands about machines and instances.

use quorate_machine::{
    BulkAction, BulkCommand, Command, Etag, Expect, Field, Import, MAX_TRANSACTION_STEPS,
    MigrateCommand, ProposeCommand, Trigger,
};
use serde_json::json;

use super::{Draft, IDS, Kind, Subject};
use crate::checked::encode;
use crate::definitions::saga::UNDO;
use crate::definitions::{EVENTS, MACHINES, ROLE};
use crate::edits::{EDITED_FIELDS, Team, value_for};
use crate::setup::Scale;

/// Values of `where`. One can fail, and one is invalid.
const CONDITIONS: [&str; 4] = ["ctx.n == 2", "ctx.peer == '1'", "4 / ctx.n > 1", "ctx.other"];

/// A larger one never reaches the log.
const MAX_TRANSACTION_BYTES: usize = 1 << 20;

impl Draft<'_> {
    pub(super) fn define(&mut self) -> Command {
        let mut command = self.next_version(self.subject.machine);
        // Most are forced, because drawn machines rarely fit each other.
        if let Command::Define(deployment) = &mut command
            && self.view.definition(self.subject.machine, None).is_ok()
            && !self.must_force()
        {
            deployment.force = self.rng.chance(500);
            for machine in self.setup.machines.keys() {
                if let Command::Define(other) = self.next_version(machine)
                    && self.rng.chance(500)
                {
                    deployment.definitions.extend(other.definitions);
                }
            }
        }
        command
    }

    /// A twin has other definitions and versions, so a check could have another result there.
    pub(super) fn must_force(&mut self) -> bool {
        self.setup.team != Some(Team::Careful)
            && (self.setup.twin.is_some() || self.rng.chance(600))
    }

    fn next_version(&mut self, machine: &str) -> Command {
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
        // Versions that are drawn separately differ so much that few instances move without the flags.
        let per_mille = if self.setup.team.is_some() { 200 } else { 700 };
        let latest = self.view.definition(self.subject.machine, None).map_or(1, |it| it.version());
        Command::Migrate(MigrateCommand {
            machine: self.subject.machine.to_owned(),
            version: self.maybe(100, |it| it.one_of(&[2, latest])),
            condition: self.maybe(150, |it| it.one_of(&CONDITIONS).to_owned()),
            limit: self.maybe(150, |it| it.one_of(&[0, 1, 1, 2, u64::MAX])),
            restart: self.rng.chance(per_mille),
            force: self.rng.chance(per_mille) && self.setup.team != Some(Team::Careful),
            allow_data_loss: self.rng.chance(700),
        })
    }

    pub(super) fn context(&mut self) -> String {
        let latest = self.view.definition(self.subject.machine, None);
        self.data_for(latest.as_ref().map(|it| it.context()).unwrap_or_default())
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

    /// A JSON object for a context, a payload or an output, with those of `fields` that edits have added.
    /// Now and then it is invalid.
    pub(super) fn data_for(&mut self, fields: &[Field]) -> String {
        if self.rng.chance(30) {
            return self
                .one_of(&[r#"{"n":-1}"#, r#"{"n":"1"}"#, r#"{"other":1}"#, "[]", "{"])
                .to_owned();
        }
        let text_bytes = match self.setup.scale {
            Scale::Small => self.one_of(&[0, 0, 1, 20]),
            Scale::Large => self.one_of(&[0, 60_000, 60_000]),
        };
        let mut data = json!({ "n": self.rng.below(5), "text": "x".repeat(text_bytes) });
        for field in fields.iter().filter(|it| EDITED_FIELDS.contains(&&*it.name)) {
            data[&field.name] = value_for(field, self.rng);
        }
        data.to_string()
    }

    pub(super) fn event(&mut self) -> Trigger {
        let candidates = [self.one_of(&EVENTS), self.one_of(&EVENTS)];
        let mut allowed = self.subject.instance.iter().flat_map(|instance| &instance.allowed);
        let is_first_allowed = allowed.any(|event| event == candidates[0]);
        let mut event = if is_first_allowed { candidates[0] } else { candidates[1] };
        if self.rng.chance(30) {
            event = self.one_of(&["log.other", "other", "(compensated)", "send.rejected", ""]);
        }
        Trigger::Event(event.to_owned())
    }

    pub(super) fn state(&mut self) -> String {
        self.one_of(&["A", "A", "B", "B", "C", "A.A", "A.Done", "B.B", UNDO, "Done", "Failed"])
            .to_owned()
    }

    pub(super) fn force(&mut self) -> Trigger {
        Trigger::Force { state: self.state(), skip_undo: self.skip_undo() }
    }

    pub(super) fn skip_undo(&mut self) -> bool {
        self.rng.chance(300)
    }

    fn any_trigger(&mut self) -> Trigger {
        match self.rng.below(6) {
            0 => Trigger::State(self.state()),
            1 => self.force(),
            _ => self.event(),
        }
    }

    pub(super) fn roles(&mut self) -> Option<Vec<String>> {
        self.one_of(&[None, Some(vec![ROLE.to_owned()]), Some(Vec::new())])
    }

    /// The chance of a precondition on the revision or the etag. A twin may have other ones.
    fn precondition_per_mille(&self) -> u64 {
        if self.setup.twin.is_some() { 0 } else { 50 }
    }

    pub(super) fn etag(&mut self) -> Option<Etag> {
        self.maybe(self.precondition_per_mille(), |it| Some(it.subject.instance.as_ref()?.etag))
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
            data: self.maybe(300, |it| it.payload(&trigger)),
            trigger,
            expect: Expect {
                revision: self.maybe(self.precondition_per_mille(), |_| revision),
                state: self.maybe(50, Self::state),
                etag: self.etag(),
            },
            roles: self.roles(),
            create: self.maybe(400, Self::context),
        }
    }

    pub(super) fn imported_time_ms(&mut self) -> u64 {
        self.one_of(&[0, self.now_ms.saturating_sub(1_000), self.now_ms, self.now_ms * 2, u64::MAX])
    }

    pub(super) fn import_instance(&mut self) -> Command {
        let entered_ms = self.maybe(500, Self::imported_time_ms);
        let import = Import {
            state: self.state(),
            created_ms: None,
            entered_ms,
            allow_overdue: self.rng.chance(500),
            skip_undo: self.skip_undo(),
            streams: self.maybe(400, Self::extents).unwrap_or_default(),
        };
        let context = self.maybe(700, Self::data);
        Command::creation(
            self.subject.machine.to_owned(),
            self.subject.id.clone(),
            context,
            Some(import),
        )
    }

    pub(super) fn transaction(&mut self) -> Command {
        let mut steps = vec![self.step()];
        if self.setup.scale == Scale::Large && self.rng.chance(300) {
            let len = MAX_TRANSACTION_STEPS.min(MAX_TRANSACTION_BYTES / encode(&steps[0]).len());
            return Command::Transact(vec![steps.remove(0); len]);
        }
        for _ in 0..self.rng.below(3) {
            let other =
                self.maybe(500, |it| Subject::read(it.view, it.one_of(&MACHINES), it.one_of(&IDS)));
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
        let action = BulkAction::Propose {
            trigger: self.any_trigger(),
            data: self.maybe(300, Self::data),
            roles: self.roles(),
        };
        self.bulk(action)
    }

    pub(super) fn bulk(&mut self, action: BulkAction) -> Command {
        Command::Bulk(BulkCommand {
            machine: self.subject.machine.to_owned(),
            prefix: self.maybe(200, |it| it.subject.id.clone()).unwrap_or_default(),
            state: self.maybe(200, Self::state),
            condition: self.maybe(300, |it| it.one_of(&CONDITIONS).to_owned()),
            min_age_ms: self.maybe(200, Self::milliseconds).unwrap_or(0),
            action,
        })
    }
}
