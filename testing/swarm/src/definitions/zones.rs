//! The time zones of generated machines.
//!
//! A cron schedule fires at most once a minute, and a run lasts only seconds. So these zones are
//! some seconds behind UTC, and in one of them a minute is always about to begin.

use std::sync::Arc;

use quorate_machine::TimeZones;

use super::data::Field;

const ZONES: u64 = 12;

/// A minute begins, or a new release makes the clocks skip one, only at a multiple of this time.
pub(crate) const STEP_MS: u64 = 1_000;

/// How many seconds the clocks of a zone are behind UTC.
fn lag_seconds(zone: u64) -> u64 {
    (zone + 1) * 60 / ZONES
}

/// The rules of all zones, and those of one real name. `delay_seconds` sets their clocks further back.
pub(crate) fn time_zones(release: &str, other: &str, delay_seconds: u64) -> Arc<TimeZones> {
    let names = (0..ZONES).map(|zone| format!("Zone{zone}")).chain([other.to_owned()]);
    let files: Vec<_> = (0..)
        .zip(names)
        .map(|(zone, name)| (name, tzif(lag_seconds(zone) + delay_seconds)))
        .collect();
    let files = files.iter().map(|(name, file)| (name.as_str(), file.as_slice()));
    TimeZones::from_tzif(release, files).expect("the files are valid")
}

/// A TZif file of version 1 without any change of the clocks (RFC 9636, section 3).
fn tzif(lag_seconds: u64) -> Vec<u8> {
    let offset = -i32::try_from(lag_seconds).expect("it is less than a day");
    let mut file = b"TZif".to_vec();
    // The version, the reserved bytes and the first four counts are zero.
    file.resize(36, 0);
    // There is one type of local time, and its abbreviation takes four bytes.
    file.extend(1_u32.to_be_bytes());
    file.extend(4_u32.to_be_bytes());
    file.extend(offset.to_be_bytes());
    file.extend(b"\0\0SIM\0");
    file
}

/// The expression for the zone of an instance, which many transitions change.
pub(crate) fn expression() -> String {
    format!("'Zone' + string({} % {ZONES})", Field::Trail.reference())
}
