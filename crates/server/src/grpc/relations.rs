//! Converts parents, children, deferred events and causes, like [`convert`](super::convert).

use quorate_api::relations::{ChildList, DeferredEvent, EventCause, FanOut, FanOutItem, Parent};

use super::convert::{convert_all, json_text, name_of};
use super::proto as pb;

impl From<Parent> for pb::Parent {
    fn from(Parent { machine, id, fan_out, index, waiting }: Parent) -> Self {
        pb::Parent { machine, id, fan_out, index, waiting }
    }
}

impl From<FanOut> for pb::FanOut {
    fn from(fan_out: FanOut) -> Self {
        let FanOut {
            number,
            state,
            machine,
            task,
            status,
            total,
            running,
            completed,
            failed,
            error,
            problem,
        } = fan_out;
        let status = name_of(&status);
        let error = error.map(Into::into);
        pb::FanOut {
            number,
            state,
            machine,
            task,
            status,
            total,
            running,
            completed,
            failed,
            error,
            problem,
        }
    }
}

impl From<ChildList> for pb::ChildList {
    fn from(ChildList { items, cursor }: ChildList) -> Self {
        pb::ChildList { items: convert_all(items), cursor }
    }
}

impl From<FanOutItem> for pb::child_list::Item {
    fn from(item: FanOutItem) -> Self {
        let FanOutItem { fan_out, index, machine, task, id, status, output, error } = item;
        let status = name_of(&status);
        let output = output.map(json_text);
        let error = error.map(Into::into);
        pb::child_list::Item { fan_out, index, machine, task, id, status, output, error }
    }
}

impl From<DeferredEvent> for pb::DeferredEvent {
    fn from(DeferredEvent { event, time_ms, actor }: DeferredEvent) -> Self {
        pb::DeferredEvent { event, time_ms, actor }
    }
}

impl From<EventCause> for pb::Cause {
    fn from(EventCause { kind, machine, id, revision }: EventCause) -> Self {
        pb::Cause { kind: name_of(&kind), machine, id, revision }
    }
}
