//! The change feed: every creation, transition, deletion and definition, in the order of the log
//! (`GET /v1/watch`).

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::history::HistoryRecord;

/// One event of the feed: a change of an instance or a machine.
///
/// `D` is the data of the proposal, as in a [`HistoryPage`](crate::history::HistoryPage).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(bound = ""))]
pub struct Event<D = Map<String, Value>> {
    /// The position of the event. A reader that sends it as `from` gets the events after it.
    pub position: Position,
    /// The machine name.
    pub machine: String,
    /// The instance id. Absent if the event is about the machine itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The change that this event reports. It has the same format as a record in the history of an
    /// instance.
    #[serde(flatten)]
    #[cfg_attr(feature = "openapi", schema(value_type = HistoryRecord))]
    pub record: HistoryRecord<D>,
}

/// Selects events of the feed. An event must match all fields that are set.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct EventFilter {
    /// Only events of this machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// Only events of this instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Only events that lead into this state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
}

/// A position in the feed of a cluster. Clients should treat its text, `EPOCH-INDEX.SUB`, as opaque.
///
/// Positions have no order of their own: within one history, compare [`Position::log`].
///
/// ```
/// use quorate_api::feed::{LogPosition, Position};
///
/// let position: Position = "5be0cd19137e2179-815.0".parse()?;
/// assert_eq!(position.log, LogPosition { index: 815, sub: 0 });
/// assert_eq!(position.to_string(), "5be0cd19137e2179-815.0");
/// # Ok::<(), quorate_api::feed::PositionError>(())
/// ```
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub struct Position {
    /// The random number that the leader who appended the entry drew for its term. After a restore,
    /// indexes and terms repeat but epochs do not, so positions that the restore undid are detected.
    pub epoch: u64,
    /// The log index of the event, and its number within that log entry.
    pub log: LogPosition,
}

/// The position of an event within one history: a log index, and a number within that log entry.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct LogPosition {
    /// The index of the log entry that caused the event.
    pub index: u64,
    /// The number of the event within its log entry. One entry can cause several events.
    pub sub: u32,
}

/// The text is not a valid feed position.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct PositionError;

impl fmt::Display for PositionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a position has the form EPOCH-INDEX.SUB, as in 5be0cd19137e2179-815.0")
    }
}

impl std::error::Error for PositionError {}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Position { epoch, log: LogPosition { index, sub } } = self;
        write!(f, "{epoch:016x}-{index}.{sub}")
    }
}

impl FromStr for Position {
    type Err = PositionError;

    fn from_str(text: &str) -> Result<Position, PositionError> {
        let read = || {
            let (epoch, log) = text.split_once('-')?;
            let (index, sub) = log.split_once('.')?;
            let digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
            let is_hex = epoch.len() == 16 && epoch.bytes().all(|byte| byte.is_ascii_hexdigit());
            (is_hex && digits(index) && digits(sub)).then_some(())?;
            let log = LogPosition { index: index.parse().ok()?, sub: sub.parse().ok()? };
            Some(Position { epoch: u64::from_str_radix(epoch, 16).ok()?, log })
        };
        read().ok_or(PositionError)
    }
}

#[cfg(feature = "openapi")]
impl utoipa::PartialSchema for Position {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        String::schema()
    }
}

#[cfg(feature = "openapi")]
impl utoipa::ToSchema for Position {}

impl Serialize for Position {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Position {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Position, D::Error> {
        let text = std::borrow::Cow::<str>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}
