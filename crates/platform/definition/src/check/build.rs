//! Builds a [`Definition`] from a draft that has passed validation.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::check::draft::{Draft, DraftHandler, DraftInvocation, DraftState, DraftTransition};
use crate::check::reads::EventReads;
use crate::foundation::hash::Hash;
use crate::foundation::names::{SEND_REJECTED_EVENT, is_wildcard};
use crate::model::chart::{
    Handler, Repeat, Schedule, StateId, Timer, TimerId, Transition, index_u16, with_type,
};
use crate::model::definition::{Definition, Migration};
use crate::model::invocation::{Invocation, InvocationId};
use crate::model::message::SEND_REJECTED_FIELDS;
use crate::syntax::canonical::canonical;

pub(crate) fn build(draft: &Draft) -> Definition {
    let canonical_json = canonical(&draft.to_value());
    let all = || std::iter::once(&draft.root).chain(&draft.states);
    let handled = all().flat_map(|state| &state.on).map(|(event, _)| event);
    let mut events: Vec<&String> = handled.chain(draft.payloads.keys()).collect();
    events.sort_unstable();
    events.dedup();
    let number = |name: &String| {
        index_u16(events.binary_search(&name).expect("every event was collected above"))
    };

    let reads = EventReads::new(draft);
    let mut tree = draft.tree.clone();
    let mut timers = Vec::new();
    let invocation = |draft: &DraftInvocation| Invocation {
        on_done: plain(&draft.on_done),
        on_error: plain(&draft.on_error),
        done_reads: reads.done(draft),
        ..draft.invocation.clone()
    };
    let mut invocations: Vec<_> = draft.spawns.iter().map(invocation).collect();
    for (id, handlers) in handlers(draft, number) {
        tree.node_mut(id).handlers = handlers.into_iter().collect();
    }
    for declared in all() {
        let state = tree.node_mut(declared.id);
        state.always = plain(&declared.always);
        state.on_done = plain(&declared.on_done);
        state.entry = declared.entry.clone();
        state.exit = declared.exit.clone();
        state.entry_event = declared.entry_event.clone();
        state.limit = declared.limit.clone();
        state.compensate = declared.compensate.clone();
        state.commit = declared.commit;
        for it in &declared.invocations {
            state.invocations.push(InvocationId(index_u16(invocations.len())));
            invocations.push(invocation(it));
        }
        state.result = declared.result.clone();
        state.description = declared.description.as_deref().map(Arc::from);
        state.tags = declared.tags.clone();
        state.meta = declared.meta.as_ref().map(|meta| canonical(meta).into());
        for timer in &declared.timers {
            let mut transitions = plain(&timer.transitions);
            transitions.iter_mut().for_each(|it| it.reenter |= timer.always_reenters());
            let name = timer.name.as_str().into();
            let schedule = timer.schedule.clone();
            state.timers.push(TimerId(index_u16(timers.len())));
            timers.push(Timer {
                state: declared.id,
                kind: timer.kind,
                name,
                schedule,
                transitions,
            });
        }
    }

    let mut wildcards: Vec<&String> = events.iter().copied().filter(|it| is_wildcard(it)).collect();
    wildcards.sort_by_key(|wildcard| std::cmp::Reverse(wildcard.len()));
    let readable = |key: &String| with_type(draft.payloads.get(key).map_or(&[], Vec::as_slice));
    let mut payloads: BTreeMap<_, _> =
        draft.payloads.iter().map(|(event, fields)| (number(event), fields.clone())).collect();
    if let Some(rejected) = events.iter().find(|event| **event == SEND_REJECTED_EVENT) {
        payloads.insert(number(rejected), SEND_REJECTED_FIELDS.to_vec());
    }
    let mut definition = Definition {
        name: draft.machine.as_str().into(),
        version: draft.version,
        hash: Hash::of(&[canonical_json.as_bytes()]),
        canonical_json: canonical_json.into(),
        history_limit: draft.history,
        uses_time_zones: !draft.zoned.is_empty() || timers.iter().any(has_zone),
        has_limits: all().any(|state| state.limit.is_some()),
        footprint: 0,
        timers,
        wildcards: wildcards.into_iter().map(|key| (number(key), readable(key))).collect(),
        context: draft.context.clone(),
        indexes: draft.indexes.clone(),
        streams: draft.streams.clone(),
        tasks: draft.tasks.clone(),
        invocations,
        send_roles: draft.send_roles.clone(),
        reached_machines: Vec::new(),
        payloads,
        migrations: if draft.migrations.is_empty() && draft.version > 1 {
            vec![Migration { from: draft.version - 1, ..Migration::default() }]
        } else {
            draft.migrations.clone()
        },
        events: events.iter().map(|event| event.as_str().into()).collect(),
        tree,
    };
    definition.reached_machines = definition.find_reached_machines();
    definition.footprint = crate::model::footprint::footprint(&definition);
    definition
}

/// Returns the handlers of each state by event number, with `from` expanded.
fn handlers(
    draft: &Draft,
    number: impl Fn(&String) -> u16,
) -> BTreeMap<Option<StateId>, BTreeMap<u16, Handler>> {
    let mut all: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
    // Descendants come first, so a state's own transitions precede those of its ancestors.
    for DraftState { id, on, .. } in draft.states.iter().rev().chain([&draft.root]) {
        for (event, handler) in on {
            let event = number(event);
            let complete = match handler {
                DraftHandler::Ignore => Some(Handler::Ignore),
                DraftHandler::Defer => Some(Handler::Defer),
                DraftHandler::TransitionsOrIgnore(list) => {
                    Some(Handler::TransitionsOrIgnore(plain(list)))
                }
                DraftHandler::Transitions(_) => None,
            };
            if let Some(handler) = complete {
                all.entry(*id).or_default().insert(event, handler);
                continue;
            }
            for DraftTransition { transition, from, .. } in handler.transitions() {
                for source in from.iter().copied().map(Some).chain(from.is_empty().then_some(*id)) {
                    let handler = all.entry(source).or_default().entry(event);
                    if let Handler::Transitions(list) =
                        handler.or_insert(Handler::Transitions(Vec::new()))
                    {
                        list.push(Transition { source, ..transition.clone() });
                    }
                }
            }
        }
    }
    all
}

fn has_zone(timer: &Timer) -> bool {
    matches!(timer.schedule, Schedule::Repeat(Repeat::Cron { zone: Some(_), .. }))
}

fn plain(drafts: &[DraftTransition]) -> Vec<Transition> {
    drafts.iter().map(|draft| draft.transition.clone()).collect()
}
