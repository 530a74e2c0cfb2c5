//! Reads `spawn`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::check::draft::{DraftInvocation, DraftState};
use crate::check::read::chart::events::mentions;
use crate::check::read::data::expressions::Environment;
use crate::check::read::reader::Reader;
use crate::expr::field::Field;
use crate::model::chart::index_u16;
use crate::model::invocation::{InvocationId, MAX_SPAWNS};
use crate::syntax::members::{find, one_or_many};
use crate::syntax::tree::Member;
use crate::syntax::wording::join;

/// The keys of `invoke` that `spawn` does not have, each with an alternative.
const REFUSED_KEYS: [(&str, &str); 2] = [
    ("forEach", "spawn a child that invokes the items, or pass the list to one task"),
    ("undo", "only the work of a state can be undone; use `invoke`"),
];

impl Reader<'_, '_> {
    /// Reads a table or a list of tables under `spawn`, and adds them to `self.spawns`.
    ///
    /// Spawns are numbered in the order in which they are read. That order must not depend on how
    /// the source is written, so the keys of `on` and `after` are read in sorted order.
    pub(crate) fn spawn_actions(
        &mut self,
        found: &Member,
        path: &str,
        env: Environment<'_>,
    ) -> Arc<[InvocationId]> {
        let mut ids = Vec::new();
        for entry in self.entries_of(found, path, None) {
            let parts = entry.item.value.members().unwrap_or_default();
            let refused =
                REFUSED_KEYS.iter().find_map(|(key, hint)| Some((find(parts, key)?, hint)));
            if let Some((found, hint)) = refused {
                let message = format!("spawned work cannot have `{}`", found.key);
                let path = join(&entry.key_path, &found.key);
                self.report.error(found.key_span, &path, message, Some((*hint).to_owned()));
                continue;
            }
            let Some(draft) = self.start_invocation(entry, parts) else { continue };
            let draft = self.finish_spawn(draft, parts, env);
            if self.spawns.len() == MAX_SPAWNS {
                let message = format!("too many spawns (limit {MAX_SPAWNS})");
                self.report.error(draft.key_span, &draft.key_path, message, None);
                break;
            }
            ids.push(InvocationId(index_u16(self.spawns.len())));
            self.spawns.push(draft);
        }
        ids.into()
    }

    fn finish_spawn(
        &mut self,
        mut draft: DraftInvocation,
        parts: &[Member],
        env: Environment<'_>,
    ) -> DraftInvocation {
        let hint = "`input` can read the event of its transition, if that has one";
        self.arguments(&mut draft, parts, env.with_event_hint(hint));
        let invocation = &mut draft.invocation;
        invocation.is_spawned = true;
        invocation.variable_fields = env.event().to_vec();
        invocation.done_fields = vec![invocation.output.clone()];
        // The input is kept until the work ends, so declare it only if a handler may read it.
        let mut handlers = ["onDone", "onError"].iter().filter_map(|key| find(parts, key));
        if handlers.any(|found| mentions(&found.item, "input")) {
            let input = Field::object("input", invocation.input_fields(self.context));
            invocation.done_fields.insert(0, input.clone());
            invocation.error_fields.push(input);
        }
        self.outcomes(&mut draft, parts);
        draft
    }

    /// Checks the handlers of all spawns, once each `entry` has been read.
    pub(crate) fn check_spawns(&mut self, states: &[DraftState]) {
        let mut counts = BTreeMap::<&str, usize>::new();
        self.spawns.iter().for_each(|it| *counts.entry(&it.invocation.name).or_default() += 1);
        let ends = |it: &&DraftState| it.is_final && self.tree.node(it.id).parent.is_none();
        let at_end = states.iter().filter(ends).flat_map(|state| state.entry.spawn.iter());
        let at_end: BTreeSet<usize> = at_end.map(|id| id.0.into()).collect();
        for (index, spawn) in self.spawns.iter().enumerate() {
            let DraftInvocation { invocation, key_span, key_path, on_done, on_error, .. } = spawn;
            let transitions = || on_done.iter().chain(on_error).map(|it| &it.transition);
            if transitions().next().is_some() && counts[&*invocation.name] > 1 {
                let message = format!("several spawns are called {:?}", invocation.name);
                let hint = "a spawn with `onDone` or `onError` needs a `name` of its own";
                self.report.error(*key_span, key_path, message, Some(hint.to_owned()));
            }
            let targets = transitions().filter_map(|it| it.target);
            if targets.clone().any(|target| self.tree.get(target).region.is_some()) {
                let message = "a handler of a spawn cannot move a single region";
                let hint =
                    "let it assign a field, and give the region an `always` that reads the field";
                self.report.error(*key_span, key_path, message, Some(hint.to_owned()));
            }
            if transitions().next().is_some() && at_end.contains(&index) {
                let message = "an instance that has ended takes no `onDone` and no `onError`";
                let hint = "remove them, or `invoke` the work in a state before the final one";
                self.report.error(*key_span, key_path, message, Some(hint.to_owned()));
            }
            let entered = targets.flat_map(|target| self.tree.entered(None, target));
            let mut entered = entered.map(|state| &states[usize::from(state.0)]);
            if let Some(state) = entered.find(|state| !state.entry_event.is_empty()) {
                let message =
                    format!("a handler enters {:?}, whose `entry` reads `event`", state.name);
                let hint = "move those assignments into the transitions that lead there";
                self.report.error(*key_span, key_path, message, Some(hint.to_owned()));
            }
        }
    }
}

/// Adds the tables under `spawn` in a state or a transition with these `members` to `found`.
pub(super) fn collect_spawns<'a>(members: &'a [Member], found: &mut Vec<&'a [Member]>) {
    let tables = |it: &'a Member| one_or_many(&it.item).iter().filter_map(|it| it.value.members());
    for member in members {
        let nested: Vec<_> = match member.key.as_str() {
            "on" | "after" => tables(member).flatten().flat_map(tables).collect(),
            "always" | "entry" | "exit" | "invoke" | "onDone" | "onError" | "onTimeout"
            | "spawn" | "transitions" => tables(member).collect(),
            _ => continue,
        };
        if member.key == "spawn" {
            found.extend(&nested);
        }
        nested.into_iter().for_each(|table| collect_spawns(table, found));
    }
}
