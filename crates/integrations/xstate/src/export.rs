//! From a valid definition to an XState config.

use std::collections::{BTreeMap, BTreeSet};

use quorate_definition::Span;
use quorate_definition::internal::{
    Item, Member, Report, SCHEDULE_KEYS, SEND_REJECTED_EVENT, Value, canonical, duration_ms, find,
    format_duration, is_effect, join,
};

use crate::import::{fixed_ms, is_timer_name};
use crate::table::{Table, as_list, as_object, as_str, get, get_bool, get_object, get_str, text};
use crate::tree::{ROOT, Tree};
use crate::{MAX_CONFIG_BYTES, context};

/// The keys of the machine and its states that XState can express. Any other is saved in
/// `meta.quorate`.
const STATE_KEYS: [&str; 19] = [
    "format",
    "machine",
    "version",
    "context",
    "type",
    "initial",
    "description",
    "tags",
    "meta",
    "entry",
    "exit",
    "on",
    "after",
    "timeout",
    "onTimeout",
    "always",
    "onDone",
    "invoke",
    "states",
];
/// The same for a transition, which may share its table with a timer.
const TRANSITION_KEYS: [&str; 12] = [
    "target",
    "guard",
    "assign",
    "reenter",
    "description",
    "meta",
    "from",
    "at",
    "delay",
    "every",
    "cron",
    "zone",
];
/// The keys of an invocation that are saved in `meta.quorate.invocations` of its state, under its
/// name, because an invocation has no `meta` in XState.
const SAVED_INVOCATION_KEYS: [&str; 2] = ["undo", "accumulate"];
/// Saved keys that change what an instance does, and how XState differs.
const DIFFERENCES: [(&str, &str); 12] = [
    ("streams", "XState has no streams"),
    ("append", "XState does not append this item"),
    ("send", "XState does not send this message"),
    ("spawn", "XState does not start this work"),
    ("error", "XState drops the event without this error"),
    ("tasks", "XState does not retry, limit or time out an actor, and does not validate its data"),
    ("undo", "XState does not undo this task"),
    ("compensate", "XState undoes nothing here, and never takes the `onDone` of this state"),
    ("roles", "XState lets every caller take this transition"),
    ("limit", "XState does not enforce this limit"),
    ("retain", "XState does not delete finished actors"),
    ("events", "XState does not validate payloads or fill in their defaults"),
];
/// `setTimeout` fires immediately if its delay does not fit into 32 bits.
const MAX_JAVASCRIPT_DELAY_MS: u64 = (1 << 31) - 1;

/// Converts a valid definition. Returns `None` if the config would be too large.
pub(crate) fn config(root: &Item, report: &mut Report) -> Option<Item> {
    let members = as_object(root)?;
    let tree = Tree::new(root, report)?;
    let machine = get_str(members, "machine")?;
    let mut out = Table::new(root.span).with("id", text(machine, root.span));
    out.set("version", Value::String(canonical(&get(members, "version")?.value)));
    let (values, declared) = context::export(get_object(members, "context"), report);
    out.nest("context", values);
    let mut saved = Table::new(root.span);
    saved.nest("context", declared);
    let mut exporter = Exporter {
        tree: &tree,
        machine,
        delays: Table::new(root.span),
        schedules: BTreeMap::new(),
        copies: BTreeMap::new(),
        actor_ids: BTreeSet::new(),
        repeated_bytes: 0,
        report,
    };
    out.members.append(&mut exporter.state(ROOT, saved).members);
    (exporter.repeated_bytes <= MAX_CONFIG_BYTES).then(|| out.item())
}

struct Exporter<'a, 'r> {
    tree: &'a Tree<'a>,
    machine: &'a str,
    /// The named delays, which XState shares among all states.
    delays: Table,
    /// The canonical form of each of `delays`.
    schedules: BTreeMap<String, String>,
    /// The transitions that ancestors have declared with `from`, by state and event.
    copies: BTreeMap<usize, BTreeMap<&'a str, Vec<Item>>>,
    /// The names of invocations that have become ids, which XState shares among all states.
    actor_ids: BTreeSet<String>,
    /// The size of the copies and of the targets. The conversion stops when they alone exceed the
    /// size of a config.
    repeated_bytes: usize,
    report: &'r mut Report,
}

impl<'a> Exporter<'a, '_> {
    fn state(&mut self, index: usize, mut saved: Table) -> Table {
        let tree = self.tree;
        let node = &tree.nodes[index];
        let members = node.members;
        let place = node.place.as_str();
        let span = node.item.span;
        let mut out = Table::new(span);
        if tree.is_final(index) || tree.is_parallel(index) {
            out.copy(members, &["type"]);
        }
        out.copy(members, &["initial", "description", "tags"]);
        for key in ["entry", "exit"] {
            out.list(key, self.state_actions(members, key, place, &mut saved));
        }
        match find(members, "invoke") {
            Some(found) if !as_list(&found.item).iter().all(is_single_task) => {
                let message =
                    "left out of the chart: only tasks without `forEach` can be converted";
                let hint = Some("it is kept under `meta.quorate`".to_owned());
                self.report.warning(found.key_span, &join(place, "invoke"), message, hint);
                saved.members.push(found.clone());
            }
            Some(found) => {
                let mut invocations = Table::new(span);
                let convert = |it| self.invoke(index, it, &mut invocations).item();
                out.list("invoke", as_list(&found.item).iter().map(convert).collect());
                saved.nest("invocations", invocations);
            }
            None => {}
        }
        tree.check_on_done(index, self.report);
        let on = self.handlers(index, &mut saved);
        out.nest("on", on);
        let after = self.timers(index, &mut saved);
        out.nest("after", after);
        for key in ["always", "onDone"] {
            if let Some(found) = get(members, key) {
                out.list(key, self.transitions(index, found, &join(place, key), false));
            }
        }
        let mut states = Table::new(span);
        for child in &node.children {
            states.put(&tree.nodes[*child].name, self.state(*child, Table::new(span)).item());
        }
        if tree.is_parallel(index) {
            // XState orders regions as they are written, and Quorate by name.
            states.members.sort_by(|a, b| a.key.cmp(&b.key));
        }
        out.nest("states", states);
        if index == ROOT {
            saved.nest("delays", std::mem::replace(&mut self.delays, Table::new(span)));
        }
        out.nest("meta", self.meta(members, &STATE_KEYS, place, saved));
        out
    }

    /// Converts the assignments of `entry` or `exit`, and saves its `append`, `send` and `spawn`.
    fn state_actions(
        &mut self,
        members: &[Member],
        key: &str,
        place: &str,
        saved: &mut Table,
    ) -> Vec<Item> {
        let mut actions = Vec::new();
        for table in get(members, key).map(as_list).unwrap_or_default() {
            let (effects, assignments): (Vec<_>, Vec<_>) =
                as_object(table).unwrap_or_default().iter().cloned().partition(is_effect);
            if !assignments.is_empty() {
                actions.push(cel(&Table { members: assignments, span: table.span }.item()));
            }
            effects.iter().for_each(|effect| self.warn_of_difference(effect, &join(place, key)));
            saved.nest(key, Table { members: effects, span: table.span });
        }
        actions
    }

    fn warn_of_difference(&mut self, member: &Member, place: &str) {
        if let Some((key, message)) = DIFFERENCES.iter().find(|(key, _)| *key == member.key) {
            self.report.warning(member.key_span, &join(place, key), *message, None);
        }
    }

    fn invoke(&mut self, index: usize, invoke: &Item, saved: &mut Table) -> Table {
        let members = as_object(invoke).unwrap_or_default();
        let place = join(&self.tree.nodes[index].place, "invoke");
        let task = get_str(members, "task").unwrap_or_default();
        let mut out = Table::new(invoke.span).with("src", text(task, invoke.span));
        if let Some(name) = get_str(members, "name") {
            // If two running actors had one id, the result of either would complete both.
            let id = match self.actor_ids.insert(name.to_owned()) {
                true => name.to_owned(),
                false => format!("{name}@{}", self.tree.nodes[index].path),
            };
            out.set("id", Value::String(id));
        }
        if let Some(input) = get(members, "input") {
            out.put("input", cel(input));
        }
        for key in ["onDone", "onError"] {
            if let Some(found) = get(members, key) {
                out.list(key, self.transitions(index, found, &join(&place, key), false));
            }
        }
        let mut own = Table::new(invoke.span);
        own.copy(members, &SAVED_INVOCATION_KEYS);
        own.members.iter().for_each(|member| self.warn_of_difference(member, &place));
        saved.nest(get_str(members, "name").unwrap_or(task), own);
        out
    }

    /// Returns `meta`, with `saved` and all but the `converted` keys under `quorate`.
    fn meta(
        &mut self,
        members: &[Member],
        converted: &[&str],
        place: &str,
        mut saved: Table,
    ) -> Table {
        for member in members.iter().filter(|member| !converted.contains(&member.key.as_str())) {
            self.warn_of_difference(member, place);
            saved.members.push(member.clone());
        }
        let mut meta = Table::new(Span::default());
        for member in get_object(members, "meta") {
            match member.key.as_str() {
                "quorate" => saved.put("meta", member.item.clone()),
                _ => meta.members.push(member.clone()),
            }
        }
        meta.nest("quorate", saved);
        meta
    }

    fn handlers(&mut self, index: usize, saved: &mut Table) -> Table {
        let tree = self.tree;
        let node = &tree.nodes[index];
        let mut on = Table::new(node.item.span);
        let mut deferred = Table::new(node.item.span);
        let mut inherited = self.copies.remove(&index).unwrap_or_default();
        for Member { key, key_span, item } in get_object(node.members, "on") {
            let place = join(&join(&node.place, "on"), key);
            if as_str(item) == Some("defer") {
                let hint = Some("it is kept under `meta.quorate`".to_owned());
                self.report.warning(*key_span, &place, "XState does not defer this event", hint);
                deferred.put(key, item.clone());
                continue;
            }
            if key == "*" {
                tree.check_wildcard(index, *key_span, &place, self.report);
            } else if key == SEND_REJECTED_EVENT {
                self.report.warning(*key_span, &place, "XState does not raise this event", None);
            }
            let mut own = Vec::new();
            let mut copies: BTreeMap<usize, Vec<Item>> = BTreeMap::new();
            for (position, item) in as_list(item).iter().enumerate() {
                let Some(from) = as_object(item).and_then(|members| get(members, "from")) else {
                    own.push(match as_str(item) {
                        Some("ignore") if position > 0 => final_ignore(item.span),
                        Some("ignore") => explicit(Table::new(item.span)),
                        _ => self.transition(index, None, item, &place, false),
                    });
                    continue;
                };
                let sources = as_list(from).iter().filter_map(as_str);
                for source in sources.filter_map(|path| tree.descend(ROOT, path)) {
                    if self.repeated_bytes <= MAX_CONFIG_BYTES {
                        let copy =
                            self.transition(index, Some((source, position)), item, &place, false);
                        self.repeated_bytes += canonical(&copy.value).len();
                        copies.entry(source).or_default().push(copy);
                    }
                }
            }
            for (source, mut copies) in copies {
                // The transitions of a nearer ancestor come first.
                let all = self.copies.entry(source).or_default().entry(key).or_default();
                copies.append(all);
                *all = copies;
            }
            own.extend(inherited.remove(key.as_str()).unwrap_or_default());
            on.list(key, own);
        }
        for (event, copies) in inherited {
            on.list(event, copies);
        }
        saved.nest("on", deferred);
        on
    }

    /// Converts `after` and `timeout`. Saves which key is the timeout, and the keys and durations
    /// that `import` would spell differently.
    fn timers(&mut self, index: usize, saved: &mut Table) -> Table {
        let node = &self.tree.nodes[index];
        let mut after = Table::new(node.item.span);
        let mut spellings = Table::new(node.item.span);
        let timeout = find(node.members, "timeout").zip(get(node.members, "onTimeout"));
        let timers = get_object(node.members, "after").iter().map(|timer| (timer, None));
        let mut has_names = false;
        for (timer, on_timeout) in timers.chain(timeout.map(|(timer, then)| (timer, Some(then)))) {
            let members = as_object(&timer.item).unwrap_or_default();
            let span = timer.key_span;
            let (place, written, named) = match on_timeout {
                Some(_) => (join(&node.place, "timeout"), as_str(&timer.item).unwrap_or(""), None),
                None => (
                    join(&join(&node.place, "after"), &timer.key),
                    timer.key.as_str(),
                    SCHEDULE_KEYS.into_iter().find_map(|key| find(members, key)),
                ),
            };
            let fixed = match named {
                Some(named) if named.key == "at" || named.key == "cron" => None,
                Some(named) => fixed_ms(&named.item),
                None => {
                    duration_ms(written).or(written.parse().ok().filter(|_| on_timeout.is_none()))
                }
            };
            if named.is_some_and(|named| named.key == "every" || named.key == "cron") {
                let message = "XState has no repeating timers, and fires this one only once";
                self.report.warning(span, &place, message, None);
            }
            if fixed.is_some_and(|ms| ms > MAX_JAVASCRIPT_DELAY_MS) {
                let message = "XState fires a delay of more than 24.8 days immediately";
                let hint = Some("give the actor a `clock` that supports long delays".to_owned());
                self.report.warning(span, &place, message, hint);
            }
            let is_free = |key: &str| find(&after.members, key).is_none();
            // On a tie, XState fires numbers before names, and the timeout must come last.
            let is_number = named.is_none() && !(on_timeout.is_some() && has_names);
            has_names |= named.is_some();
            let key = match fixed {
                Some(ms) if is_number && is_free(&ms.to_string()) => {
                    if written != format_duration(ms) {
                        spellings.put(&ms.to_string(), text(written, span));
                    }
                    ms.to_string()
                }
                _ => {
                    let mut schedule = Table::new(span);
                    match named {
                        Some(named) => schedule.members.push(named.clone()),
                        None => schedule.put("delay", text(written, span)),
                    }
                    schedule.members.extend(find(members, "zone").cloned());
                    if let Some(ms) = fixed.and_then(|ms| i64::try_from(ms).ok()) {
                        schedule.set("ms", Value::Int(ms));
                    }
                    let is_named = on_timeout.is_some() || is_timer_name(&timer.key);
                    let name = if is_named { &timer.key } else { "delay" };
                    let key = self.name_delay(name, schedule.item(), is_free);
                    if on_timeout.is_none() && key != timer.key {
                        spellings.put(&key, text(&timer.key, span));
                    }
                    key
                }
            };
            if on_timeout.is_some() {
                saved.put("timeout", text(&key, span));
            }
            let then = on_timeout.or(get(members, "transitions")).unwrap_or(&timer.item);
            let transitions = self.transitions(index, then, &place, on_timeout.is_some());
            after.list(&key, transitions);
        }
        saved.nest("after", spellings);
        after
    }

    /// Adds a named delay, and appends a number to the name if another delay already uses that
    /// name.
    fn name_delay(&mut self, name: &str, schedule: Item, is_free: impl Fn(&str) -> bool) -> String {
        let content = canonical(&schedule.value);
        let mut key = name.to_owned();
        let mut number = self.schedules.len();
        while !is_free(&key) || self.schedules.get(&key).is_some_and(|other| *other != content) {
            number += 1;
            key = format!("{name}_{number}");
        }
        if self.schedules.insert(key.clone(), content).is_none() {
            self.delays.put(&key, schedule);
        }
        key
    }

    fn transitions(
        &mut self,
        index: usize,
        all: &Item,
        place: &str,
        is_timeout: bool,
    ) -> Vec<Item> {
        let convert = |item| self.transition(index, None, item, place, is_timeout);
        as_list(all).iter().map(convert).collect()
    }

    /// Converts a transition that is written in `declarer`. `copy` is a state of its `from`, and
    /// its position in its list.
    fn transition(
        &mut self,
        declarer: usize,
        copy: Option<(usize, usize)>,
        item: &Item,
        place: &str,
        is_timeout: bool,
    ) -> Item {
        let tree = self.tree;
        let source = copy.map_or(declarer, |(source, _)| source);
        let members = as_object(item).unwrap_or_default();
        let mut out = Table::new(item.span);
        let mut saved = Table::new(item.span);
        let target = as_str(item).or(get_str(members, "target"));
        let target = target.and_then(|target| tree.quorate_target(declarer, target));
        if let Some(target) = target.filter(|_| self.repeated_bytes <= MAX_CONFIG_BYTES) {
            let spelled = tree.spell_for_xstate(source, target, self.machine);
            self.repeated_bytes += spelled.len();
            out.set("target", Value::String(spelled));
        }
        if let Some(guard) = get(members, "guard") {
            out.put("guard", cel(guard));
        }
        out.list("actions", actions(members, "assign"));
        let written = get_bool(members, "reenter") == Some(true);
        // The flag for XState, and the one that `import` derives from it.
        let (reenter, imported) = match target {
            Some(target) if source == ROOT => (false, !tree.ends_the_instance(target)),
            Some(target) if is_timeout => (tree.is_within(target, source), false),
            Some(_) => (written, written),
            None => (false, false),
        };
        if reenter {
            out.set("reenter", Value::Bool(true));
        }
        if written != imported {
            saved.set("reenter", Value::Bool(written));
        }
        let top =
            target.and_then(|target| tree.ancestors(target).filter(|state| *state != ROOT).last());
        let keys = ["entry", "exit", "after", "timeout", "invoke"];
        let shows_reentry = |state| tree.is_parallel(state) || tree.declares(state, &keys);
        if imported && !written && top.is_some_and(|top| tree.subtree(top).any(shows_reentry)) {
            let message = "XState leaves the target and enters it again if it is already active";
            let hint = Some("add `reenter` to do the same in Quorate".to_owned());
            self.report.warning(item.span, place, message, hint);
        }
        if let Some((_, position)) = copy {
            let mut from = Table::new(item.span);
            from.set("state", Value::string(&tree.nodes[declarer].path));
            from.set("index", Value::Int(i64::try_from(position).unwrap_or(i64::MAX)));
            saved.nest("from", from);
        }
        out.copy(members, &["description"]);
        out.nest("meta", self.meta(members, &TRANSITION_KEYS, place, saved));
        explicit(out)
    }
}

/// Avoids `{}`, which `import` cannot tell from a transition that has lost its functions.
fn explicit(mut transition: Table) -> Item {
    if transition.members.is_empty() {
        transition.set("actions", Value::Array(Vec::new()));
    }
    transition.item()
}

/// An `"ignore"` at the end of a list. The mark tells it from an empty transition, which makes a
/// revision.
fn final_ignore(span: Span) -> Item {
    let mark = Table::new(span).with("ignore", Item { value: Value::Bool(true), span });
    Table::new(span).with("meta", Table::new(span).with("quorate", mark.item()).item()).item()
}

/// One action for each table of assignments under `key`.
fn actions(members: &[Member], key: &str) -> Vec<Item> {
    get(members, key).map(as_list).unwrap_or_default().iter().map(cel).collect()
}

fn cel(expr: &Item) -> Item {
    let params = Table::new(expr.span).with("expr", expr.clone());
    Table::new(expr.span).with("type", text("cel", expr.span)).with("params", params.item()).item()
}

/// Whether an invocation runs one task, which is what an actor of XState can stand for.
fn is_single_task(invoke: &Item) -> bool {
    as_object(invoke).is_some_and(|it| get(it, "task").is_some() && get(it, "forEach").is_none())
}
