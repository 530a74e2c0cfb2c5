//! The change feed: every creation, transition, deletion, definition and incident, in the order of
//! the log (`GET /v1/watch`).

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::history::HistoryRecord;
use crate::token::{parse_digits, parse_epoch};

/// One event of the feed: a change of an instance or a machine.
// `D` is the data of the proposal, as in a `HistoryPage`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(bound = ""))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Event<D = Map<String, Value>> {
    /// The position of the event. A reader that sends it as `from` receives the events after it.
    pub position: Position,
    /// The machine name.
    pub machine: String,
    /// The instance id. Absent if the event is about the machine itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Whether the instance has stopped matching the filter of a watch with `departures=true`. Such an
    /// event has no context or data. Absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub departed: bool,
    /// The change that this event reports. It has the same format as a record in the history of an
    /// instance.
    #[serde(flatten)]
    #[cfg_attr(feature = "openapi", schema(value_type = HistoryRecord))]
    pub record: HistoryRecord<D>,
}

/// The response to `GET /v1/events`: the newest events that match a filter.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct RecentEvents {
    /// Oldest first. There may be fewer than the limit although the feed has more, because only its
    /// newest 8 MiB are searched.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<Event>))]
    pub events: Vec<Event>,
    /// A watch from this position continues the list without a gap or a repeat.
    pub position: Position,
}

/// Selects events of the feed. An event must match all fields that are set.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct EventFilter {
    /// Only events of this machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// Only events of this instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Only events that lead into this state or one of its descendants.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// Whether to select only the events about incidents. It cannot be combined with `state`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub incidents: bool,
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
    /// The random number that the entry's leader chose for its term. After a restore, indexes and
    /// terms repeat but epochs do not, so positions that the restore undid are detected.
    pub epoch: u64,
    /// The log index of the event, and its number within that log entry.
    pub log: LogPosition,
}

/// The position of an event within one history: a log index, and a number within that log entry.
#[derive(
    Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct LogPosition {
    /// The index of the log entry that caused the event.
    pub index: u64,
    /// The number of the event within its log entry. One entry can cause several events.
    pub sub: u32,
}

impl LogPosition {
    /// Returns the greatest position below this one, which need not be that of an event.
    #[must_use]
    pub fn previous(self) -> LogPosition {
        match self.sub.checked_sub(1) {
            Some(sub) => LogPosition { sub, ..self },
            None => LogPosition { index: self.index.saturating_sub(1), sub: u32::MAX },
        }
    }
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
        // Every response has a position in its etag, and `write!` takes three times as long.
        let mut digits = [b'-'; 17];
        hex::encode_to_slice(epoch.to_be_bytes(), &mut digits[..16]).map_err(|_| fmt::Error)?;
        f.write_str(str::from_utf8(&digits).map_err(|_| fmt::Error)?)?;
        f.write_str(itoa::Buffer::new().format(*index))?;
        f.write_str(".")?;
        f.write_str(itoa::Buffer::new().format(*sub))
    }
}

impl FromStr for Position {
    type Err = PositionError;

    fn from_str(text: &str) -> Result<Position, PositionError> {
        let read = || {
            let (epoch, log) = text.split_once('-')?;
            let (index, sub) = log.split_once('.')?;
            let log = LogPosition { index: parse_digits(index)?, sub: parse_digits(sub)? };
            Some(Position { epoch: parse_epoch(epoch)?, log })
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

/// A position is its text in JSON, and its numbers in binary formats.
impl Serialize for Position {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !serializer.is_human_readable() {
            return (self.epoch, self.log).serialize(serializer);
        }
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Position {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Position, D::Error> {
        if !deserializer.is_human_readable() {
            let (epoch, log) = Deserialize::deserialize(deserializer)?;
            return Ok(Position { epoch, log });
        }
        let text = std::borrow::Cow::<str>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// Where a watch starts. As text, it is a position, `oldest`, or an RFC 3339 time in
/// UTC.
///
/// ```
/// use quorate_api::feed::Start;
///
/// assert_eq!("oldest".parse(), Ok(Start::Oldest));
/// assert_eq!("2026-01-01T00:00:00.5Z".parse(), Ok(Start::TimeMs(1_767_225_600_500)));
/// assert!(matches!("5be0cd19137e2179-815.0".parse(), Ok(Start::After(_))));
/// ```
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Start {
    /// With the event after this position.
    After(Position),
    /// With the oldest event from which the feed is complete for the reader's filter.
    Oldest,
    /// With the first event at or after this time, in milliseconds since the Unix epoch. A time in
    /// the future means now.
    TimeMs(u64),
}

/// The text is not a valid [`Start`].
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct StartError;

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "expected a position such as 5be0cd19137e2179-815.0, `oldest`, or a UTC time such as 2026-01-31T08:00:00Z",
        )
    }
}

impl std::error::Error for StartError {}

impl From<Position> for Start {
    fn from(position: Position) -> Start {
        Start::After(position)
    }
}

impl fmt::Display for Start {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        /// The end of the year 9999, after which humantime fails to format a time.
        const MAX_TIME_MS: u64 = 253_402_300_799_999;
        match self {
            Start::After(position) => position.fmt(f),
            Start::Oldest => f.write_str("oldest"),
            Start::TimeMs(time_ms) => {
                let time = UNIX_EPOCH + Duration::from_millis(MAX_TIME_MS.min(*time_ms));
                humantime::format_rfc3339_millis(time).fmt(f)
            }
        }
    }
}

impl FromStr for Start {
    type Err = StartError;

    fn from_str(text: &str) -> Result<Start, StartError> {
        let time = || {
            let since_epoch =
                humantime::parse_rfc3339(text).ok()?.duration_since(UNIX_EPOCH).ok()?;
            Some(Start::TimeMs(since_epoch.as_millis().try_into().ok()?))
        };
        match text {
            "oldest" => Ok(Start::Oldest),
            _ => text.parse().ok().map(Start::After).or_else(time).ok_or(StartError),
        }
    }
}

#[cfg(feature = "openapi")]
impl utoipa::PartialSchema for Start {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        String::schema()
    }
}

#[cfg(feature = "openapi")]
impl utoipa::ToSchema for Start {}

/// The form of a [`Start`] in binary formats, where its text would lose times beyond the year 9999.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Start")]
enum BinaryStart {
    After(Position),
    Oldest,
    TimeMs(u64),
}

impl Serialize for Start {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !serializer.is_human_readable() {
            return BinaryStart::serialize(self, serializer);
        }
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Start {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Start, D::Error> {
        if !deserializer.is_human_readable() {
            return BinaryStart::deserialize(deserializer);
        }
        let text = std::borrow::Cow::<str>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}
