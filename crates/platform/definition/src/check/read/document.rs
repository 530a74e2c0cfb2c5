//! Reads the top level of a definition and its states.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::check::draft::{Draft, DraftState};
use crate::check::read::annotations::annotated;
use crate::check::read::chart::outline::{Source, outline};
use crate::check::read::chart::transitions::check_event_key;
use crate::check::read::data::expressions::Environment;
use crate::check::read::data::{fields, roles, streams};
use crate::check::read::reader::Reader;
use crate::check::schema::keys::{EventTable, MachineTable, StateTable, check_keys};
use crate::expr::field::Field;
use crate::expr::parser::{TOO_MUCH_WORK, TOO_MUCH_WORK_HINT};
use crate::foundation::limits::{MAX_EVENTS, MAX_TRANSITIONS, MAX_WILDCARDS};
use crate::foundation::names::{is_built_in_event, is_wildcard, matches_wildcard};
use crate::model::chart::StateId;
use crate::syntax::diagnostic::Report;
use crate::syntax::format::Format;
use crate::syntax::members::{find, named, object, root_span, string, type_mismatch};
use crate::syntax::tree::{Item, Member, Value, object_kind};
use crate::syntax::wording::{assignment, join};

/// Validates the document `root`. The result is usable only if `report` has no errors afterwards.
pub(crate) fn draft(root: &Item, report: &mut Report) -> Option<Draft> {
    let Value::Object(members) = &root.value else {
        type_mismatch(root, "", object_kind(report.format), report);
        return None;
    };
    check_keys(members, "", &MachineTable::KEYS, report);
    format_number(root, members, report);
    let machine = machine_name(root, members, report);
    let version = version(root, members, report);
    let history = history(members, report);
    let context = find(members, "context")
        .map_or_else(Vec::new, |found| fields::read(found, "context", report));
    let payloads = payloads(members, report);
    let streams = streams::read(members, report);
    let mut top = annotated(members, "", report);
    let (tree, sources) = outline(root, members, report)?;
    let has_limit = |id: &StateId| find(sources[usize::from(id.0)].members, "limit").is_some();
    let mut reader = Reader {
        tree: &tree,
        paths: tree.paths(),
        limited: tree.ids().filter(has_limit).collect(),
        context: &context,
        payloads: &payloads,
        streams: &streams,
        stream_names: streams.iter().map(|stream| Arc::clone(&stream.name)).collect(),
        tasks: Vec::new(),
        spawns: Vec::new(),
        zoned: Vec::new(),
        report: &mut *report,
    };
    reader.note_zones_of_defaults(members);
    reader.tasks = reader.read_tasks(members, &sources);
    let mut states: Vec<_> =
        tree.ids().zip(&sources).map(|(id, source)| reader.start_state(id, source)).collect();

    for draft in reader.invocations(members, &sources) {
        let state = draft.invocation.state.map_or(&mut top, |id| &mut states[usize::from(id.0)]);
        state.invocations.push(draft);
    }
    reader.behavior(members, "", &mut top);
    if let Some(found) = find(members, "entry") {
        top.entry = reader.state_actions(found, "", Environment::new(&context));
    }
    for (state, source) in states.iter_mut().zip(&sources) {
        reader.finish_state(state, source);
    }
    let send_roles = find(members, "sendRoles").map(|found| roles::read(found, "", reader.report));
    // The checks across states take time in proportion to these numbers.
    if reader.check_sizes(root, members, &top, &states) {
        reader.entries(&top, &mut states, &sources);
        reader.check_spawns(&states);
        reader.check_timers(&top, &states);
        reader.check_inferred_inputs(&top, &states);
        reader.check_compensation(&states, &sources);
    }
    let spawns = std::mem::take(&mut reader.spawns);
    let migrations =
        find(members, "migrate").zip(version).map_or_else(Vec::new, |(found, version)| {
            let invocations = states.iter().chain([&top]).flat_map(|state| &state.invocations);
            let names = invocations.chain(&spawns).map(|it| &*it.invocation.name);
            reader.migrations(found, version, &names.collect())
        });
    let indexes = reader.indexes(members);
    let Reader { zoned, tasks, .. } = reader;
    if report.meter.is_exhausted() && !report.is_blocked() {
        report.error(root_span(root), "", TOO_MUCH_WORK, Some(TOO_MUCH_WORK_HINT.to_owned()));
    }
    Some(Draft {
        machine: machine?,
        version: version?,
        history,
        context,
        indexes,
        tasks,
        spawns,
        streams,
        zoned,
        send_roles: send_roles.unwrap_or_default(),
        payloads,
        tree,
        root: top,
        states,
        migrations,
    })
}

/// Reads the `events` section of a definition. Returns the declared payload fields of each event,
/// by event name.
fn payloads(members: &[Member], report: &mut Report) -> BTreeMap<String, Vec<Field>> {
    let Some(events) = find(members, "events") else { return BTreeMap::new() };
    let declared = object(&events.item, "events", report).unwrap_or_default();
    let mut payloads = BTreeMap::new();
    for event in declared {
        let path = join("events", &event.key);
        check_event_key(event, &path, report);
        if is_built_in_event(&event.key) {
            let hint = Some("remove this; its payload is fixed".to_owned());
            report.error(event.key_span, &path, "a built-in event cannot be declared", hint);
            continue;
        }
        let Some(members) = object(&event.item, &path, report) else { continue };
        check_keys(members, &path, &EventTable::KEYS, report);
        if let Some(payload) = find(members, "payload") {
            payloads
                .insert(event.key.clone(), fields::read(payload, &join(&path, "payload"), report));
        }
    }
    payloads
}

fn format_number(root: &Item, members: &[Member], report: &mut Report) {
    let Some(found) = find(members, "format") else {
        let mut hint = format!("add {} at the top", assignment(report, "format", "1"));
        let has = |key| find(members, key).is_some();
        if report.format == Format::Json && has("initial") && !has("machine") {
            hint = format!("if this is an XState config, use `quorate convert`; otherwise {hint}");
        }
        report.error(root_span(root), "format", "missing key `format`", Some(hint));
        return;
    };
    match found.item.value {
        Value::Int(1) | Value::Invalid => {}
        Value::Int(other) => {
            let message = format!("unsupported format {other}");
            let hint = format!("this release supports {}", assignment(report, "format", "1"));
            report.error(found.item.span, "format", message, Some(hint));
        }
        Value::Null
        | Value::Bool(_)
        | Value::Double(_)
        | Value::String(_)
        | Value::Array(_)
        | Value::Object(_) => {
            type_mismatch(&found.item, "format", "the integer 1", report);
        }
    }
}

fn machine_name(root: &Item, members: &[Member], report: &mut Report) -> Option<String> {
    let Some(found) = find(members, "machine") else {
        let hint =
            format!("name the machine, for example {}", assignment(report, "machine", "\"job\""));
        report.error(root_span(root), "machine", "missing key `machine`", Some(hint));
        return None;
    };
    let name = string(&found.item, "machine", report)?;
    named(name, found.item.span, "machine", report).then(|| name.to_owned())
}

fn version(root: &Item, members: &[Member], report: &mut Report) -> Option<u64> {
    let Some(found) = find(members, "version") else {
        let hint =
            format!("add {} and increase it with every change", assignment(report, "version", "1"));
        report.error(root_span(root), "version", "missing key `version`", Some(hint));
        return None;
    };
    match found.item.value {
        Value::Int(number) if number >= 1 => u64::try_from(number).ok(),
        Value::Int(number) => {
            let hint = Some("versions start at 1".to_owned());
            report.error(found.item.span, "version", format!("invalid version {number}"), hint);
            None
        }
        Value::Invalid => None,
        Value::Null
        | Value::Bool(_)
        | Value::Double(_)
        | Value::String(_)
        | Value::Array(_)
        | Value::Object(_) => {
            type_mismatch(&found.item, "version", "a positive integer", report);
            None
        }
    }
}

fn history(members: &[Member], report: &mut Report) -> Option<u64> {
    let found = find(members, "history")?;
    let Value::Int(number) = found.item.value else {
        type_mismatch(&found.item, "history", "a positive integer", report);
        return None;
    };
    let limit = u64::try_from(number).ok().filter(|limit| *limit >= 1);
    if limit.is_none() {
        let message = format!("`history` must be at least 1, found {number}");
        let hint = Some("omit `history` to keep all transitions".to_owned());
        report.error(found.item.span, "history", message, hint);
    }
    limit
}

impl Reader<'_, '_> {
    /// Starts the draft of a state with its annotations.
    fn start_state(&mut self, id: StateId, source: &Source<'_>) -> DraftState {
        let members = source.members;
        let path = source.key_path.as_str();
        let node = self.tree.get(id);
        check_keys(members, path, &StateTable::KEYS, self.report);
        DraftState {
            id: Some(id),
            name: node.path.to_string(),
            key_span: source.key_span,
            is_final: node.is_final,
            ..annotated(members, path, self.report)
        }
    }

    /// Reads the rest of a state, except for its children and its `entry`.
    fn finish_state(&mut self, draft: &mut DraftState, source: &Source<'_>) {
        let members = source.members;
        let path = source.key_path.as_str();
        let node = self.tree.node(draft.id);
        self.behavior(members, path, draft);
        for (key, is_used, message) in [
            ("on", !draft.on.is_empty(), "a final state cannot handle events"),
            ("always", !draft.always.is_empty(), "a final state cannot have transitions"),
            ("after", !draft.timers.is_empty(), "a final state cannot have timers"),
        ] {
            if let Some(found) = find(members, key).filter(|_| node.is_final && is_used) {
                let hint = format!("remove `{key}`, or remove `type` if the state is not final");
                self.report.error(found.key_span, &join(path, key), message, Some(hint));
            }
        }
        if let Some(found) = find(members, "onDone") {
            let path = join(path, "onDone");
            draft.on_done = self.eventless(found, &path, draft.id);
            if node.children.is_empty()
                && ["invoke", "compensate"].iter().all(|key| find(members, key).is_none())
            {
                let message = "`onDone` requires child states, `invoke` or `compensate`";
                let hint = "it is taken when a final child is entered, or all invocations are done";
                self.report.error(found.key_span, &path, message, Some(hint.to_owned()));
            }
        }
        self.timeout(members, path, draft);
        self.retain(members, path, draft);
        self.limit(members, path, draft);
        self.compensation(members, path, draft);
        draft.result = self.final_result(members, draft);
        for key in ["limit", "commit", "compensate"] {
            if let Some(found) = find(members, key).filter(|_| node.region.is_some()) {
                let message =
                    format!("`{key}` applies to the whole instance, so no region can have it");
                let hint =
                    "move it to a state outside the regions, or let the region invoke a child";
                self.report.error(found.key_span, &join(path, key), message, Some(hint.to_owned()));
            }
        }
    }

    /// Reads the keys that the top level has in common with states.
    fn behavior(&mut self, members: &[Member], path: &str, draft: &mut DraftState) {
        if let Some(found) = find(members, "on") {
            draft.on = self.handlers(found, &join(path, "on"), draft.id);
        }
        if let Some(found) = find(members, "always") {
            draft.always = self.eventless(found, &join(path, "always"), draft.id);
        }
        if let Some(found) = find(members, "exit") {
            draft.exit = self.state_actions(found, path, Environment::new(self.context));
        }
        self.after(members, path, draft);
    }

    /// Checks the numbers of transitions and events. If they are within their limits, also checks
    /// the declared events and returns true.
    fn check_sizes(
        &mut self,
        root: &Item,
        members: &[Member],
        top: &DraftState,
        states: &[DraftState],
    ) -> bool {
        let span = |key| find(members, key).map_or(root_span(root), |found| found.key_span);
        let handlers = || states.iter().chain([top]).flat_map(|state| &state.on);
        let sources = handlers().flat_map(|(_, it)| it.transitions()).map(|it| it.from.len());
        let handled: BTreeSet<&str> = handlers().map(|(event, _)| event.as_str()).collect();
        let declared = self.payloads.keys().map(String::as_str);
        let events: BTreeSet<&str> = handled.iter().copied().chain(declared.clone()).collect();
        let mut fits = true;
        for (what, count, max) in [
            ("transitions", handlers().count() + sources.sum::<usize>(), MAX_TRANSITIONS),
            ("events", events.len(), MAX_EVENTS),
            ("wildcards", events.iter().filter(|it| is_wildcard(it)).count(), MAX_WILDCARDS),
        ] {
            if count > max {
                let message = format!("too many {what}: {count} (limit {max})");
                self.report.error(span("states"), "states", message, None);
                fits = false;
            }
        }
        if !fits {
            return false;
        }
        let wildcards: Vec<&str> = handled.iter().copied().filter(|it| is_wildcard(it)).collect();
        for event in declared.filter(|event| !handled.contains(event)) {
            if is_wildcard(event) || !wildcards.iter().any(|it| matches_wildcard(event, it)) {
                let hint = self.report.suggestion(event, handled.iter().copied());
                let message = "event is declared but never handled";
                self.report.error(span("events"), &join("events", event), message, hint);
            }
        }
        self.check_wildcard_payloads(span("events"));
        true
    }
}
