//! The rules of time zones, as replicated state (ADR 15).
//!
//! Governments change these rules several times a year, so two nodes rarely have the same copy of
//! them. `apply` therefore knows only the rules that a command has brought through the log. The
//! node that proposes the command reads them from a [`database`], and turns each [`zone`] into a
//! plain list of the moments at which its clocks change.

mod database;
mod zone;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::{fmt, io};

use quorate_api::time_zones::is_newer;
use quorate_definition::expr::ZoneRules;
use serde::{Deserialize, Serialize};

pub use self::database::TimeZoneError;
pub(crate) use self::zone::Zone;
use crate::error::{CheckError, malformed};
use crate::storage::Storage;
use crate::storage::key::{Key, kind};
use crate::storage::record::{encode, to_slice};

/// The maximum number of time zones in one update, to bound memory. A real release has about 600.
const MAX_ZONES: usize = 2_000;

/// One release of the [IANA time zone database](https://www.iana.org/time-zones).
///
/// A registry starts without any zone. Before the first instance of a definition that
/// [uses them](crate::Definition::uses_time_zones), propose
/// [`Command::UpdateTimeZones`](crate::Command::UpdateTimeZones), as the server does.
///
/// ```
/// use quorate_machine::{Command, Definition, TimeZones, simulation::Simulation};
///
/// let mut simulation = Simulation::new(&Definition::lifecycle(), 0);
/// simulation.apply(Command::UpdateTimeZones(TimeZones::bundled()), None);
/// assert_eq!(simulation.registry.time_zone_version(), Some(TimeZones::bundled_version()));
/// ```
#[derive(Clone, PartialEq, Eq, Default)]
pub struct TimeZones {
    /// The release, such as `2026f`. Empty if there are no rules.
    version: String,
    zones: BTreeMap<String, Arc<Zone>>,
}

/// The encoding of `TimeZones` in commands and in the table. Most zones share their rules with
/// others, so each set of rules is written once, with the names of its zones.
#[derive(Serialize, Deserialize)]
struct Record<'a> {
    version: &'a str,
    #[serde(borrow)]
    names: BTreeMap<Arc<Zone>, Vec<&'a str>>,
}

impl TimeZones {
    pub(crate) fn none() -> &'static TimeZones {
        static NONE: TimeZones = TimeZones { version: String::new(), zones: BTreeMap::new() };
        &NONE
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Zone> {
        self.zones.get(name).map(AsRef::as_ref)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.zones.keys().map(String::as_str)
    }

    pub(crate) fn check(&self) -> Result<(), CheckError> {
        if self.zones.len() > MAX_ZONES {
            return Err(malformed("time zones")(format!("must be at most {MAX_ZONES}")));
        }
        Ok(())
    }

    fn to_bytes(&self) -> Vec<u8> {
        let mut record = Record { version: &self.version, names: BTreeMap::new() };
        for (name, zone) in &self.zones {
            record.names.entry(Arc::clone(zone)).or_default().push(name);
        }
        let mut bytes = Vec::new();
        encode(&record, &mut bytes);
        bytes
    }

    /// Returns `None` unless `bytes` hold exactly one set of valid rules.
    fn from_bytes(bytes: &[u8]) -> Option<TimeZones> {
        let (record, rest) = postcard::take_from_bytes::<Record<'_>>(bytes).ok()?;
        if !rest.is_empty() || !record.names.keys().all(|zone| zone.is_valid()) {
            return None;
        }
        let mut zones = BTreeMap::new();
        for (zone, names) in record.names {
            zones.extend(names.into_iter().map(|name| (name.to_owned(), Arc::clone(&zone))));
        }
        Some(TimeZones { version: record.version.to_owned(), zones })
    }

    /// The release of the rules, or `None` if there are none.
    pub(crate) fn release(&self) -> Option<&str> {
        Some(self.version.as_str()).filter(|version| !version.is_empty())
    }

    /// Adopts the rules of `new` from `now_ms` on, if they are of a later release.
    pub(crate) fn update(
        self: &mut Arc<Self>,
        storage: &mut Storage,
        new: &TimeZones,
        now_ms: u64,
    ) {
        if !is_newer(&new.version, &self.version) {
            return;
        }
        let next_second = (now_ms / 1_000 + 1).cast_signed();
        let current = Arc::make_mut(self);
        current.version.clone_from(&new.version);
        // A zone that the new release lacks keeps its rules, because instances may still use it.
        for (name, rules) in &new.zones {
            let zone = current.zones.entry(name.clone()).or_insert_with(|| Arc::clone(rules));
            if *zone != *rules {
                *zone = Arc::new(zone.followed_by(rules, next_second));
            }
        }
        storage.put(Key::new(kind::TIME_ZONES), to_slice(current));
    }

    pub(crate) fn load(storage: &Storage) -> io::Result<Arc<TimeZones>> {
        storage.load_metadata(&Key::new(kind::TIME_ZONES))
    }
}

impl ZoneRules for TimeZones {
    fn offset_at(&self, zone: &str, seconds: i64) -> Option<i64> {
        Some(self.get(zone)?.offset_at(seconds))
    }
}

impl fmt::Debug for TimeZones {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TimeZones").field("version", &self.version).finish_non_exhaustive()
    }
}

/// Serializes the zones with `to_bytes`, which writes rules that several zones share only once.
impl Serialize for TimeZones {
    fn serialize<S: serde::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_bytes(&self.to_bytes())
    }
}

impl<'de> Deserialize<'de> for TimeZones {
    fn deserialize<D: serde::Deserializer<'de>>(source: D) -> Result<TimeZones, D::Error> {
        let zones = TimeZones::from_bytes(&Vec::deserialize(source)?);
        zones.ok_or_else(|| serde::de::Error::custom("invalid rules of time zones"))
    }
}
