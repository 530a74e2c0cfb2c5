//! Edits the types of definitions while their instances run, as a team does from one release to the
//! next.
//!
//! The [drawn versions](crate::definitions::generate) differ in their charts, but all have the same
//! types. An edit changes a contract between machines, versions or workers in the versions that the
//! registry has now. It need not be wise, because finding that out is the job of `apply` and `migrate`.

mod events;
mod fields;
mod invocations;
mod streams;

use std::collections::BTreeMap;

use quorate_api::deployment::Deployment;
use quorate_api::relations::{Invocation, InvocationStatus};
use quorate_machine::{Command, DefineCommand, Hash, View};
use quorate_sim::rng::Rng;
use serde_json::{Value, json};
use strum::VariantArray;

pub(crate) use self::fields::{EDITED_FIELDS, value_for};
use crate::commands::Subject;
use crate::definitions::chart::EVENTS;
use crate::definitions::extras::declare_task_inputs;
use crate::definitions::generate::DONE;
use crate::definitions::{Version, as_list, compile, for_each_table, remove_nulls, uses_task};
use crate::pick;
use crate::setup::Setup;

/// How many releases are drawn for one command, until one is valid.
const MAX_DRAFTS: usize = 8;

/// How a team treats the objections of `apply` and `migrate`.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Team {
    /// It heeds the warnings about other machines, forces no edit, and never allows dropping work.
    Careful,
    Reckless,
}

#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, VariantArray)]
pub(crate) enum Edit {
    RemoveInvocation,
    TaskName,
    CollectOutputs,
    CancelEvent,
    AddEvent,
    RemoveEvent,
    /// Adds a field, or gives it another type.
    DeclareField,
    RemoveField,
    RenameField,
    TightenField,
    ExtendPayloads,
    /// Adds a stream, or gives its items another type.
    DeclareStream,
    RemoveStream,
    Retention,
    GoBack,
}

/// Whether a run has stored outputs, to which alone [`Edit::CollectOutputs`] matters.
pub(crate) fn has_outputs(run: &Invocation) -> bool {
    run.completed > 0 && run.task.is_some() && run.status == InvocationStatus::Running
}

/// The edits that are drawn more often, because they have many forms or matter only at rare moments.
const COMMON_EDITS: [Edit; 2] = [Edit::DeclareField, Edit::ExtendPayloads];

/// Makes a first version compatible with any other such version, so that `apply` accepts it.
pub(crate) fn prepare(version: &Version) -> Version {
    let mut source = version.source.clone();
    EVENTS.into_iter().for_each(|event| events::declare_event(&mut source, event));
    for_each_table(&mut source, &mut |table| {
        for key in ["invoke", "spawn"] {
            table.get_mut(key).map(as_list);
        }
    });
    source["states"][DONE]["output"]["value"] = json!("ctx.priority");
    declare_task_inputs(&mut source);
    fields::prepare(&mut source);
    remove_nulls(&mut source);
    Version::compile(source, true).expect("these changes keep a definition valid")
}

/// Whether a plan warns of more than tasks, which no message or child depends on.
pub(crate) fn warns_of_machines(plan: &Deployment) -> bool {
    plan.warnings.iter().any(|it| {
        !it.path.as_ref().is_some_and(|path| path.starts_with("tasks.") || path == "migrate")
    })
}

/// Draws the releases of a run.
#[derive(Default, Debug)]
pub(crate) struct Editor {
    /// The source of each definition that has been sent. The registry has it only with its journal.
    sources: BTreeMap<Hash, Value>,
    /// The edits in the latest command.
    pub(crate) edits: Vec<Edit>,
}

impl Editor {
    /// Defines the machines that are missing, or else edits that of `subject` and its partners.
    pub(crate) fn define(
        &mut self,
        setup: &Setup,
        view: &View,
        subject: &Subject,
        rng: &mut Rng,
    ) -> Command {
        self.edits.clear();
        let missing =
            setup.machines.iter().filter(|(name, _)| view.definition(name, None).is_err());
        let first: Vec<_> = missing.map(|(_, versions)| versions[0].source.clone()).collect();
        if !first.is_empty() {
            return Command::Define(self.command(first, true).expect("first versions are valid"));
        }
        let edited = (0..MAX_DRAFTS).find_map(|_| self.draft(setup, view, subject, rng));
        Command::Define(edited.unwrap_or_else(|| {
            let latest = view.definition(subject.machine, None).expect("no machine is missing");
            DefineCommand::new([&*latest], false)
        }))
    }

    fn draft(
        &mut self,
        setup: &Setup,
        view: &View,
        subject: &Subject,
        rng: &mut Rng,
    ) -> Option<DefineCommand> {
        let source_of = |machine, version| {
            let mut source = self.sources[&view.definition(machine, version).ok()?.hash()].clone();
            source.as_object_mut()?.remove("migrate");
            Some(source)
        };
        let latest = setup.machines.keys().map(|it| Some((*it, source_of(*it, None)?)));
        let latest: BTreeMap<_, _> = latest.collect::<Option<_>>()?;
        let earlier =
            latest[subject.machine]["version"].as_u64()?.saturating_sub(rng.between(1, 2));
        let earlier = source_of(subject.machine, Some(earlier));
        let all = [Edit::VARIANTS, &COMMON_EDITS, &COMMON_EDITS].concat();
        let mut edits: Vec<_> = (0..pick(rng, &[1, 1, 2])).map(|_| pick(rng, &all)).collect();
        let mut runs: Vec<_> = subject.instance.iter().flat_map(|it| &it.invocations).collect();
        runs.retain(|it| it.status == InvocationStatus::Running);
        if runs.iter().any(|run| has_outputs(run)) && rng.chance(600) {
            edits = vec![Edit::CollectOutputs];
            runs.retain(|run| has_outputs(run));
        }
        let mut release = Release { sources: latest.clone(), earlier, subject, runs, rng };
        for edit in &edits {
            release.edit(*edit)?;
            release.sources.values_mut().for_each(remove_nulls);
        }
        let changed = release.sources.into_iter().filter(|(name, it)| *it != latest[name]);
        let sources = changed.map(|(name, it)| finish(it, &latest[name])).collect::<Option<_>>()?;

        let is_careful = setup.team == Some(Team::Careful);
        let command = self.command(sources, !is_careful && rng.chance(600))?;
        if is_careful {
            let (defined, plan) = view.plan_deployment(&command, None, &|_| true);
            if defined.breaks == 0 && warns_of_machines(&plan) {
                return None;
            }
        }
        self.edits = edits;
        Some(command)
    }

    /// Returns `None` if there is no source, or one is invalid.
    fn command(&mut self, sources: Vec<Value>, force: bool) -> Option<DefineCommand> {
        let mut definitions = Vec::new();
        for source in sources {
            let definition = compile(&source, true).ok()?;
            self.sources.insert(definition.hash(), source);
            definitions.push(definition);
        }
        (!definitions.is_empty())
            .then(|| DefineCommand::new(definitions.iter().map(AsRef::as_ref), force))
    }

    /// Describes the latest command, if it has edits.
    pub(crate) fn describe(&self, command: &DefineCommand) -> String {
        let sources = command.definitions.iter().map(|it| self.sources[&it.hash].to_string());
        let sources = sources.collect::<Vec<_>>().join("\n    ");
        format!("    {:?}, force: {}\n    {sources}", self.edits, command.force)
    }
}

/// Makes `source` the version after `latest`.
fn finish(mut source: Value, latest: &Value) -> Option<Value> {
    source["version"] = json!(latest["version"].as_u64()? + 1);
    // Only tasks that are invoked may be declared.
    let text = source.to_string();
    if let Some(Value::Object(tasks)) = source.get_mut("tasks") {
        tasks.retain(|name, _| uses_task(&text, name));
    }
    Some(source)
}

/// The sources of all machines while they are edited. An edit returns `None` if it finds nothing to change.
struct Release<'a> {
    sources: BTreeMap<&'static str, Value>,
    /// A recent version of the subject's machine.
    earlier: Option<Value>,
    subject: &'a Subject,
    /// The runs at whose invocations most edits are aimed.
    runs: Vec<&'a Invocation>,
    rng: &'a mut Rng,
}

impl Release<'_> {
    fn edit(&mut self, edit: Edit) -> Option<()> {
        match edit {
            Edit::RemoveInvocation => self.remove_invocation(),
            Edit::TaskName => self.change_task(),
            Edit::CollectOutputs => self.collect_outputs(),
            Edit::CancelEvent => self.change_cancel_event(),
            Edit::AddEvent => self.add_event(),
            Edit::RemoveEvent => self.remove_event(),
            Edit::DeclareField => self.declare_field(),
            Edit::RemoveField => self.remove_field(),
            Edit::RenameField => self.rename_field(),
            Edit::TightenField => self.tighten_field(),
            Edit::ExtendPayloads => self.extend_payloads(),
            Edit::DeclareStream => self.declare_stream(),
            Edit::RemoveStream => self.remove_stream(),
            Edit::Retention => self.change_retention(),
            Edit::GoBack => self.go_back(),
        }
    }

    /// Does what `quorate apply --rollback` does.
    fn go_back(&mut self) -> Option<()> {
        let mut source = self.earlier.take()?;
        source["migrate"] =
            json!([{ "from": source["version"] }, { "from": self.own()["version"] }]);
        *self.own() = source;
        Some(())
    }

    /// Half of the time, returns an event that the subject has deferred, if there is one.
    fn deferred_event(&mut self) -> Option<&'static str> {
        let deferred = self.rng.pick(&self.subject.instance.as_ref()?.deferred)?;
        EVENTS.into_iter().find(|it| *it == deferred.event).filter(|_| self.rng.chance(500))
    }

    /// The source of the subject's machine.
    fn own(&mut self) -> &mut Value {
        self.sources.get_mut(self.subject.machine).expect("all machines have a source")
    }
}

/// Returns the pointers (RFC 6901) of the objects within `value` that `selects` accepts.
fn find(value: &Value, selects: &dyn Fn(&Value) -> bool) -> Vec<String> {
    let mut found = Vec::from_iter((value.is_object() && selects(value)).then(String::new));
    for (key, member) in value.as_object().into_iter().flatten() {
        found.extend(find(member, selects).iter().map(|rest| format!("/{key}{rest}")));
    }
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        found.extend(find(item, selects).iter().map(|rest| format!("/{index}{rest}")));
    }
    found
}
