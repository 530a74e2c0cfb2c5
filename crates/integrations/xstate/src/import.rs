//! From an XState config to a definition.
//!
//! Every error here goes with a mark in the output that the checker refuses: a key `TODO`, or a
//! string that starts with `TODO:` where an expression or a target belongs.

use std::collections::{BTreeMap, BTreeSet};

use quorate_definition::internal::{
    Item, Member, Report, SCHEDULE_KEYS, Value, canonical, duration_ms, find, format_duration,
    join, object,
};
use quorate_definition::{MAX_SOURCE_BYTES, Span, check_event, check_name, quoted};

use crate::invoke::{actor_name, constant_input, unique_name};
use crate::regions::{check_order, state_in_argument, state_test, wrap_parallel_root};
use crate::table::{
    FUNCTION_MARKER, Table, as_list, as_object, as_str, get, get_bool, get_object, get_str,
    is_blank, text,
};
use crate::tree::{Names, ROOT, Tree};
use crate::{Version, context, too_large};

/// The keys of a state that are converted.
const STATE_KEYS: [&str; 16] = [
    "id",
    "type",
    "initial",
    "description",
    "tags",
    "meta",
    "entry",
    "exit",
    "onEntry",
    "onExit",
    "on",
    "after",
    "always",
    "onDone",
    "invoke",
    "states",
];
/// The keys of a state's `meta.quorate` that cannot be copied to the state as they are.
const SPECIAL_SAVED_KEYS: [&str; 9] =
    ["context", "delays", "after", "timeout", "on", "machines", "entry", "exit", "invocations"];
const TRANSITION_KEYS: [&str; 9] =
    ["target", "guard", "cond", "in", "actions", "reenter", "internal", "description", "meta"];
/// Options of XState 4 that select the behavior of XState 5.
const V4_OPTIONS: [&str; 2] = ["predictableActionArguments", "preserveActionOrder"];
/// Declarations of types, which have no effect in XState.
const TYPE_KEYS: [&str; 4] = ["types", "schemas", "schema", "tsTypes"];

/// Converts a config. Returns `None` if it is refused.
pub(crate) fn definition(
    mut root: Item,
    name: &str,
    version: Option<Version>,
    report: &mut Report,
) -> Option<Item> {
    let had_timer_lists = key_timers_by_delay(&mut root);
    let was_parallel = wrap_parallel_root(&mut root);
    let root = &root;
    let members = object(root, "", report)?;
    if let (Some(found), Some(_)) = (find(members, "transitions"), find(members, "order")) {
        let message = "this is the output of `JSON.stringify(machine)`, which loses `always` \
                       and inline guards";
        let hint =
            Some("export `machine.config` instead, as `quorate convert --help` shows".to_owned());
        report.error(found.key_span, "transitions", message, hint);
        return None;
    } else if let (Some(found), Some(_)) = (find(members, "format"), find(members, "machine")) {
        let hint = Some("use `--to xstate` to convert it to XState".to_owned());
        report.error(found.key_span, "format", "this is already a Quorate definition", hint);
        return None;
    }
    let mut tree = Tree::new(root, report)?;
    if was_parallel {
        tree.expose_regions();
    }
    let saved = saved(members);
    let (fields, field_names) =
        context::import(get_object(members, "context"), get_object(saved, "context"), report);
    let events = tree.nodes.iter().flat_map(|node| get_object(node.members, "on"));
    let delays = get_object(saved, "delays").iter().map(|delay| (delay.key.as_str(), &delay.item));
    let invocations = tree.nodes.iter().filter_map(|node| get(node.members, "invoke"));
    let actors = invocations.flat_map(as_list).filter_map(as_object).filter_map(actor_name);
    let mut importer = Importer {
        tree: &tree,
        version: version
            .or(had_timer_lists.then_some(Version::V4))
            .or_else(|| detect_version(&tree)),
        events: Names::new(events.map(|event| event.key.as_str()), is_descriptor),
        tasks: Names::new(actors, |name| check_name(name).is_ok()),
        fields: field_names,
        delays: delays.collect(),
        lifted: BTreeMap::new(),
        repeated_bytes: 0,
        report,
    };
    let mut out = importer.header(members, name);
    let mut body = importer.state(ROOT);
    if importer.repeated_bytes > MAX_SOURCE_BYTES {
        return too_large("the definition", MAX_SOURCE_BYTES, report);
    }
    let position = |key: &str| body.members.iter().position(|member| member.key == key);
    let rest = ["events", "tasks", "states"].into_iter().filter_map(position).min();
    let rest = rest.unwrap_or(body.members.len());
    out.members.extend(body.members.drain(..rest));
    out.nest("context", fields);
    out.members.append(&mut body.members);
    Some(out.item())
}

/// Rewrites `after: [{delay: 1000, …}]` of XState 4 as `after: {1000: […]}`, in a state and its
/// descendants. Returns whether there was such a list.
fn key_timers_by_delay(state: &mut Item) -> bool {
    let Value::Object(members) = &mut state.value else { return false };
    let mut found = false;
    for Member { key, item, .. } in members {
        if let ("states", Value::Object(children)) = (key.as_str(), &mut item.value) {
            children.iter_mut().for_each(|child| found |= key_timers_by_delay(&mut child.item));
        } else if key == "after"
            && let Some(timers) = timers_by_delay(item)
        {
            *item = timers.item();
            found = true;
        }
    }
    found
}

fn timers_by_delay(list: &Item) -> Option<Table> {
    let Value::Array(items) = &list.value else { return None };
    let mut timers = Table::new(list.span);
    let mut positions = BTreeMap::new();
    for item in items {
        let mut rest = Table { members: as_object(item)?.to_vec(), span: item.span };
        let delay = rest.members.remove(rest.members.iter().position(|it| it.key == "delay")?).item;
        let position = *positions.entry(describe(&delay)).or_insert_with_key(|key| {
            timers.put(key, Item { value: Value::Array(Vec::new()), span: delay.span });
            timers.members.len() - 1
        });
        if let Value::Array(transitions) = &mut timers.members[position].item.value {
            transitions.push(rest.item());
        }
    }
    Some(timers).filter(|_| !items.is_empty())
}

/// What kind of key a transition is under.
#[derive(Copy, Clone, PartialEq, Eq)]
enum Trigger {
    Event,
    Timeout,
    Other,
}

/// The parts of a transition that decide which states it enters again.
#[derive(Copy, Clone)]
struct Edge {
    source: usize,
    target: usize,
    trigger: Trigger,
    /// The value of `reenter`, or the opposite of `internal`.
    asked: Option<bool>,
    /// Whether the target starts with a dot.
    is_relative: bool,
}

/// The copies that `export` made of the transitions with `from` for one event. By position in the
/// list and content: the transition, and the paths of the states that have a copy.
type Copies = BTreeMap<(usize, String), (Table, Vec<Item>)>;

struct Importer<'a, 'r> {
    tree: &'a Tree<'a>,
    /// `None` if neither the user nor the config names the version of XState.
    version: Option<Version>,
    events: Names,
    tasks: Names,
    fields: Names,
    delays: BTreeMap<&'a str, &'a Item>,
    /// By the state that declared them, and by event.
    lifted: BTreeMap<usize, BTreeMap<String, Copies>>,
    /// The size of the paths and delays that were written out where the config has short
    /// references. The conversion stops when they alone exceed the size of a definition.
    repeated_bytes: usize,
    report: &'r mut Report,
}

impl Importer<'_, '_> {
    fn header(&mut self, members: &[Member], name: &str) -> Table {
        let mut out = Table::new(Span::default());
        let span = get(members, "id").map_or(Span::default(), |id| id.span);
        let mut names = Names::new(std::iter::empty(), |name| check_name(name).is_ok());
        let id = get_str(members, "id").filter(|id| *id != "(machine)").unwrap_or(name);
        out.set("format", Value::Int(1));
        out.put("machine", text(&names.get("machine", id, span, "id", self.report), span));
        let version = get(members, "version").map(|version| {
            describe(version).parse().ok().filter(|number| *number >= 1).unwrap_or_else(|| {
                let message = "replaced the version by 1, because it is not a positive integer";
                self.report.warning(version.span, "version", message, None);
                1
            })
        });
        out.set("version", Value::Int(version.unwrap_or(1)));
        out
    }

    fn state(&mut self, index: usize) -> Table {
        let tree = self.tree;
        let node = &tree.nodes[index];
        let members = node.members;
        let place = node.place.as_str();
        let span = node.item.span;
        let mut out = Table::new(span);
        let mut todo = Table::new(span);
        if object(node.item, place, self.report).is_none() {
            todo.put("state", node.item.clone());
        }
        // The children come first, because they may hand transitions to this state.
        let mut states = Table::new(span);
        for child in &node.children {
            states.put(&tree.nodes[*child].name, self.state(*child).item());
        }
        for member in members {
            self.other_key(index, member, &mut todo);
        }
        if let Some(kind) = find(members, "type") {
            match as_str(&kind.item) {
                Some("atomic" | "compound") => {}
                Some("final") if index != ROOT => out.put("type", kind.item.clone()),
                Some("parallel") if index != ROOT => {
                    check_order(tree, index, self.report);
                    out.put("type", kind.item.clone());
                }
                _ => self.unsupported(kind, place, &mut todo),
            }
        }
        // XState ignores the `initial` of a parallel state.
        if let Some(initial) = find(members, "initial").filter(|_| !tree.is_parallel(index)) {
            let long = as_object(&initial.item).filter(|members| members.len() == 1);
            let key = long.map_or(as_str(&initial.item), |members| get_str(members, "target"));
            match key.and_then(|key| node.by_key.get(key)) {
                Some(child) => {
                    out.put("initial", text(&tree.nodes[*child].name, initial.item.span))
                }
                None => self.unsupported(initial, place, &mut todo),
            }
        }
        out.copy(members, &["description"]);
        if let Some(tags) = get(members, "tags").filter(|tags| !is_blank(tags)) {
            out.put("tags", Item { value: Value::Array(as_list(tags).to_vec()), span: tags.span });
        }
        self.meta(members, place, &SPECIAL_SAVED_KEYS, &mut out);
        for keys in [["entry", "onEntry"], ["exit", "onExit"]] {
            let found = keys.iter().filter_map(|key| find(members, key));
            let assignments = found.flat_map(|found| self.actions(found, place));
            let effects = get(saved(members), keys[0]).cloned();
            out.list(keys[0], assignments.chain(effects).collect());
        }
        self.invocations(index, &mut out, &mut todo);
        let on = self.handlers(index);
        out.nest("on", on);
        self.timers(index, &mut out);
        let eventless = find(get_object(members, "on"), "").map(|found| (found, join(place, "on")));
        let mut always = Vec::new();
        let own = find(members, "always").map(|found| (found, place.to_owned()));
        for (found, place) in own.into_iter().chain(eventless) {
            always.extend(self.transitions(index, found, &place, Trigger::Other));
        }
        out.list("always", short(always));
        if let Some(found) = find(members, "onDone") {
            out.list("onDone", short(self.transitions(index, found, place, Trigger::Other)));
        }
        out.nest("TODO", todo);
        out.nest("states", states);
        out
    }

    /// Reports a key of a state unless it is converted or has no effect.
    fn other_key(&mut self, index: usize, member: &Member, todo: &mut Table) {
        let key = member.key.as_str();
        let place = &self.tree.nodes[index].place;
        let is_root = index == ROOT;
        let is_converted = if ["on", "after", "states"].contains(&key)
            || is_root && key == "context"
        {
            as_object(&member.item).is_some()
        } else {
            STATE_KEYS.contains(&key) || is_root && (key == "version" || V4_OPTIONS.contains(&key))
        };
        let may_be_blank = ["on", "after", "context", "history", "activities"];
        if is_root && TYPE_KEYS.contains(&key) {
            if !is_blank(&member.item) {
                let hint = Some("declare types under `context` and `events`".to_owned());
                self.report.warning(member.key_span, key, format!("left out `{key}`"), hint);
            }
        } else if !(is_converted || may_be_blank.contains(&key) && is_blank(&member.item)) {
            self.unsupported(member, place, todo);
        }
    }

    /// Reports a member that has no equivalent, and keeps it under `TODO`.
    fn unsupported(&mut self, member: &Member, place: &str, todo: &mut Table) {
        let (message, hint) = match (member.key.as_str(), as_str(&member.item)) {
            ("type", Some("history")) | ("history", _) => (
                "history states are not supported".to_owned(),
                "store the previous state in the context, and return to it with guards",
            ),
            ("output" | "data", _) => (
                format!("`{}` is not supported", member.key),
                "assign the result to the context, which `quorate wait` returns",
            ),
            ("onSnapshot", _) => (
                "`onSnapshot` is not supported".to_owned(),
                "let the handler of the task report its progress, or propose an event",
            ),
            ("initial", Some(name)) => {
                (format!("unknown initial state {}", quoted(name)), "name a child of this state")
            }
            (key, _) => (format!("cannot convert {}", quoted(key)), "it is kept under `TODO`"),
        };
        let place = join(place, &member.key);
        // These keys determine the shape of the chart, so they are more than a gap to fill in.
        if ["type", "history", "initial", "states"].contains(&member.key.as_str()) {
            self.report.error(member.key_span, &place, message, Some(hint.into()));
        } else {
            self.report.todo(member.key_span, &place, message, Some(hint.into()));
        }
        todo.members.push(member.clone());
    }

    /// Copies `meta`, and restores the keys that `export` saved in it, other than the `special`
    /// ones.
    fn meta(&mut self, members: &[Member], place: &str, special: &[&str], out: &mut Table) {
        let Some(found) = get(members, "meta") else { return };
        let mut meta = Table::new(found.span);
        match as_object(found) {
            Some(all) => {
                let is_own = |key: &&Member| key.key != "quorate" || as_object(&key.item).is_none();
                meta.members.extend(all.iter().filter(is_own).cloned());
            }
            None => {
                let message = "moved to `meta.value`, because `meta` must be a table";
                self.report.warning(found.span, &join(place, "meta"), message, None);
                meta.put("value", found.clone());
            }
        }
        for member in saved(members) {
            if member.key == "meta" {
                meta.put("quorate", member.item.clone());
            } else if !special.contains(&member.key.as_str()) {
                out.members.push(member.clone());
            }
        }
        out.nest("meta", meta);
    }

    /// Converts `on`.
    fn handlers(&mut self, index: usize) -> Table {
        let node = &self.tree.nodes[index];
        let place = join(&node.place, "on");
        let mut all = Vec::new();
        for member in get_object(node.members, "on").iter().filter(|on| !on.key.is_empty()) {
            let key = &member.key;
            let span = member.key_span;
            let here = join(&place, &member.key);
            let event = self.events.get("event", key, span, &here, self.report);
            if key == "*" {
                self.tree.check_wildcard(index, span, &here, self.report);
            } else if key.contains('*') && !is_descriptor(key) {
                let message = "this is not a wildcard, either in XState or in Quorate";
                let hint = Some("a wildcard is `*`, or ends in `.*`".to_owned());
                self.report.warning(span, &here, message, hint);
            } else if ["xstate.", "done.state.", "done.invoke.", "error.platform"]
                .iter()
                .any(|prefix| key.starts_with(prefix))
            {
                let message = "XState raises this event itself; in Quorate it must be proposed";
                self.report.warning(span, &here, message, None);
            }
            if as_list(&member.item).is_empty() {
                let hint = Some("to ignore the event, write `{\"actions\": []}`".to_owned());
                self.report.warning(span, &here, "left out `[]`, which handles nothing", hint);
            }
            let mut transitions = Vec::new();
            for (item, here) in alternatives(member, &place) {
                match self.declarer(index, item) {
                    Some((declarer, position)) => {
                        let copy = self.transition(declarer, index, item, &here, Trigger::Event);
                        let content = canonical(&copy.clone().item().value);
                        let lifted = self.lifted.entry(declarer).or_default();
                        let copies = lifted.entry(event.clone()).or_default();
                        let (_, from) = copies.entry((position, content)).or_insert((copy, vec![]));
                        self.repeated_bytes += node.path.len();
                        from.push(text(&node.path, span));
                    }
                    None => {
                        transitions.push(self.transition(
                            index,
                            index,
                            item,
                            &here,
                            Trigger::Event,
                        ));
                    }
                }
            }
            all.push((event, transitions));
        }
        let mut lifted = self.lifted.remove(&index).unwrap_or_default();
        let mut on = Table::new(node.item.span);
        for (event, own) in all {
            let copies = lifted.remove(&event).unwrap_or_default();
            on.list(&event, handler(own, copies, self.report));
        }
        for (event, copies) in lifted {
            on.list(&event, handler(Vec::new(), copies, self.report));
        }
        // These are the deferred events, which XState cannot express.
        on.members.extend(get_object(saved(node.members), "on").iter().cloned());
        on
    }

    /// If `item` is a copy of a transition with `from`: the ancestor that declared it, and its
    /// position in that list.
    fn declarer(&self, index: usize, item: &Item) -> Option<(usize, usize)> {
        let from = get_object(saved(as_object(item)?), "from");
        let declarer = self.tree.descend(ROOT, get_str(from, "state")?)?;
        let Value::Int(position) = get(from, "index")?.value else { return None };
        let is_ancestor = declarer != index && self.tree.is_within(index, declarer);
        let is_affordable = self.repeated_bytes <= MAX_SOURCE_BYTES;
        (is_ancestor && is_affordable).then_some((declarer, usize::try_from(position).ok()?))
    }

    /// Converts the `invoke` of a state. What cannot be converted goes to `todo`.
    fn invocations(&mut self, index: usize, out: &mut Table, todo: &mut Table) {
        let node = &self.tree.nodes[index];
        let found = find(node.members, "invoke");
        let mut converted = Vec::new();
        let mut rest = Vec::new();
        let mut names = BTreeSet::new();
        for (item, place) in found.iter().flat_map(|found| alternatives(found, &node.place)) {
            if as_object(item).is_some() {
                converted.push(self.invocation(index, item, &place, &mut names).item());
            } else {
                let hint = "it is kept under `TODO`".to_owned();
                self.report.todo(item.span, &place, "cannot convert \"invoke\"", Some(hint));
                rest.push(item.clone());
            }
        }
        for lost in get_object(saved(node.members), "invocations") {
            if !names.contains(&lost.key) {
                let message = format!(
                    "left out the `undo` of {}, which is not invoked here",
                    quoted(&lost.key)
                );
                let hint =
                    Some("rename it to the `id` of an invocation, or else its `src`".to_owned());
                self.report.warning(lost.key_span, &join(&node.place, "meta"), message, hint);
            }
        }
        self.tree.check_on_done(index, self.report);
        out.list("invoke", converted);
        todo.list("invoke", rest);
    }

    fn invocation(
        &mut self,
        index: usize,
        item: &Item,
        place: &str,
        names: &mut BTreeSet<String>,
    ) -> Table {
        let members = as_object(item).unwrap_or_default();
        let mut out = Table::new(item.span);
        let mut todo = Table::new(item.span);
        let actor = actor_name(members);
        let name = actor.or(get_str(members, "id")).unwrap_or(&self.tree.nodes[index].path);
        let task = self.tasks.get("task", name, item.span, place, self.report);
        // A config has only the names of its actors, so the user says which of them are machines.
        let machines = get(saved(self.tree.nodes[ROOT].members), "machines").map(as_list);
        let is_machine = machines.unwrap_or_default().iter().any(|it| as_str(it) == Some(name));
        out.put(if is_machine { "machine" } else { "task" }, text(&task, item.span));
        // The ids that XState and its editor generate are not valid names, and mean nothing.
        // `export` appends `@` and the state to a name that several states use.
        let id = get_str(members, "id").and_then(|id| id.split('@').next());
        let id = id.filter(|id| check_name(id).is_ok());
        let name = unique_name(id.unwrap_or(&task), names);
        if name != task {
            out.put("name", text(&name, item.span));
        }
        let invocations = get_object(saved(self.tree.nodes[index].members), "invocations");
        out.members.extend(get_object(invocations, &name).iter().cloned());
        if actor.is_none() {
            let hint =
                format!("move its code to a handler of the task {task:?}, and remove `TODO`");
            self.report.todo(item.span, place, "this actor is defined inline", Some(hint));
            todo.put("src", get(members, "src").cloned().unwrap_or_else(|| text("", item.span)));
        }
        for member in members {
            match member.key.as_str() {
                // Only actions use `systemId`, and actions are reported separately.
                "src" | "id" | "systemId" => {}
                "input" => out.put("input", self.input(&member.item, &join(place, "input"))),
                key @ ("onDone" | "onError") => {
                    out.list(key, short(self.transitions(index, member, place, Trigger::Other)));
                }
                _ if is_blank(&member.item) => {}
                _ => self.unsupported(member, place, &mut todo),
            }
        }
        out.nest("TODO", todo);
        out
    }

    fn input(&mut self, input: &Item, place: &str) -> Item {
        cel(input).cloned().or_else(|| constant_input(input)).unwrap_or_else(|| {
            let message = "this input is a JavaScript function, or is not an object";
            let hint = "replace its `TODO` by expressions, or remove `input` to pass the context";
            self.report.todo(input.span, place, message, Some(hint.to_owned()));
            Table::new(input.span).with("TODO", text(&describe(input), input.span)).item()
        })
    }

    /// Converts `after` to `after`, `timeout` and `onTimeout`.
    fn timers(&mut self, index: usize, out: &mut Table) {
        let node = &self.tree.nodes[index];
        let timers = get_object(node.members, "after");
        let saved = saved(node.members);
        let place = join(&node.place, "after");
        let timeout = get_str(saved, "timeout");
        if let Some(found) = get(saved, "timeout")
            && timeout.is_none_or(|key| find(timers, key).is_none())
        {
            let message = "left out `timeout`, which names no key of `after`";
            self.report.warning(found.span, &join(&node.place, "meta"), message, None);
        }
        let spellings = get_object(saved, "after").iter();
        let spellings: BTreeMap<_, _> =
            spellings.filter_map(|key| Some((&key.key, as_str(&key.item)?))).collect();
        let mut names = Names::new(timers.iter().map(|timer| timer.key.as_str()), is_timer_name);
        let mut after = Table::new(node.item.span);
        for member in timers {
            let span = member.key_span;
            let here = join(&place, &member.key);
            let is_timeout = timeout == Some(&member.key);
            let trigger = if is_timeout { Trigger::Timeout } else { Trigger::Other };
            let mut transitions = self.transitions(index, member, &place, trigger);
            if transitions.is_empty() {
                self.report.warning(span, &here, "left out a timer without transitions", None);
                continue;
            }
            let spelling = spellings.get(&member.key).map(|key| (*key).to_owned());
            let is_duration = |key: &String| key.starts_with(|c: char| c.is_ascii_digit());
            let duration = spelling.clone().filter(is_duration);
            if let Some(duration) = duration.or_else(|| self.duration(member, &here)) {
                if is_timeout {
                    out.put("timeout", text(&duration, span));
                    out.list("onTimeout", short(transitions));
                } else {
                    after.list(&duration, short(transitions));
                }
                continue;
            }
            let mut timer = self.delay(member, &here);
            if is_timeout {
                out.put("timeout", timer.members.remove(0).item);
                out.list("onTimeout", short(transitions));
                continue;
            }
            match &mut transitions[..] {
                [only] => timer.members.append(&mut only.members),
                _ => timer.list("transitions", transitions.into_iter().map(Table::item).collect()),
            }
            let name = spelling
                .unwrap_or_else(|| names.get("delay", &member.key, span, &here, self.report));
            after.put(&name, timer.item());
        }
        out.nest("after", after);
    }

    /// The duration that a key of `after` stands for, unless it names a delay.
    fn duration(&mut self, timer: &Member, place: &str) -> Option<String> {
        let key = timer.key.as_str();
        if let Ok(ms) = key.parse::<u64>() {
            return Some(format_duration(ms));
        }
        duration_ms(key).filter(|_| !self.delays.contains_key(key))?;
        let message =
            "read as a duration; XState 5 fires it immediately unless a delay has this name";
        self.report.warning(timer.key_span, place, message, None);
        Some(key.to_owned())
    }

    /// Looks up a named delay. Returns its schedule: one of the [`SCHEDULE_KEYS`], and any `zone`.
    fn delay(&mut self, timer: &Member, place: &str) -> Table {
        let table = Table::new(timer.item.span);
        let known = self.delays.get(timer.key.as_str()).and_then(|delay| as_object(delay));
        let known = known.unwrap_or_default();
        let ms = get(known, "ms").and_then(|ms| Some((describe(ms).parse::<u64>().ok()?, ms.span)));
        let schedule = SCHEDULE_KEYS.into_iter().find_map(|key| Some((key, get(known, key)?)));
        let zone = find(known, "zone").filter(|_| get(known, "cron").is_some());
        let understood = usize::from(ms.is_some())
            + usize::from(zone.is_some())
            + usize::from(schedule.is_some());
        if known.len() == understood && self.repeated_bytes <= MAX_SOURCE_BYTES {
            let fixed = schedule
                .filter(|(key, _)| matches!(*key, "delay" | "every"))
                .and_then(|(_, it)| fixed_ms(it));
            // In XState, `ms` is what counts.
            if let Some((ms, span)) = ms.filter(|(ms, _)| fixed != Some(*ms)) {
                if let Some((key, _)) = schedule {
                    let message = format!("used `ms` and left out `{key}`, because they differ");
                    let hint = Some(format!("remove `ms` to use `{key}`"));
                    self.report.warning(span, place, message, hint);
                }
                return table.with("delay", text(&format_duration(ms), span));
            } else if let Some((key, schedule)) = schedule {
                self.repeated_bytes += canonical(&schedule.value).len();
                self.repeated_bytes += zone.map_or(0, |zone| canonical(&zone.item.value).len());
                let mut table = table.with(key, schedule.clone());
                table.members.extend(zone.cloned());
                return table;
            }
        }
        let hint = "replace its `TODO` by a duration or an expression";
        let delay = self.code("delay", &text(&timer.key, timer.key_span), place, hint);
        table.with("delay", text(&format!("TODO: {delay}"), timer.key_span))
    }

    fn transitions(
        &mut self,
        source: usize,
        member: &Member,
        place: &str,
        trigger: Trigger,
    ) -> Vec<Table> {
        let all = alternatives(member, place);
        all.map(|(item, place)| self.transition(source, source, item, &place, trigger)).collect()
    }

    /// Converts a transition of `source`, to be written in `declarer`.
    fn transition(
        &mut self,
        declarer: usize,
        source: usize,
        item: &Item,
        place: &str,
        trigger: Trigger,
    ) -> Table {
        let mut out = Table::new(item.span);
        let mut todo = Table::new(item.span);
        let members = as_object(item).unwrap_or_default();
        if is_empty_object(item) {
            let message = "this transition is empty; `JSON.stringify` may have lost its functions";
            let hint =
                "export the config as `quorate convert --help` shows, or write `{\"actions\": []}`";
            self.report.warning(item.span, place, message, Some(hint.to_owned()));
        }
        for member in members {
            let is_flag = ["reenter", "internal"].contains(&member.key.as_str());
            if !TRANSITION_KEYS.contains(&member.key.as_str())
                || is_flag && !matches!(member.item.value, Value::Bool(_))
                || member.key == "cond" && get(members, "guard").is_some()
            {
                self.unsupported(member, place, &mut todo);
            }
        }
        let written = if as_object(item).is_some() { get(members, "target") } else { Some(item) };
        let written = written.filter(|item| !as_list(item).is_empty() && as_str(item) != Some(""));
        let target = written.and_then(|written| self.target(source, written, place));
        if let Some(written) = written {
            let spelled = match target {
                _ if self.repeated_bytes > MAX_SOURCE_BYTES => String::new(),
                Some(target) => self.tree.spell_for_quorate(declarer, target),
                None => format!("TODO: {}", describe(written)),
            };
            self.repeated_bytes += spelled.len();
            out.put("target", text(&spelled, written.span));
        }
        let guard = find(members, "guard").or(find(members, "cond"));
        let mut guard = guard.map(|guard| self.guard(&guard.item, &join(place, &guard.key)));
        if let Some(value) = get(members, "in") {
            // XState 4 looks up a state value in the grandparent of the source.
            let scope = self.tree.ancestors(source).nth(2).unwrap_or(ROOT);
            let test = self.state_test(scope, value, &join(place, "in"));
            let both = match guard.as_ref().and_then(as_str) {
                Some(mark) if mark.starts_with("TODO:") => format!("{mark} && {test}"),
                Some(condition) => format!("{test} && ({condition})"),
                None => test,
            };
            guard = Some(text(&both, value.span));
        }
        out.list("guard", guard.into_iter().collect());
        if let Some(actions) = find(members, "actions") {
            out.list("assign", self.actions(actions, place));
        }
        let asked = get_bool(members, "reenter").or(get_bool(members, "internal").map(|is| !is));
        if source == ROOT
            && target.is_some()
            && asked == Some(true)
            && self.tree.declares(ROOT, &["entry", "exit", "after", "invoke"])
        {
            let message = "the machine itself cannot be entered again";
            let hint =
                Some("move its actions, timers and invocations to a parent state".to_owned());
            self.report.error(item.span, place, message, hint);
            todo.set("reenter", Value::Bool(true));
        }
        let reenter = match target {
            Some(target) if trigger == Trigger::Timeout && source != ROOT => {
                if asked != Some(true) && self.tree.is_within(target, source) {
                    let message = "in Quorate, `onTimeout` always enters its state again";
                    self.report.warning(item.span, place, message, None);
                }
                false
            }
            Some(target) => {
                let first = written.and_then(|written| as_str(as_list(written).first()?));
                let is_relative = first.is_some_and(|target| target.starts_with('.'));
                self.reenters(
                    Edge { source, target, trigger, asked, is_relative },
                    item.span,
                    place,
                )
            }
            None => false,
        };
        if get_bool(saved(members), "reenter").unwrap_or(reenter) {
            out.set("reenter", Value::Bool(true));
        }
        out.copy(members, &["description"]);
        let special: &[&str] = if declarer == source { &["reenter"] } else { &["reenter", "from"] };
        self.meta(members, place, special, &mut out);
        out.nest("TODO", todo);
        out
    }

    fn guard(&mut self, guard: &Item, place: &str) -> Item {
        if let Some(value) = state_in_argument(guard) {
            return text(&self.state_test(ROOT, value, place), guard.span);
        }
        cel(guard).filter(|expr| as_str(expr).is_some()).cloned().unwrap_or_else(|| {
            let code = self.code("guard", guard, place, "replace its `TODO` by an expression");
            text(&format!("TODO: {code}"), guard.span)
        })
    }

    /// Converts the value of `in` or `stateIn` to an expression.
    fn state_test(&mut self, scope: usize, value: &Item, place: &str) -> String {
        if self.repeated_bytes > MAX_SOURCE_BYTES {
            return String::new();
        }
        let test = state_test(self.tree, scope, value).unwrap_or_else(|| {
            let message = format!("unknown state {}", quoted(&describe(value)));
            let hint = "replace its `TODO` by an expression, such as `stateIn('Parent.Child')`";
            self.report.todo(value.span, place, message, Some(hint.to_owned()));
            format!("TODO: in {}", describe(value))
        });
        self.repeated_bytes += test.len();
        test
    }

    /// Returns whether a transition needs `reenter`. Warns if that is a guess, or if no definition
    /// can behave as XState 4 does.
    fn reenters(&mut self, edge: Edge, span: Span, place: &str) -> bool {
        let Edge { source, target, asked, .. } = edge;
        let tree = self.tree;
        // In XState 4, only a target that starts with a dot is internal by default.
        let is_external_in_v4 = asked.unwrap_or(!edge.is_relative);
        let (in_v4, in_v5) = if source == ROOT {
            // XState 5 leaves every state in a transition of the root, even the target.
            let can_be_active = !tree.ends_the_instance(target);
            (can_be_active && is_external_in_v4, can_be_active)
        } else {
            (is_external_in_v4 && tree.is_within(target, source), asked == Some(true))
        };
        let restarted = if is_external_in_v4 { None } else { self.restarted_descendant(edge) };
        match (self.version, restarted) {
            (Some(Version::V4), Some(state)) => {
                let message = format!(
                    "if {} is already active, XState 4 stays in it, but Quorate enters it again",
                    quoted(&tree.nodes[state].path)
                );
                let hint = "to stay, give that state a transition for this case without a target";
                self.report.warning(span, place, message, Some(hint.to_owned()));
            }
            (None, _) if in_v4 != in_v5 || restarted.is_some() => {
                let message = "assumed XState 5; in XState 4, this transition restarts other \
                               timers and actions";
                let hint = "pass `--xstate-version 4` or `--xstate-version 5`";
                self.report.warning(span, place, message, Some(hint.to_owned()));
            }
            _ => {}
        }
        if self.version == Some(Version::V4) { in_v4 } else { in_v5 }
    }

    /// Finds a state with timers or actions that a transition without `reenter` enters even if it
    /// is active. An internal transition of XState 4 does not.
    fn restarted_descendant(&self, edge: Edge) -> Option<usize> {
        let Edge { source, target, trigger, .. } = edge;
        let tree = self.tree;
        if !tree.is_within(target, source) || tree.ends_the_instance(target) {
            return None;
        }
        // An event of the root does not re-enter a target that is already active.
        let spared = (source == ROOT && trigger == Trigger::Event).then_some(target);
        let entered =
            tree.ancestors(tree.initial_leaf(target)).take_while(|state| *state != source);
        let keys = ["entry", "exit", "onEntry", "onExit", "after", "invoke"];
        entered.filter(|state| Some(*state) != spared).find(|state| tree.declares(*state, &keys))
    }

    fn target(&mut self, source: usize, written: &Item, place: &str) -> Option<usize> {
        let tree = self.tree;
        let (message, hint) = match as_list(written) {
            [only] => match as_str(only).and_then(|target| tree.xstate_target(source, target)) {
                Some(ROOT) => {
                    let root = &tree.nodes[ROOT];
                    let initial = get_str(root.members, "initial");
                    match initial.and_then(|key| root.by_key.get(key)) {
                        Some(initial) if source == ROOT => return Some(*initial),
                        _ => ("the machine itself cannot be a target".to_owned(), "name a state"),
                    }
                }
                Some(target) => return Some(target),
                None => (
                    format!("unknown target state {}", quoted(&describe(only))),
                    "name a sibling, a `.child` or an `#id`",
                ),
            },
            _ => (
                "a transition cannot have several targets".to_owned(),
                "let each region handle the event, or give it an `always` with a `stateIn` guard",
            ),
        };
        self.report.error(written.span, place, message, Some(hint.to_owned()));
        None
    }

    /// Converts each action to a table of its own, because each sees the result of the one before.
    fn actions(&mut self, member: &Member, place: &str) -> Vec<Item> {
        let mut tables = Vec::new();
        for (item, place) in alternatives(member, place) {
            let mut table = Table::new(item.span);
            match cel(item).and_then(as_object) {
                Some(fields) => {
                    let name = |field: &Member| self.fields.known(&field.key).to_owned();
                    let renamed = |field: &Member| Member { key: name(field), ..field.clone() };
                    table.members.extend(fields.iter().map(renamed));
                }
                None => {
                    let hint = "replace its `TODO` by assignments, or by a `spawn` for an effect";
                    table.set("TODO", Value::String(self.code("action", item, &place, hint)));
                }
            }
            tables.push(table.item());
        }
        tables
    }

    /// Reports a reference to JavaScript code, and describes it with its parameters.
    fn code(&mut self, what: &str, item: &Item, place: &str, hint: &str) -> String {
        let members = as_object(item).unwrap_or_default();
        let name = as_str(item).or(get_str(members, "type"));
        if let Some(source) = as_str(item).and_then(|text| text.strip_prefix(FUNCTION_MARKER)) {
            let message = format!("this {what} is an inline JavaScript function");
            self.report.todo(item.span, place, message, Some(hint.to_owned()));
            return format!("{what} {source}");
        }
        let message = match name {
            Some(name) => format!("the {what} {} is implemented in JavaScript", quoted(name)),
            None => format!("this {what} has no name; JSON cannot hold an inline function"),
        };
        self.report.todo(item.span, place, message, Some(hint.to_owned()));
        let rest = members.iter().filter(|it| it.key != "type" && !is_empty_object(&it.item));
        let rest = rest.map(|it| format!(", {} {}", it.key, canonical(&it.item.value)));
        format!("{what} {}{}", name.unwrap_or("without a name"), rest.collect::<String>())
    }
}

/// The milliseconds of a `delay` that is constant.
pub(crate) fn fixed_ms(delay: &Item) -> Option<u64> {
    as_str(delay).map_or_else(|| canonical(&delay.value).parse().ok(), duration_ms)
}

/// The members of `meta.quorate`.
fn saved(members: &[Member]) -> &[Member] {
    get_object(get_object(members, "meta"), "quorate")
}

/// The items of a list or a single value, each with the keys that lead to it.
fn alternatives<'a>(
    member: &'a Member,
    place: &str,
) -> impl Iterator<Item = (&'a Item, String)> + use<'a> {
    let items = as_list(&member.item);
    let place = join(place, &member.key);
    items.iter().enumerate().map(move |(index, item)| {
        (item, if items.len() > 1 { format!("{place}[{index}]") } else { place.clone() })
    })
}

/// The `expr` of `{"type": "cel", "params": {"expr": …}}`, if there is nothing else.
fn cel(item: &Item) -> Option<&Item> {
    let members = as_object(item).filter(|members| members.len() == 2)?;
    let params = get_object(members, "params");
    get(params, "expr").filter(|_| get_str(members, "type") == Some("cel") && params.len() == 1)
}

/// The text of a string, or the JSON of any other value.
fn describe(item: &Item) -> String {
    as_str(item).map_or_else(|| canonical(&item.value), str::to_owned)
}

fn is_empty_object(item: &Item) -> bool {
    as_object(item).is_some_and(<[Member]>::is_empty)
}

/// Writes a transition that has only a target as that target.
fn short(transitions: Vec<Table>) -> Vec<Item> {
    match &transitions[..] {
        [only] if only.members.len() == 1 && only.members[0].key == "target" => {
            vec![only.members[0].item.clone()]
        }
        _ => transitions.into_iter().map(Table::item).collect(),
    }
}

/// Merges the transitions of a state for one event with those that it declares for descendants.
fn handler(own: Vec<Table>, copies: Copies, report: &mut Report) -> Vec<Item> {
    let mut all = Vec::new();
    let mut own = own.into_iter();
    for ((position, _), (mut transition, from)) in copies {
        all.extend(own.by_ref().take(position.saturating_sub(all.len())));
        transition.set("from", Value::Array(from));
        transition.members.rotate_right(1);
        all.push(transition);
    }
    all.extend(own);
    let is_note = |member: &Member| ["description", "meta"].contains(&member.key.as_str());
    match &all[..] {
        [only] if only.members.iter().all(is_note) => {
            for Member { key, key_span, .. } in &only.members {
                report.warning(
                    *key_span,
                    "",
                    format!("left out `{key}` of an ignored event"),
                    None,
                );
            }
            vec![text("ignore", only.span)]
        }
        [others @ .., last]
            if last.members.len() == 1 && get_bool(&last.members, "ignore") == Some(true) =>
        {
            others.iter().cloned().map(Table::item).chain([text("ignore", last.span)]).collect()
        }
        _ => short(all),
    }
}

/// Tells the version from keys that only one version knows.
fn detect_version(tree: &Tree<'_>) -> Option<Version> {
    let has =
        |members: &[Member], keys: &[&str]| keys.iter().any(|key| get(members, key).is_some());
    let a_transition_has = |keys: &[&str]| {
        tree.nodes.iter().any(|node| {
            let (on, after) = (get_object(node.members, "on"), get_object(node.members, "after"));
            let others = ["always", "onDone"].into_iter().filter_map(|key| find(node.members, key));
            let invocations = get(node.members, "invoke").map(as_list).unwrap_or_default();
            let outcomes = invocations.iter().filter_map(as_object).flatten();
            let outcomes = outcomes.filter(|it| it.key == "onDone" || it.key == "onError");
            let transitions = on.iter().chain(after).chain(others).chain(outcomes);
            let transitions = transitions.flat_map(|member| as_list(&member.item));
            transitions.filter_map(as_object).any(|members| has(members, keys))
        })
    };
    let has_v4_keys = |members: &[Member]| {
        has(members, &["onEntry", "onExit"]) || has(get_object(members, "on"), &[""])
    };
    let root = tree.nodes[ROOT].members;
    if has(root, &V4_OPTIONS)
        || has(root, &["schema", "tsTypes"])
        || tree.nodes.iter().any(|node| has_v4_keys(node.members))
        || a_transition_has(&["cond", "in", "internal"])
    {
        return Some(Version::V4);
    }
    (has(root, &["types"]) || a_transition_has(&["guard", "reenter"])).then_some(Version::V5)
}

fn is_descriptor(key: &str) -> bool {
    key == "*" || check_event(key.strip_suffix(".*").unwrap_or(key)).is_ok()
}

pub(crate) fn is_timer_name(key: &str) -> bool {
    check_name(key).is_ok()
        && key.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && !["timeout", "retain", "Infinity"].contains(&key)
}
