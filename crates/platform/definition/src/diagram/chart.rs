//! What every format shows of a definition: nested nodes, and labeled arrows between them.

use std::collections::BTreeMap;

use quorate_api::text::escape;

use crate::diagram::Counts;
use crate::foundation::duration::format_duration;
use crate::model::chart::{
    Actions, Assignments, Handler, Repeat, Schedule, Setting, State, StateId, Timer, TimerKind,
    Transition,
};
use crate::model::definition::Definition;
use crate::model::invocation::{Compensate, Invocation};

/// Longer labels are cut, in characters. A transition with `from` repeats its guard for each state.
const MAX_LABEL_CHARS: usize = 200;

#[derive(Default)]
pub(super) struct Node {
    /// The name and the number of instances.
    pub(super) title: String,
    pub(super) path: String,
    /// Actions, the task, and the transitions that no arrow can show.
    pub(super) notes: Vec<String>,
    pub(super) parent: Option<usize>,
    /// In the order of a breadth-first search from the initial state.
    pub(super) children: Vec<usize>,
    pub(super) is_initial: bool,
    pub(super) is_final: bool,
    pub(super) is_parallel: bool,
}

pub(super) struct Chart {
    /// The states by id. A last node stands for the root, if that declares anything.
    pub(super) nodes: Vec<Node>,
    /// The top-level nodes, in the same order as children.
    pub(super) top: Vec<usize>,
    /// The labels of the transitions between two nodes, of which neither contains the other.
    pub(super) arrows: BTreeMap<(usize, usize), Vec<String>>,
}

impl Chart {
    pub(super) fn new(definition: &Definition, counts: &Counts) -> Chart {
        let mut chart = Chart { nodes: Vec::new(), top: Vec::new(), arrows: BTreeMap::new() };
        let mut totals = vec![None; definition.state_count()];
        for leaf in definition.states().filter(|id| definition.is_leaf(*id)) {
            let Some(count) = counts.get(definition.state_name(leaf)) else { continue };
            // Each region has all instances, so only the first one counts for the states around it.
            let region = definition.region(leaf);
            let is_first =
                region.is_none_or(|it| definition.tree.other_regions(it).all(|other| it < other));
            for id in
                definition.ancestors(leaf).filter(|id| is_first || definition.region(*id).is_some())
            {
                *totals[index(id)].get_or_insert(0) += count;
            }
        }
        for (id, total) in definition.states().zip(totals) {
            let state = definition.node(id);
            let parent = state.parent.map_or(definition.root(), |parent| definition.node(parent));
            chart.nodes.push(Node {
                title: total.map_or(state.name().into(), |n| format!("{} ({n})", state.name())),
                path: definition.state_name(id).to_owned(),
                parent: state.parent.map(index),
                is_initial: parent.initial == Some(id),
                is_final: state.is_final,
                is_parallel: state.is_parallel,
                ..Node::default()
            });
        }
        for id in definition.states() {
            chart.add(definition, index(id), definition.node(id));
        }
        let root = chart.nodes.len();
        let name = "any state".to_owned();
        chart.nodes.push(Node { title: name.clone(), path: name, ..Node::default() });
        chart.add(definition, root, definition.root());
        if chart.nodes[root].notes.is_empty() && chart.arrows.range((root, 0)..).next().is_none() {
            chart.nodes.pop();
        }
        chart.sort(definition);
        chart
    }

    /// Adds what `state` declares to the node `from`.
    fn add(&mut self, definition: &Definition, from: usize, state: &State) {
        for (name, actions) in [("entry", &state.entry), ("exit", &state.exit)] {
            if !actions.is_empty() {
                let text = label(&(name.to_owned() + &effects(definition, actions)));
                self.nodes[from].notes.push(text + &assigned(definition, &actions.assign));
            }
        }
        let settlement = match &state.compensate {
            Some(Compensate::All) => Some("compensate".to_owned()),
            Some(Compensate::Only(names)) => Some(format!("compensate [{}]", names.join(", "))),
            None => state.commit.then(|| "commit".to_owned()),
        };
        self.nodes[from].notes.extend(settlement.as_deref().map(label));
        let mut all: Vec<(String, &[Transition])> = Vec::new();
        for invocation in definition.invocations_of(state).map(|id| definition.invocation(id)) {
            let name = &invocation.name;
            if !invocation.is_spawned {
                self.nodes[from].notes.push(label(&invocation_note(invocation)));
            }
            all.push((format!("{name} done"), &invocation.on_done));
            all.push((format!("{name} error"), &invocation.on_error));
        }
        for (event, handler) in &state.handlers {
            let event = definition.event_name(*event);
            match handler {
                Handler::Transitions(transitions) | Handler::TransitionsOrIgnore(transitions) => {
                    all.push((event.to_owned(), transitions))
                }
                Handler::Defer => self.nodes[from].notes.push(label(&format!("{event} / defer"))),
                Handler::Ignore => {}
            }
        }
        for timer in state.timers.iter().map(|timer| definition.timer(*timer)) {
            match timer.kind {
                TimerKind::Retain => {
                    self.nodes[from].notes.push(format!("deleted {}", when(timer)))
                }
                TimerKind::After | TimerKind::Timeout => {
                    all.push((when(timer), &timer.transitions))
                }
            }
        }
        all.extend([("always".into(), &state.always[..]), ("onDone".into(), &state.on_done[..])]);
        for (trigger, transitions) in all {
            for transition in transitions {
                self.add_transition(definition, from, &trigger, transition);
            }
        }
    }

    fn add_transition(
        &mut self,
        definition: &Definition,
        from: usize,
        trigger: &str,
        transition: &Transition,
    ) {
        let mut text = trigger.to_owned();
        text.extend(transition.guard.iter().map(|guard| format!(" if {}", guard.text)));
        if !transition.roles.is_empty() {
            text = format!("{text} for {}", transition.roles.join(" or "));
        }
        text += &effects(definition, &transition.actions);
        let text = label(&text);
        let Some(to) = transition.target.map(index) else {
            return self.nodes[from]
                .notes
                .push(text + &assigned(definition, &transition.actions.assign));
        };
        let contains = |outer, inner| self.ancestors(inner).any(|node| node == outer);
        let is_loop = from == to && transition.target.is_some_and(|to| definition.is_leaf(to));
        if is_loop || !(contains(from, to) || contains(to, from)) {
            self.arrows.entry((from, to)).or_default().push(text);
        } else {
            let note = format!("{text} → {}", self.nodes[to].path);
            self.nodes[from].notes.push(note);
        }
    }

    /// Fills the lists of children, in the order in which an instance can reach them.
    fn sort(&mut self, definition: &Definition) {
        let count = self.nodes.len();
        let mut order = Vec::new();
        let mut is_seen = vec![false; count];
        let mut visit = |node: usize, order: &mut Vec<usize>| {
            if !std::mem::replace(&mut is_seen[node], true) {
                order.push(node);
            }
        };
        visit(index(definition.initial()), &mut order);
        let ids: Vec<StateId> = definition.states().collect();
        for position in 0..count {
            if position == order.len() {
                // What is left is unreachable, or reachable from the root, which is last.
                (0..count).rev().for_each(|node| visit(node, &mut order));
            }
            let node = order[position];
            let state = ids.get(node).map(|id| definition.node(*id));
            let initial = state.into_iter().flat_map(|it| {
                if it.is_parallel { &it.children[..] } else { it.initial.as_slice() }
            });
            let initial = initial.copied().map(index);
            let targets = self.arrows.range((node, 0)..(node + 1, 0)).map(|((_, to), _)| *to);
            for next in self.nodes[node].parent.into_iter().chain(initial).chain(targets) {
                visit(next, &mut order);
            }
        }
        for node in order {
            match self.nodes[node].parent {
                Some(parent) => self.nodes[parent].children.push(node),
                None => self.top.push(node),
            }
        }
    }

    /// A node and the nodes around it, innermost first.
    fn ancestors(&self, node: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(node), |node| self.nodes[*node].parent)
    }
}

fn index(id: StateId) -> usize {
    usize::from(id.0)
}

fn when(timer: &Timer) -> String {
    match &timer.schedule {
        Schedule::Fixed(ms) => format!("after {}", format_duration(*ms)),
        Schedule::Delay(delay) => format!("after {}", delay.text),
        Schedule::At(time) => format!("at {}", time.text),
        Schedule::Repeat(Repeat::Every(Setting::Literal(period))) => {
            format!("every {}", format_duration(period.as_delay_ms().unsigned_abs()))
        }
        Schedule::Repeat(Repeat::Every(period)) => format!("every {period}"),
        Schedule::Repeat(Repeat::Cron { cron, zone: None }) => format!("cron {cron}"),
        Schedule::Repeat(Repeat::Cron { cron, zone: Some(zone) }) => {
            format!("cron {cron} in {zone}")
        }
    }
}

/// Describes `append`, `send` and `spawn`, as in `, append to log, send paid to order`.
fn effects(definition: &Definition, actions: &Actions) -> String {
    let streams = actions.append.chunk_by(|a, b| a.0 == b.0);
    let appends = streams.map(|it| format!(", append to {}", definition.streams()[it[0].0].name));
    let messages = actions.send.iter().map(|it| format!(", send {} to {}", it.event, it.machine));
    let spawns =
        actions.spawn.iter().map(|id| format!(", spawn {}", definition.invocation(*id).name));
    appends.chain(messages).chain(spawns).collect()
}

/// The fields that `tables` assign, as in ` / attempts, error`.
fn assigned(definition: &Definition, tables: &[Assignments]) -> String {
    let mut fields: Vec<usize> = tables.iter().flatten().map(|(field, _)| *field).collect();
    fields.sort_unstable();
    fields.dedup();
    let names: Vec<&str> = fields.iter().map(|field| &*definition.context()[*field].name).collect();
    if names.is_empty() { String::new() } else { format!(" / {}", label(&names.join(", "))) }
}

/// Puts text on one line, and makes control characters visible.
fn label(text: &str) -> String {
    let end = text.char_indices().nth(MAX_LABEL_CHARS).map_or(text.len(), |(end, _)| end);
    let words: Vec<&str> = text[..end].split_whitespace().collect();
    escape(&words.join(" ")).into_owned() + if end < text.len() { "…" } else { "" }
}

/// Describes an invocation, as in `invoke charge for each of ctx.people, undo refund`.
fn invocation_note(invocation: &Invocation) -> String {
    let mut note = format!("invoke {}", invocation.work.name());
    if *invocation.name != *invocation.work.name() {
        note = format!("{note} as {}", invocation.name);
    }
    if let Some(list) = &invocation.for_each {
        note = format!("{note} for each of {}", list.text);
    }
    if let Some(undo) = &invocation.undo {
        note = format!("{note}, undo {}", undo.name);
    }
    note
}
