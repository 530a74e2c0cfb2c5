//! Reads the top level of a definition and its states.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::draft::{Draft, DraftSequence, DraftState, Handlers};
use crate::check::fields;
use crate::check::keys::{EVENT_KEYS, MACHINE_KEYS, STATE_KEYS, check_keys};
use crate::check::members::{find, object, string, type_mismatch};
use crate::check::wording::{assignment, join, quoted};
use crate::definition::Migration;
use crate::diagnostic::{Report, Span};
use crate::field::Field;
use crate::names::{MAX_NAME_BYTES, check_name};
use crate::syntax::format::Format;
use crate::syntax::tree::{Item, Member, Value, object_kind};

/// The maximum number of states of a machine.
pub const MAX_STATES: usize = 1_024;
/// The maximum number of different events of a machine.
pub const MAX_EVENTS: usize = 1_024;
/// The maximum number of entries in all `on` tables of a definition.
pub const MAX_TRANSITIONS: usize = 16_384;
/// The maximum length of a description, in bytes.
pub const MAX_DESCRIPTION_BYTES: usize = 4_096;
/// The maximum number of tags of a machine or a state.
pub const MAX_TAGS: usize = 64;

/// Validates the document `root`. The result is usable only if `report` has no errors afterwards.
pub(crate) fn draft(root: &Item, report: &mut Report) -> Option<Draft> {
    let Value::Object(members) = &root.value else {
        type_mismatch(root, "", object_kind(report.format), report);
        return None;
    };
    check_keys(members, "", &MACHINE_KEYS, report);
    format_number(root, members, report);
    let machine = machine_name(root, members, report);
    let version = version(root, members, report);
    let description = description(members, "", report);
    let tags = tags(members, "", report);
    let meta = meta(members, "", report);
    let history = history(members, report);
    let context = find(members, "context")
        .map_or_else(Vec::new, |found| fields::read(found, "context", report));
    let payloads = payloads(members, report);
    let parts = states(root, members, (&context, &payloads), report);
    let initial = initial(root, members, parts.as_ref().map(|parts| &parts.states[..]), report);
    let StateGraph { on, states, indexes, sequence, migration } = parts?;
    if let (Some(migration), Some(version), Some(found)) =
        (&migration, version, find(members, "migrate"))
        && migration.from >= version
    {
        let message =
            format!("cannot migrate from version {} to version {version}", migration.from);
        let hint = Some("`from` must be lower than `version`".to_owned());
        report.error(found.key_span, "migrate.from", message, hint);
    }
    Some(Draft {
        machine: machine?,
        version: version?,
        initial: initial?,
        description,
        tags,
        meta,
        history,
        context,
        indexes,
        sequence,
        payloads,
        on,
        states,
        migration,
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
        named(&event.key, event.key_span, &path, report);
        let Some(members) = object(&event.item, &path, report) else { continue };
        check_keys(members, &path, &EVENT_KEYS, report);
        if let Some(payload) = find(members, "payload") {
            payloads
                .insert(event.key.clone(), fields::read(payload, &join(&path, "payload"), report));
        }
    }
    payloads
}

fn format_number(root: &Item, members: &[Member], report: &mut Report) {
    let Some(found) = find(members, "format") else {
        let hint = format!("add {} at the top", assignment(report, "format", "1"));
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

fn initial(
    root: &Item,
    members: &[Member],
    states: Option<&[DraftState]>,
    report: &mut Report,
) -> Option<String> {
    let mut names = states.unwrap_or_default().iter().map(|state| state.name.as_str());
    let Some(found) = find(members, "initial") else {
        let first = names.next().unwrap_or("Init");
        let assignment = assignment(report, "initial", &format!("\"{first}\""));
        let hint = format!("set the state in which instances start, for example {assignment}");
        report.error(root_span(root), "initial", "missing key `initial`", Some(hint));
        return None;
    };
    let name = string(&found.item, "initial", report)?;
    // If the definition has no `states`, that error was already reported. Do not also report
    // `initial` as an unknown state.
    if states.is_some() && !names.clone().any(|state| state == name) {
        let message = format!("unknown initial state {}", quoted(name));
        let hint = report.suggestion(name, names);
        report.error(found.item.span, "initial", message, hint);
        return None;
    }
    Some(name.to_owned())
}

/// The parts of a definition that refer to states or fields.
struct StateGraph {
    /// The global transitions, for states that do not handle the event themselves.
    on: Handlers,
    states: Vec<DraftState>,
    indexes: Vec<usize>,
    sequence: Option<DraftSequence>,
    migration: Option<Migration>,
}

fn states(
    root: &Item,
    members: &[Member],
    (context, payloads): (&[Field], &BTreeMap<String, Vec<Field>>),
    report: &mut Report,
) -> Option<StateGraph> {
    let hint = match report.format {
        Format::Toml => "add at least one state, for example [states.Init]",
        Format::Json => "add at least one state, for example \"states\": {\"Init\": {}}",
    };
    let Some(found) = find(members, "states") else {
        report.error(root_span(root), "states", "machine has no states", Some(hint.to_owned()));
        return None;
    };
    let declared = object(&found.item, "states", report)?;
    if declared.is_empty() {
        report.error(found.key_span, "states", "machine has no states", Some(hint.to_owned()));
        return None;
    }
    if declared.len() > MAX_STATES {
        let message = format!("too many states: {} (limit {MAX_STATES})", declared.len());
        report.error(found.key_span, "states", message, None);
        return None;
    }
    let names = declared.iter().map(|state| state.key.as_str()).collect();
    let mut reader = StateReader { names, context, payloads, report };
    let on = find(members, "on").map_or_else(Vec::new, |on| reader.handlers(on, "on"));
    let drafts: Vec<_> = declared.iter().map(|member| reader.state(member)).collect();
    let migration = find(members, "migrate").and_then(|found| reader.migration(found));
    let (indexes, sequence) = (reader.indexes(members), reader.sequence(members, &drafts));

    let limited =
        |name: &String| drafts.iter().any(|state| state.name == *name && state.limit.is_some());
    for state in &drafts {
        if state.on_timeout.last().is_some_and(|last| limited(&last.target)) {
            let path = join(&join("states", &state.name), "onTimeout");
            let hint = Some("add a fallback to a state without a `limit`".to_owned());
            reader.report.error(
                found.key_span,
                &path,
                "the last `onTimeout` transition cannot target a state with a `limit`",
                hint,
            );
        }
    }

    let transitions: usize = on.len() + drafts.iter().map(|state| state.on.len()).sum::<usize>();
    if transitions > MAX_TRANSITIONS {
        let message = format!("too many transitions: {transitions} (limit {MAX_TRANSITIONS})");
        report.error(found.key_span, "states", message, None);
    }
    let handled = drafts.iter().flat_map(|state| &state.on).chain(&on);
    let events: BTreeSet<&String> = handled.map(|(event, _)| event).collect();
    if events.len() > MAX_EVENTS {
        let message = format!("too many events: {} (limit {MAX_EVENTS})", events.len());
        report.error(found.key_span, "states", message, None);
    }
    for event in payloads.keys().filter(|event| !events.contains(event)) {
        let found = find(members, "events").map_or(root_span(root), |found| found.key_span);
        let hint = report.suggestion(event, events.iter().map(|event| event.as_str()));
        report.error(found, &join("events", event), "event is declared but never handled", hint);
    }
    Some(StateGraph { on, states: drafts, indexes, sequence, migration })
}

/// Reads and validates the states and transitions in the source of a definition.
pub(crate) struct StateReader<'a, 'r> {
    /// The possible targets of transitions.
    pub(crate) names: BTreeSet<&'a str>,
    pub(crate) context: &'a [Field],
    pub(crate) payloads: &'a BTreeMap<String, Vec<Field>>,
    pub(crate) report: &'r mut Report,
}

impl StateReader<'_, '_> {
    fn state(&mut self, member: &Member) -> DraftState {
        let path = join("states", &member.key);
        if named(&member.key, member.key_span, &path, self.report) && member.key == "ignore" {
            let hint = Some("`ignore` marks an event as ignored; choose another name".to_owned());
            self.report.error(member.key_span, &path, "`ignore` is a reserved name", hint);
        }
        let mut draft = DraftState::named(&member.key);
        let Some(members) = object(&member.item, &path, self.report) else { return draft };
        check_keys(members, &path, &STATE_KEYS, self.report);
        draft.description = description(members, &path, self.report);
        draft.tags = tags(members, &path, self.report);
        draft.meta = meta(members, &path, self.report);
        draft.is_final = self.is_final(members, &path);
        if let Some(on) = find(members, "on") {
            let on_path = join(&path, "on");
            draft.on = self.handlers(on, &on_path);
            if draft.is_final && !draft.on.is_empty() {
                let hint =
                    Some("remove `on`, or remove `type` if the state is not final".to_owned());
                self.report.error(
                    on.key_span,
                    &on_path,
                    "a final state cannot handle events",
                    hint,
                );
            }
        }
        self.timeout(members, &path, &mut draft);
        self.retain(members, &path, &mut draft);
        self.limit(members, &path, &mut draft);
        self.order(members, &path, &mut draft);
        draft
    }

    fn is_final(&mut self, members: &[Member], path: &str) -> bool {
        let Some(found) = find(members, "type") else { return false };
        let path = join(path, "type");
        let Some(kind) = string(&found.item, &path, self.report) else { return false };
        match kind {
            "final" => return true,
            "atomic" => {}
            "compound" | "parallel" | "history" | "choice" => {
                let message = format!("unsupported state type {kind:?}");
                self.report.error(found.item.span, &path, message, None);
            }
            _ => {
                let message = format!("unknown state type {}", quoted(kind));
                let hint = self.report.suggestion(kind, ["final", "atomic"]);
                let hint = hint.unwrap_or_else(|| {
                    "use \"final\" for a final state, or omit `type`".to_owned()
                });
                self.report.error(found.item.span, &path, message, Some(hint));
            }
        }
        false
    }
}

pub(crate) fn description(members: &[Member], path: &str, report: &mut Report) -> Option<String> {
    let found = find(members, "description")?;
    let path = join(path, "description");
    let text = string(&found.item, &path, report)?;
    if text.len() > MAX_DESCRIPTION_BYTES {
        let message = format!(
            "description is too long: {} bytes (limit {MAX_DESCRIPTION_BYTES})",
            text.len()
        );
        report.error(found.item.span, &path, message, None);
    }
    (!text.is_empty()).then(|| text.to_owned())
}

fn tags(members: &[Member], path: &str, report: &mut Report) -> Vec<String> {
    let Some(found) = find(members, "tags") else { return Vec::new() };
    let path = join(path, "tags");
    let Value::Array(items) = &found.item.value else {
        type_mismatch(&found.item, &path, "an array of strings", report);
        return Vec::new();
    };
    if items.len() > MAX_TAGS {
        let message = format!("too many tags: {} (limit {MAX_TAGS})", items.len());
        report.error(found.key_span, &path, message, None);
    }
    let mut seen = BTreeSet::new();
    for (index, item) in items.iter().enumerate() {
        let path = format!("{path}[{index}]");
        let Some(tag) = string(item, &path, report) else { continue };
        if tag.is_empty() || tag.len() > MAX_NAME_BYTES {
            let message =
                format!("a tag must be 1 to {MAX_NAME_BYTES} bytes long, found {}", tag.len());
            report.error(item.span, &path, message, None);
        } else if !seen.insert(tag) {
            report.error(item.span, &path, format!("duplicate tag {}", quoted(tag)), None);
        }
    }
    items
        .iter()
        .filter_map(
            |item| if let Value::String(tag) = &item.value { Some(tag.clone()) } else { None },
        )
        .collect()
}

pub(crate) fn meta(members: &[Member], path: &str, report: &mut Report) -> Option<Value> {
    let found = find(members, "meta")?;
    let content = object(&found.item, &join(path, "meta"), report)?;
    check_reserved_keys(&found.item, &join(path, "meta"), report);
    (!content.is_empty()).then(|| found.item.value.clone())
}

/// The API returns definitions as `serde_json::Value`, which would misread these keys.
fn check_reserved_keys(item: &Item, path: &str, report: &mut Report) {
    if let Value::Array(items) = &item.value {
        items.iter().for_each(|item| check_reserved_keys(item, path, report));
    } else if let Value::Object(members) = &item.value {
        for member in members {
            if member.key.starts_with(quorate_api::strict::RESERVED_KEY_PREFIX) {
                report.error(
                    member.key_span,
                    path,
                    format!("reserved key {}", quoted(&member.key)),
                    None,
                );
            }
            check_reserved_keys(&member.item, path, report);
        }
    }
}

pub(crate) fn named(name: &str, span: Span, path: &str, report: &mut Report) -> bool {
    match check_name(name) {
        Ok(()) => true,
        Err(error) => {
            report.error(span, path, error.to_string(), None);
            false
        }
    }
}

/// The position at which missing top-level keys are reported: the start of the document.
fn root_span(root: &Item) -> Span {
    Span { start: root.span.start, end: root.span.start }
}
