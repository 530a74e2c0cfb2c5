//! The states of a config or a definition, which nest in the same way, and the targets of both.

use std::collections::{BTreeMap, BTreeSet};

use quorate_definition::internal::{Item, Member, Report, check_state_name, find, join};
use quorate_definition::{MAX_NAME_BYTES, MAX_STATES, Span, quoted};

use crate::table::{as_object, get, get_object, get_str, is_blank};

/// The index of the machine itself.
pub(crate) const ROOT: usize = 0;

pub(crate) struct Node<'a> {
    pub(crate) item: &'a Item,
    pub(crate) members: &'a [Member],
    /// The keys that lead to the state in the source, for diagnostics.
    pub(crate) place: String,
    /// The name in the definition.
    pub(crate) name: String,
    /// The dotted path in the definition.
    pub(crate) path: String,
    pub(crate) parent: Option<usize>,
    pub(crate) children: Vec<usize>,
    /// The children by their keys in the source.
    pub(crate) by_key: BTreeMap<&'a str, usize>,
    names: Names,
    /// The index after the last descendant.
    end: usize,
}

/// The states in document order, so the descendants of a state follow it.
pub(crate) struct Tree<'a> {
    pub(crate) nodes: Vec<Node<'a>>,
    by_id: BTreeMap<&'a str, usize>,
}

impl<'a> Tree<'a> {
    /// Reads the states, and renames those that a definition does not allow. Returns `None` if
    /// there are too many.
    pub(crate) fn new(root: &'a Item, report: &mut Report) -> Option<Tree<'a>> {
        let mut tree = Tree { nodes: Vec::new(), by_id: BTreeMap::from([("(machine)", ROOT)]) };
        tree.add(root, None, String::new(), String::new(), report)?;
        Some(tree)
    }

    fn add(
        &mut self,
        item: &'a Item,
        parent: Option<usize>,
        name: String,
        place: String,
        report: &mut Report,
    ) -> Option<usize> {
        let index = self.nodes.len();
        if index > MAX_STATES {
            report.error(item.span, &place, format!("too many states (limit {MAX_STATES})"), None);
            return None;
        }
        let members = as_object(item).unwrap_or_default();
        self.by_id.extend(get_str(members, "id").map(|id| (id, index)));
        let states = get_object(members, "states");
        let states_place = join(&place, "states");
        let path = match parent {
            Some(ROOT) | None => name.clone(),
            Some(parent) => format!("{}.{name}", self.nodes[parent].path),
        };
        let names = Names::new(states.iter().map(|state| state.key.as_str()), is_state_name);
        let children = Vec::new();
        let by_key = BTreeMap::new();
        let end = index;
        self.nodes.push(Node {
            item,
            members,
            place,
            name,
            path,
            parent,
            children,
            by_key,
            names,
            end,
        });
        for state in states {
            let place = join(&states_place, &state.key);
            let names = &mut self.nodes[index].names;
            let name = names.get("state", &state.key, state.key_span, &place, report);
            let child = self.add(&state.item, Some(index), name, place, report)?;
            self.nodes[index].children.push(child);
            self.nodes[index].by_key.insert(&state.key, child);
        }
        self.nodes[index].end = self.nodes.len();
        Some(index)
    }

    /// Lets targets name the children of the first state as if they were children of the machine.
    pub(crate) fn expose_regions(&mut self) {
        let regions = self.nodes[ROOT + 1].by_key.clone();
        self.nodes[ROOT].by_key.extend(regions);
    }

    /// A state, its ancestors and the root.
    pub(crate) fn ancestors(&self, state: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(state), |state| self.nodes[*state].parent)
    }

    /// A state and its descendants.
    pub(crate) fn subtree(&self, state: usize) -> std::ops::Range<usize> {
        state..self.nodes[state].end
    }

    pub(crate) fn is_within(&self, state: usize, ancestor: usize) -> bool {
        self.subtree(ancestor).contains(&state)
    }

    /// The leaf that is entered together with `state`.
    pub(crate) fn initial_leaf(&self, mut state: usize) -> usize {
        let initial = |node: &Node<'_>| node.by_key.get(get_str(node.members, "initial")?).copied();
        while let Some(child) = initial(&self.nodes[state]) {
            state = child;
        }
        state
    }

    pub(crate) fn is_final(&self, state: usize) -> bool {
        get_str(self.nodes[state].members, "type") == Some("final")
    }

    pub(crate) fn is_parallel(&self, state: usize) -> bool {
        get_str(self.nodes[state].members, "type") == Some("parallel")
    }

    /// Whether a state is final at the top level, so that no transition can start in it.
    pub(crate) fn ends_the_instance(&self, state: usize) -> bool {
        self.is_final(state) && self.nodes[state].parent == Some(ROOT)
    }

    pub(crate) fn declares(&self, state: usize, keys: &[&str]) -> bool {
        let members = self.nodes[state].members;
        keys.iter().any(|key| get(members, key).is_some_and(|item| !is_blank(item)))
    }

    /// Follows the dotted `path` down from `state`.
    pub(crate) fn descend(&self, state: usize, path: &str) -> Option<usize> {
        let child =
            |state: usize, key: &String| self.nodes[state].by_key.get(key.as_str()).copied();
        segments(path).iter().take_while(|key| !key.is_empty()).try_fold(state, child)
    }

    /// The path of `state` below its proper ancestor.
    fn relative(&self, state: usize, ancestor: usize) -> &str {
        let skipped = if ancestor == ROOT { 0 } else { self.nodes[ancestor].path.len() + 1 };
        &self.nodes[state].path[skipped..]
    }

    /// Resolves a target as XState does. At the root, XState 4 allows a child without a dot.
    pub(crate) fn xstate_target(&self, source: usize, target: &str) -> Option<usize> {
        if let Some(target) = target.strip_prefix('#') {
            let keys = segments(target);
            let (id, keys) = keys.split_first()?;
            let child = |state: usize, key: &String| self.nodes[state].by_key.get(&**key).copied();
            keys.iter().try_fold(*self.by_id.get(id.as_str())?, child)
        } else if let Some(path) = target.strip_prefix('.') {
            self.descend(source, path)
        } else {
            self.descend(self.nodes[source].parent.unwrap_or(ROOT), target)
        }
    }

    /// Resolves a target as a definition does.
    pub(crate) fn quorate_target(&self, source: usize, target: &str) -> Option<usize> {
        if let Some(path) = target.strip_prefix('#') {
            self.descend(ROOT, path)
        } else if let Some(path) = target.strip_prefix('.') {
            self.descend(source, path)
        } else {
            self.descend(self.scope(source, target.split('.').next()?)?, target)
        }
    }

    /// The innermost level around `source` that has a state called `name`.
    fn scope(&self, source: usize, name: &str) -> Option<usize> {
        let mut levels = self.ancestors(self.nodes[source].parent.unwrap_or(ROOT));
        levels.find(|level| self.nodes[*level].names.taken.contains(name))
    }

    /// Writes a target for XState.
    pub(crate) fn spell_for_xstate(&self, source: usize, target: usize, machine: &str) -> String {
        match self.nodes[source].parent {
            _ if target != source && self.is_within(target, source) => {
                format!(".{}", self.relative(target, source))
            }
            Some(parent) if target != parent && self.is_within(target, parent) => {
                self.relative(target, parent).to_owned()
            }
            _ => format!("#{machine}.{}", self.nodes[target].path),
        }
    }

    /// Writes a target other than the root for a definition.
    pub(crate) fn spell_for_quorate(&self, source: usize, target: usize) -> String {
        let path = &self.nodes[target].path;
        let top = path.split('.').next().unwrap_or_default();
        match self.nodes[source].parent {
            None => path.clone(),
            _ if target != source && self.is_within(target, source) => {
                format!(".{}", self.relative(target, source))
            }
            Some(parent) if target != parent && self.is_within(target, parent) => {
                self.relative(target, parent).to_owned()
            }
            _ if self.scope(source, top) == Some(ROOT) => path.clone(),
            _ => format!("#{path}"),
        }
    }

    /// Warns of an `onDone` that waits for the invocations of a leaf, which only Quorate does.
    pub(crate) fn check_on_done(&self, index: usize, report: &mut Report) {
        let node = &self.nodes[index];
        let is_invoking_leaf = node.children.is_empty() && self.declares(index, &["invoke"]);
        if let Some(found) = find(node.members, "onDone").filter(|_| is_invoking_leaf) {
            let message = "Quorate takes this when all invocations are done, but XState never does";
            let hint = "move it into `invoke`, which means the same in both".to_owned();
            report.warning(found.key_span, &join(&node.place, "onDone"), message, Some(hint));
        }
    }

    /// Warns if XState would pass a timer's event or a done event to the `*` of `state`.
    pub(crate) fn check_wildcard(
        &self,
        state: usize,
        span: Span,
        place: &str,
        report: &mut Report,
    ) {
        let has_timer = |state| self.declares(state, &["after", "timeout"]);
        let is_done = |state| self.is_final(state) && !self.ends_the_instance(state);
        // XState offers the events of one region to all others.
        let scope = self.ancestors(state).find(|it| self.is_parallel(*it)).unwrap_or(state);
        let message = if self.ancestors(state).skip(1).any(has_timer) {
            "in XState, this `*` also swallows the timers of the enclosing states"
        } else if self.subtree(scope).any(|state| has_timer(state) || is_done(state)) {
            "in XState, this `*` also catches timers and done events that take no transition"
        } else if self
            .ancestors(state)
            .chain(self.subtree(scope))
            .any(|it| self.declares(it, &["invoke"]))
        {
            "in XState, this `*` can also catch the outcome of an `invoke`"
        } else {
            return;
        };
        let hint = Some("in Quorate, a wildcard matches only proposed events".to_owned());
        report.warning(span, place, message, hint);
    }
}

/// Splits a path at its dots. XState escapes a dot in a key with a backslash.
fn segments(path: &str) -> Vec<String> {
    let mut all = Vec::new();
    let mut segment = String::new();
    let mut chars = path.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => segment.extend(chars.next()),
            '.' => all.push(std::mem::take(&mut segment)),
            _ => segment.push(c),
        }
    }
    all.push(segment);
    all
}

fn is_state_name(name: &str) -> bool {
    check_state_name(name).is_ok() && name != "ignore" && name != "defer"
}

/// Gives valid and distinct names to the keys of one namespace.
pub(crate) struct Names {
    is_valid: fn(&str) -> bool,
    taken: BTreeSet<String>,
    renamed: BTreeMap<String, String>,
    /// The last number that was appended to each stem.
    numbers: BTreeMap<String, usize>,
}

impl Names {
    /// The valid ones among `keys` keep their names.
    pub(crate) fn new<'k>(
        keys: impl Iterator<Item = &'k str>,
        is_valid: fn(&str) -> bool,
    ) -> Names {
        let taken = keys.filter(|key| is_valid(key)).map(str::to_owned).collect();
        Names { is_valid, taken, renamed: BTreeMap::new(), numbers: BTreeMap::new() }
    }

    /// Returns the name for `key`, and reports a new one once.
    pub(crate) fn get(
        &mut self,
        what: &str,
        key: &str,
        span: Span,
        place: &str,
        report: &mut Report,
    ) -> String {
        if (self.is_valid)(key) {
            return key.to_owned();
        } else if let Some(name) = self.renamed.get(key) {
            return name.clone();
        }
        // `order:*` must not pose as the event `order`.
        let spelled = key.replace('*', " star ");
        let words =
            spelled.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
        let mut stem = words.collect::<Vec<_>>().join("_");
        if !(self.is_valid)(&stem[..stem.len().min(MAX_NAME_BYTES)]) {
            stem = format!("{what}_{stem}").trim_end_matches('_').to_owned();
        }
        // Leave space for a number.
        stem.truncate(MAX_NAME_BYTES - 8);
        let mut name = stem.clone();
        let number = self.numbers.entry(stem.clone()).or_insert(1);
        while !self.taken.insert(name.clone()) {
            *number += 1;
            name = format!("{stem}_{number}");
        }
        report.warning(
            span,
            place,
            format!("renamed the {what} {} to {name:?}", quoted(key)),
            None,
        );
        self.renamed.insert(key.to_owned(), name.clone());
        name
    }

    /// The name that `get` has given to `key`.
    pub(crate) fn known<'k>(&'k self, key: &'k str) -> &'k str {
        self.renamed.get(key).map_or(key, String::as_str)
    }
}
