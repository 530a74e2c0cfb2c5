//! Messages: events that the cluster has accepted, but that their receiver has not handled yet.

use std::borrow::Cow;

use quorate_api::relations::EventCauseKind;
use quorate_replica::request::TraceParent;
use serde::{Deserialize, Serialize};

use crate::chart::Outgoing;
use crate::events::{Address, Details, Origin, Signature};

/// An event from a `send`, or a deferred event, with the data needed to deliver and record it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Message {
    pub(crate) event: Outgoing,
    pub(crate) sender: Sender,
    /// The roles that the sender had. `None` stands for every role.
    pub(crate) roles: Option<Vec<String>>,
    /// When the event was sent or, for a caller's event, deferred.
    pub(crate) time_ms: u64,
    /// The trace in which the event was sent. The transition that handles it continues that trace.
    pub(crate) trace: Option<TraceParent>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Sender {
    Instance {
        origin: Origin,
        /// The numbers of the sender's runs that may still have to create the receiver as a child.
        creating_runs: Vec<u64>,
    },
    Caller {
        /// The instance that has deferred the event.
        receiver: Address,
        actor: Option<String>,
        request_id: Option<String>,
        signed: Option<Signed>,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Signed {
    text: String,
    signature: Vec<u8>,
    public_key: Vec<u8>,
}

impl From<Signature<'_>> for Signed {
    fn from(Signature { text, signature, public_key }: Signature<'_>) -> Signed {
        Signed { text: text.into(), signature: signature.into(), public_key: public_key.into() }
    }
}

impl Message {
    pub(crate) fn origin(&self) -> Option<&Origin> {
        if let Sender::Instance { origin, .. } = &self.sender { Some(origin) } else { None }
    }

    /// Whether this is the event with which a parent cancels its child.
    pub(crate) fn is_cancellation(&self) -> bool {
        self.origin().is_some_and(|origin| origin.kind == EventCauseKind::Parent)
    }

    /// Returns the instance that owns the message's incidents: the sending instance, or the
    /// receiver if a client sent the event.
    pub(crate) fn owner(&self) -> &Address {
        match &self.sender {
            Sender::Instance { origin, .. } => &origin.instance,
            Sender::Caller { receiver, .. } => receiver,
        }
    }

    pub(crate) fn actor(&self) -> Option<String> {
        match &self.sender {
            Sender::Instance { origin, .. } => Some(origin.actor()),
            Sender::Caller { actor, .. } => actor.clone(),
        }
    }

    pub(crate) fn signature(&self) -> Option<Signature<'_>> {
        let Sender::Caller { signed: Some(signed), .. } = &self.sender else { return None };
        let Signed { text, signature, public_key } = signed;
        Some(Signature { text, signature, public_key })
    }

    /// Returns the details that the history records when this deferred message is finally handled.
    pub(crate) fn details<'a>(&'a self, sequence: u64, actor: Option<&'a str>) -> Details<'a> {
        let mut details = Details {
            signed: self.signature(),
            origin: self.origin().cloned().map(Box::new),
            deferred: (!self.is_cancellation()).then_some((self.time_ms, sequence)),
            ..Details::default()
        };
        if details.signed.is_none() {
            details.actor = actor;
            details.data = self.event.data.as_deref();
            if let Sender::Caller { request_id, .. } = &self.sender {
                details.request_id = request_id.as_deref().map(Cow::Borrowed);
            }
        }
        details
    }
}
