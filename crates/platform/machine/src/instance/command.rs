//! The commands that change one instance.

use std::collections::BTreeMap;

use quorate_api::batch::Mutation;
use quorate_api::proposal::{Expect, Propose};
use quorate_api::stream::StreamExtent;
use quorate_api::token::Etag;
use quorate_definition::check_path;
use serde::{Deserialize, Serialize};

use crate::chart::Trigger;
use crate::error::{CheckError, check_instance, check_json, malformed};
use crate::stream::{StoredRecord, check_extents, check_records};

/// A proposal to an instance.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProposeCommand {
    /// The machine's name.
    pub machine: String,
    /// The instance's id.
    pub id: String,
    /// The requested change of the instance: either an event or a target state.
    pub trigger: Trigger,
    /// A JSON object of at most [`MAX_DATA_BYTES`](crate::MAX_DATA_BYTES) bytes, kept in the
    /// history.
    pub data: Option<String>,
    /// A precondition. If it does not hold, the proposal is rejected with `conflict`.
    #[serde(with = "ExpectDef")]
    pub expect: Expect,
    /// The roles that the caller has for this machine. `None` if callers are not authenticated:
    /// then every caller has every role.
    pub roles: Option<Vec<String>>,
    /// If set, a missing instance is first created with these context values, as in
    /// [`Command::Create`](crate::Command::Create). A rejected proposal creates nothing.
    pub create: Option<String>,
}

/// The log encoding of `Expect`. Its own serde form omits unset fields, which postcard cannot do.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Expect")]
struct ExpectDef {
    revision: Option<u64>,
    state: Option<String>,
    etag: Option<Etag>,
}

impl ProposeCommand {
    /// Builds a proposal from the body of a request. `None` if the body names both an event and a
    /// target state, or neither, if it combines `force` with an event or with data, or if it has a
    /// `context` without `create`, or `skip_undo` without `force`.
    pub fn from_request(machine: String, id: String, propose: Propose) -> Option<ProposeCommand> {
        let Propose { event, to, force, skip_undo, data, expect, create, context } = propose;
        if (context.is_some() && !create) || (skip_undo && force.is_none()) {
            return None;
        }
        let create =
            create.then(|| serde_json::Value::Object(context.unwrap_or_default()).to_string());
        let (trigger, data) = match (event, to, force) {
            (Some(event), None, None) => (Trigger::Event(event), data),
            (None, Some(state), None) => (Trigger::State(state), data),
            (None, Some(state), Some(reason)) if data.is_none() => (
                Trigger::Force { state, skip_undo },
                Some([("reason".to_owned(), reason.into())].into_iter().collect()),
            ),
            _ => return None,
        };
        let data =
            data.map(|data| serde_json::to_string(&data).expect("a JSON map always serializes"));
        Some(ProposeCommand {
            machine,
            id,
            trigger,
            data,
            expect: expect.unwrap_or_default(),
            roles: None,
            create,
        })
    }

    pub(crate) fn check(&self) -> Result<(), CheckError> {
        check_instance(&self.machine, &self.id)?;
        self.trigger.check()?;
        self.create.as_ref().map_or(Ok(()), |context| check_json("context", context))?;
        if let Some(state) = &self.expect.state {
            check_path(state).map_err(malformed("expect.state"))?;
        }
        self.data.as_ref().map_or(Ok(()), |data| check_json("data", data))
    }
}

/// What an import sets besides the id and the context of an instance. Times are in milliseconds
/// since the Unix epoch, and one in the future counts as now.
///
/// ```
/// use quorate_machine::{Command, Import};
///
/// let import = Import { entered_ms: Some(1_704_164_645_000), ..Import::in_state("Stopped") };
/// assert!(Command::creation("lifecycle".into(), "7".into(), None, Some(import)).check().is_ok());
/// ```
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Import {
    /// The state to import into. The instance starts there with exactly the given context: no
    /// assignment or eventless transition runs. Limits apply, and timers and invocations start.
    pub state: String,
    /// When the instance was created. By default, `entered_ms`.
    pub created_ms: Option<u64>,
    /// When the instance entered `state`. By default, the time of the import.
    pub entered_ms: Option<u64>,
    /// Whether to allow overdue timers; see [`Reason::TimerOverdue`](crate::Reason::TimerOverdue).
    pub allow_overdue: bool,
    /// Whether to allow an incomplete undo log; see [`Reason::Unlogged`](crate::Reason::Unlogged).
    pub skip_undo: bool,
    /// The offset range of each stream, by name. [`ImportCommand::Records`] fills it later.
    pub streams: BTreeMap<String, StreamExtent>,
}

impl Import {
    /// Imports an instance that enters `state` now.
    pub fn in_state(state: impl Into<String>) -> Import {
        Import { state: state.into(), ..Import::default() }
    }

    /// Moves the import fields out of a request. Returns `None` if the request has no `state`.
    ///
    /// # Errors
    /// If the request has other fields of an import, but no `state`.
    pub fn take_from(request: &mut Mutation) -> Result<Option<Import>, CheckError> {
        let import = Import {
            state: String::new(),
            created_ms: request.created_ms,
            entered_ms: request.entered_ms,
            allow_overdue: request.allow_overdue,
            skip_undo: request.skip_undo,
            streams: std::mem::take(&mut request.streams),
        };
        match request.state.take() {
            Some(state) => Ok(Some(Import { state, ..import })),
            None if import == Import::default() => Ok(None),
            None => Err(malformed("state")(
                "`created_ms`, `entered_ms`, `allow_overdue`, `skip_undo` and `streams` need it",
            )),
        }
    }

    fn check(&self) -> Result<(), CheckError> {
        check_path(&self.state).map_err(malformed("state"))?;
        if self.entered_ms.is_some_and(|entered_ms| Some(entered_ms) < self.created_ms) {
            return Err(malformed("entered_ms")("must not be before `created_ms`"));
        }
        check_extents(&self.streams)
    }
}

/// Imports data from another system. It bypasses the definition, so the server accepts it only from
/// operators.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ImportCommand {
    /// Creates an instance in a given state. From then on, it is an ordinary instance.
    Instance {
        /// The machine's name.
        machine: String,
        /// The instance's id.
        id: String,
        /// The context values that differ from the defaults, as a JSON object.
        context: Option<String>,
        /// The state, the timestamps and the other import options of the instance.
        import: Import,
    },
    /// Imports records into a stream, at the next offsets that the import of its instance reserved.
    /// It must use the same session as that import, and the items must match the stream's type.
    Records {
        /// The machine's name.
        machine: String,
        /// The instance's id.
        id: String,
        /// The stream's name.
        stream: String,
        /// The offset of the first record.
        offset: u64,
        /// The records, within the limits of [`AppendCommand::items`](crate::AppendCommand::items).
        records: Vec<StoredRecord>,
    },
}

impl ImportCommand {
    /// The machine's name.
    pub fn machine(&self) -> &str {
        let (ImportCommand::Instance { machine, .. } | ImportCommand::Records { machine, .. }) =
            self;
        machine
    }

    pub(crate) fn check(&self) -> Result<(), CheckError> {
        match self {
            ImportCommand::Instance { machine, id, context, import } => {
                check_instance(machine, id)?;
                context.as_ref().map_or(Ok(()), |context| check_json("context", context))?;
                import.check()
            }
            ImportCommand::Records { machine, id, stream, offset, records } => {
                check_instance(machine, id)?;
                check_records(stream, *offset, records)
            }
        }
    }
}
