//! Decides which fields of `event` a wildcard handler or an `entry` can read.
//!
//! Both can run for several events, so they see only the fields that these events have in common.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::draft::{DraftState, DraftTransition};
use crate::check::read::chart::outline::Source;
use crate::check::read::data::expressions::Environment;
use crate::check::read::reader::Reader;
use crate::expr::Data;
use crate::expr::field::{self, Field};
use crate::foundation::names::{SEND_REJECTED_EVENT, is_wildcard, matches_wildcard};
use crate::foundation::quote::quoted;
use crate::model::chart::{StateId, Tree, with_type};
use crate::model::message::SEND_REJECTED_FIELDS;
use crate::model::task::event::ERROR_FIELDS;
use crate::syntax::diagnostic::Span;
use crate::syntax::members::find;
use crate::syntax::tree::{Item, Value};
use crate::syntax::wording::join;

/// The keys under `on` and the events of tasks by which each state can be entered. `None` stands
/// for all ways that have no event.
type Causes<'d> = Vec<BTreeSet<Option<&'d str>>>;

/// The fields of every event that can lead into a state.
struct EventFields<'a> {
    payloads: &'a BTreeMap<String, Vec<Field>>,
    /// The fields of `event` in the `onDone` of each invocation, by the invocation's `done_cause`.
    invocations: BTreeMap<&'a str, &'a [Field]>,
}

impl EventFields<'_> {
    /// Returns the fields of an event that a caller proposes or a task causes.
    fn get(&self, event: &str) -> &[Field] {
        if let Some(fields) = self.invocations.get(event) {
            fields
        } else if event == SEND_REJECTED_EVENT {
            &*SEND_REJECTED_FIELDS
        } else if event.starts_with("(error ") {
            &*ERROR_FIELDS
        } else {
            self.payloads.get(event).map_or(&[], Vec::as_slice)
        }
    }
}

impl Reader<'_, '_> {
    /// Checks that an event with a payload of its own has the fields of the wildcards that match it.
    pub(crate) fn check_wildcard_payloads(&mut self, span: Span) {
        for (wildcard, needed) in self.payloads.iter().filter(|(key, _)| is_wildcard(key)) {
            let matches = |event: &str| !is_wildcard(event) && matches_wildcard(event, wildcard);
            for (event, declared) in self.payloads.iter().filter(|(event, _)| matches(event)) {
                if let Some(field) = needed.iter().find(|field| same_in(declared, field).is_none())
                {
                    let field = quoted(&field.name);
                    let wildcard = quoted(wildcard);
                    let message = format!("the payload lacks the field {field} of {wildcard}");
                    let hint = Some("declare it here too, with the same type".to_owned());
                    self.report.error(span, &join("events", event), message, hint);
                }
            }
        }
    }

    /// Reads the `entry` of each state, once all transitions are known.
    pub(crate) fn entries(
        &mut self,
        root: &DraftState,
        states: &mut [DraftState],
        sources: &[Source<'_>],
    ) {
        let entry = |id: StateId| find(sources[usize::from(id.0)].members, "entry");
        let reads_event = |id| entry(id).is_some_and(|found| mentions(&found.item, "event"));
        let readers: Vec<StateId> = self.tree.ids().filter(|id| reads_event(*id)).collect();
        let mut readable = BTreeMap::new();
        let mut has_several_events = BTreeSet::new();
        if !readers.is_empty() {
            let causes = causes(self.tree, root, states);
            let invocations = states
                .iter()
                .chain([root])
                .flat_map(|state| &state.invocations)
                .map(|draft| (draft.done_cause.as_str(), draft.invocation.done_fields.as_slice()))
                .collect();
            let events = EventFields { payloads: self.payloads, invocations };
            for (id, found) in readers.into_iter().filter_map(|id| Some((id, entry(id)?))) {
                let causes = &causes[usize::from(id.0)];
                readable.insert(id, self.common_fields(&events, causes, &found.item));
                if causes.len() > 1 || causes.iter().flatten().any(|event| is_wildcard(event)) {
                    has_several_events.insert(id);
                }
            }
        }
        for (id, state) in self.tree.ids().zip(states) {
            let Some(found) = entry(id) else { continue };
            state.entry_event = readable.remove(&id).unwrap_or_default();
            let env = Environment::new(self.context).with_event(&state.entry_event);
            let hint = "`entry` can read a field only if the state is always entered by an event, and each such event declares it; otherwise use `assign` in the transition";
            state.entry = self.state_actions(found, &state.key_path, env.with_event_hint(hint));
            // The checks between machines must not trust the constraints of just one of the events.
            if !state.entry.send.is_empty() && has_several_events.contains(&id) {
                for field in &mut state.entry_event {
                    *field =
                        Field { default: field.default.clone(), ..field.without_constraints() };
                }
            }
        }
    }

    /// The fields that `entry` mentions and that each of the `causes` supplies.
    fn common_fields(
        &self,
        events: &EventFields<'_>,
        causes: &BTreeSet<Option<&str>>,
        entry: &Item,
    ) -> Vec<Field> {
        let Some(Some(first)) = causes.first() else { return Vec::new() };
        let only_type = with_type(&[]);
        if !causes.iter().flatten().all(|event| self.charge_types(events.get(event))) {
            return Vec::new();
        }
        let in_all = |field: &Field| {
            causes.iter().flatten().try_fold(field.clone(), |common, event| {
                let declared = events.get(event);
                let has_own = field::position(declared, &field.name).is_some();
                let found = same_in(if has_own { declared } else { &only_type }, field)?;
                // A field that is optional for any of the events is optional in `entry`.
                let is_looser =
                    found.default == Some(Data::Null) && common.default != found.default;
                Some(if is_looser { found.clone() } else { common })
            })
        };
        let candidates = with_type(events.get(first));
        let common =
            candidates.iter().filter(|field| mentions(entry, &field.name)).filter_map(in_all);
        // Descriptions are dropped, because each state would otherwise keep its own copy.
        common.map(|field| Field { description: None, ..field }).collect()
    }
}

fn causes<'d>(tree: &Tree, root: &'d DraftState, states: &'d [DraftState]) -> Causes<'d> {
    let mut causes = vec![BTreeSet::new(); states.len()];
    let mut add = |domain, target, cause| {
        for state in tree.entered(domain, target) {
            causes[usize::from(state.0)].insert(cause);
        }
    };
    if let Some(initial) = tree.root.initial {
        add(None, initial, None);
    }
    for state in std::iter::once(root).chain(states) {
        let on = state.on.iter().flat_map(|(event, handler)| {
            handler.transitions().iter().map(|it| (it, Some(event.as_str()), false))
        });
        let timers = state.timers.iter().flat_map(|timer| {
            timer.transitions.iter().map(|it| (it, None, timer.always_reenters()))
        });
        let eventless = state.always.iter().chain(&state.on_done).map(|it| (it, None, false));
        let invocations = state.invocations.iter().flat_map(|draft| {
            let done = draft.on_done.iter().map(|it| (it, Some(&*draft.done_cause), false));
            done.chain(
                draft.on_error.iter().map(|it| (it, Some(draft.invocation.error_name()), false)),
            )
        });
        for (draft, cause, reenter) in on.chain(invocations).chain(timers).chain(eventless) {
            let DraftTransition { transition, from, .. } = draft;
            let Some(target) = transition.target else { continue };
            let own = from.is_empty().then_some(transition.source);
            for source in from.iter().copied().map(Some).chain(own) {
                add(tree.domain(source, target, reenter || transition.reenter), target, cause);
            }
        }
    }
    causes
}

/// Finds a field with the same name and type.
fn same_in<'f>(fields: &'f [Field], field: &Field) -> Option<&'f Field> {
    Some(&fields[field::position(fields, &field.name)?]).filter(|found| found.kind == field.kind)
}

/// Whether an expression in `item` contains `word`. The handlers of a `spawn` in it do not count,
/// because they have an event of their own.
pub(crate) fn mentions(item: &Item, word: &str) -> bool {
    if let Value::String(text) = &item.value {
        text.contains(word)
    } else if let Value::Array(items) = &item.value {
        items.iter().any(|item| mentions(item, word))
    } else {
        item.value.members().unwrap_or_default().iter().any(|it| {
            let is_handler = ["onDone", "onError"].contains(&it.key.as_str())
                && !matches!(it.item.value, Value::String(_));
            !is_handler && mentions(&it.item, word)
        })
    }
}
