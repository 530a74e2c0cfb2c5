//! Draws the commands about machines and instances.

use quorate_machine::{
    BulkAction, BulkCommand, Command, Etag, Expect, ImportCommand, MAX_TRANSACTION_STEPS,
    ProposeCommand, Trigger,
};
use serde_json::json;

use super::{Draft, IDS, Kind, Subject};
use crate::checked::encode;
use crate::definitions::{EVENTS, MACHINES, ROLE};
use crate::setup::Scale;

/// A larger one never reaches the log.
const MAX_TRANSACTION_BYTES: usize = 1 << 20;

impl Draft<'_> {
    pub(super) fn define(&mut self) -> Command {
        let versions = &self.setup.machines[self.subject.machine];
        let latest = self.view.definition(self.subject.machine, None).map_or(0, |it| it.version());
        // A new version matters only if the old one has instances. Otherwise this repeats the first.
        let next = versions.iter().find(|it| it.source["version"] == latest + 1);
        let is_in_use = self.view.count(self.subject.machine).is_ok_and(|count| count.total > 1);
        next.filter(|_| self.rng.chance(if is_in_use { 700 } else { 50 }))
            .unwrap_or(&versions[0])
            .define
            .clone()
    }

    /// A JSON object for a context, a payload or an output. Now and then it is invalid.
    pub(super) fn data(&mut self) -> String {
        if self.rng.chance(30) {
            return self
                .one_of(&[r#"{"n":-1}"#, r#"{"n":"1"}"#, r#"{"other":1}"#, "[]", "{"])
                .to_owned();
        }
        let text_bytes = match self.setup.scale {
            Scale::Small => self.one_of(&[0, 0, 1, 20]),
            Scale::Large => self.one_of(&[0, 60_000, 60_000]),
        };
        json!({ "n": self.rng.below(5), "text": "x".repeat(text_bytes) }).to_string()
    }

    pub(super) fn event(&mut self) -> Trigger {
        let candidates = [self.one_of(&EVENTS), self.one_of(&EVENTS)];
        let mut allowed = self.subject.instance.iter().flat_map(|instance| &instance.allowed);
        let is_first_allowed = allowed.any(|event| event == candidates[0]);
        let mut event = if is_first_allowed { candidates[0] } else { candidates[1] };
        if self.rng.chance(30) {
            event = self.one_of(&["log.other", "other", "invoke.stopped", "send.rejected", ""]);
        }
        Trigger::Event(event.to_owned())
    }

    pub(super) fn state(&mut self) -> String {
        self.one_of(&["A", "A", "B", "B", "C", "A.A", "A.Done", "B.B", "Done", "Failed"]).to_owned()
    }

    fn any_trigger(&mut self) -> Trigger {
        match self.rng.below(6) {
            0 => Trigger::State(self.state()),
            1 => Trigger::Force(self.state()),
            _ => self.event(),
        }
    }

    fn roles(&mut self) -> Option<Vec<String>> {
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
        ProposeCommand {
            machine: self.subject.machine.to_owned(),
            id: self.subject.id.clone(),
            trigger: trigger(self),
            data: self.maybe(300, Self::data),
            expect: Expect {
                revision: self.maybe(self.precondition_per_mille(), |_| revision),
                state: self.maybe(50, Self::state),
                etag: self.etag(),
            },
            roles: self.roles(),
            create: self.maybe(400, Self::data),
        }
    }

    fn original_time_ms(&mut self) -> u64 {
        self.one_of(&[0, self.now_ms / 2, self.now_ms, self.now_ms * 2, u64::MAX])
    }

    pub(super) fn import_instance(&mut self) -> Command {
        Command::Import(ImportCommand::Instance {
            machine: self.subject.machine.to_owned(),
            id: self.subject.id.clone(),
            context: self.maybe(700, Self::data),
            state: self.maybe(700, Self::state),
            original_time_ms: self.maybe(500, Self::original_time_ms),
        })
    }

    pub(super) fn import_event(&mut self) -> Command {
        Command::Import(ImportCommand::Event {
            proposal: self.proposal(Self::any_trigger),
            original_time_ms: self.maybe(500, Self::original_time_ms),
        })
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
            Kind::Complete
        } else {
            Kind::ProposeEvent
        };
        let any = self.one_of(&[
            Kind::Create,
            Kind::ProposeState,
            Kind::Force,
            Kind::ImportInstance,
            Kind::ImportEvent,
            Kind::Complete,
        ]);
        let kind = self.one_of(&[likely, likely, Kind::ProposeEvent, any]);
        self.command(kind)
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
        let conditions = ["ctx.n == 2", "ctx.peer == '1'", "4 / ctx.n > 1", "ctx.other"];
        Command::Bulk(BulkCommand {
            machine: self.subject.machine.to_owned(),
            state: self.maybe(200, Self::state),
            condition: self.maybe(300, |it| it.one_of(&conditions).to_owned()),
            min_age_ms: self.maybe(200, Self::milliseconds).unwrap_or(0),
            action,
            dry_run: self.rng.chance(100),
            limit: self.one_of(&[1, 2, 100]),
            cursor: None,
        })
    }
}
