//! Reads the times that databases and data frames write.

use jiff::civil::{DateTime, datetime};
use jiff::fmt::temporal::{DateTimeParser, Pieces};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use quorate_machine::Timestamp;

/// How to read times that have no offset or unit.
#[derive(clap::Args, Clone, Default, Debug)]
pub(crate) struct TimeFormat {
    /// The zone of times without an offset, e.g. UTC, Europe/Berlin or +02:00
    #[arg(long, value_name = "ZONE", value_parser = zone, allow_hyphen_values = true)]
    pub(crate) time_zone: Option<TimeZone>,
    /// Read numeric times as Unix time in this unit
    #[arg(long, value_name = "UNIT")]
    pub(crate) time_unit: Option<Unit>,
}

#[derive(Copy, Clone, Debug, clap::ValueEnum)]
pub(crate) enum Unit {
    S,
    Ms,
    Us,
    Ns,
}

fn zone(text: &str) -> Result<TimeZone, jiff::Error> {
    DateTimeParser::new().parse_time_zone(text)
}

impl TimeFormat {
    /// Parses RFC 3339, its variants in SQL, or a Unix time. The error is a message for the user.
    pub(crate) fn parse(&self, text: &str) -> Result<Timestamp, String> {
        let invalid = || format!("`{text}` is not a time such as 2024-01-02 03:04:05+00");
        let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
        if whole.parse::<i64>().is_ok() && fraction.bytes().all(|byte| byte.is_ascii_digit()) {
            let digits = match self.time_unit {
                Some(Unit::S) => 9,
                Some(Unit::Ms) => 6,
                Some(Unit::Us) => 3,
                Some(Unit::Ns) => 0,
                None => {
                    return Err(format!("`{text}` is a number; give its unit with --time-unit"));
                }
            };
            let nanoseconds = format!("{whole}{fraction:0<digits$.digits$}").parse().ok();
            let time = nanoseconds.and_then(Timestamp::from_nanos);
            return time.ok_or_else(|| format!("`{text}` is out of range; check --time-unit"));
        }
        // BigQuery and Ruby put a space before the zone.
        let joined = match text.rsplit_once(' ') {
            Some((time, "UTC")) => &format!("{time}Z"),
            Some((time, offset)) if offset.starts_with(['+', '-']) => &format!("{time}{offset}"),
            Some(_) | None => text,
        };
        let pieces = Pieces::parse(joined).map_err(|_| invalid())?;
        let zone = match pieces.to_numeric_offset() {
            Some(offset) => Some(TimeZone::fixed(offset)),
            // RFC 9557 names the zone in brackets: 2024-01-02T03:04:05[Europe/Berlin].
            None => pieces.to_time_zone().map_err(|_| format!("`{text}` has an unknown zone"))?,
        };
        let zone = zone
            .or_else(|| self.time_zone.clone())
            .ok_or_else(|| format!("`{text}` has no offset; give its zone with --time-zone"))?;
        let local = pieces.date().to_datetime(pieces.time().unwrap_or_default());
        let offset = match zone.to_ambiguous_timestamp(local).offset() {
            // Correct data has times in the repeated hour, so they are read as the earlier one.
            AmbiguousOffset::Unambiguous { offset }
            | AmbiguousOffset::Fold { before: offset, .. } => offset,
            // A date means the start of that day, also where the clocks skip midnight.
            AmbiguousOffset::Gap { before, .. }
                if pieces.time().is_none() && day_exists(&zone, local) =>
            {
                before
            }
            AmbiguousOffset::Gap { before, after } => {
                return Err(skipped(text, &zone, before, after));
            }
        };
        // This avoids jiff's timestamps, which end a day before its dates do.
        let nanoseconds = local.duration_since(datetime(1970, 1, 1, 0, 0, 0, 0)).as_nanos()
            - i128::from(offset.seconds()) * 1_000_000_000;
        Timestamp::from_nanos(nanoseconds)
            .ok_or_else(|| format!("`{text}` is outside the years 1 to 9999 in UTC"))
    }

    /// Like [`TimeFormat::parse`], in milliseconds since the Unix epoch.
    pub(crate) fn parse_ms(&self, text: &str) -> Result<u64, String> {
        u64::try_from(self.parse(text)?.floor_ms()).map_err(|_| format!("`{text}` is before 1970"))
    }
}

/// Whether any part of the day that starts at `midnight` exists in `zone`.
fn day_exists(zone: &TimeZone, midnight: DateTime) -> bool {
    zone.to_timestamp(midnight).is_ok_and(|start| zone.to_datetime(start).date() == midnight.date())
}

/// The message for a local time that the clocks skipped when they went forward.
fn skipped(text: &str, zone: &TimeZone, before: Offset, after: Offset) -> String {
    let name = zone.iana_name().unwrap_or("its time zone");
    format!(
        "`{text}` does not exist in {name}, because the clocks skipped it when they went from \
         UTC{before} to UTC{after}; check that --time-zone is the zone of the file, or else \
         correct the time or add its offset"
    )
}

/// Parses a time in UTC unless it has an offset, in milliseconds since the Unix epoch.
pub(crate) fn utc_ms(text: &str) -> Result<u64, String> {
    let format = TimeFormat { time_zone: Some(TimeZone::UTC), time_unit: None };
    format
        .parse_ms(text)
        .map_err(|_| format!("`{text}` is not a time such as 2026-01-31T08:00:00Z"))
}

/// This host's clock, in milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> u64 {
    u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use jiff::tz::TimeZone;

    use super::{TimeFormat, Unit, utc_ms, zone};

    fn read(text: &str, time_zone: Option<TimeZone>, time_unit: Option<Unit>) -> String {
        let time = TimeFormat { time_zone, time_unit }.parse(text);
        time.map_or_else(|error| error, |time| time.to_string())
    }

    #[test]
    fn times_with_an_offset_need_no_option() {
        for (text, expected) in [
            ("2024-01-02T03:04:05Z", "2024-01-02T03:04:05Z"),
            ("2024-01-02 03:04:05.123456+00", "2024-01-02T03:04:05.123456Z"),
            ("2024-01-02 08:34:05+05:30", "2024-01-02T03:04:05Z"),
            ("2024-01-02 03:04:05.123456789+00:00", "2024-01-02T03:04:05.123456789Z"),
            ("2024-01-01 19:04:05 -0800", "2024-01-02T03:04:05Z"),
            ("2024-01-02 03:04:05 UTC", "2024-01-02T03:04:05Z"),
            // PostgreSQL 18 writes offsets with seconds for old times, here in Africa/Monrovia.
            ("1971-01-02 02:19:35-00:44:30", "1971-01-02T03:04:05Z"),
        ] {
            assert_eq!(read(text, None, None), expected);
            assert_eq!(read(text, zone("-03:00").ok(), Some(Unit::S)), expected);
        }
    }

    #[test]
    fn a_zone_or_a_unit_is_never_guessed() {
        for text in ["2024-01-02 03:04:05", "2024-01-02"] {
            assert!(read(text, None, None).ends_with("--time-zone"), "{text}");
        }
        for text in ["1704164645", "20240102"] {
            assert!(read(text, zone("UTC").ok(), None).ends_with("--time-unit"), "{text}");
        }
        for text in ["", "infinity", "0000-00-00 00:00:00", "01/02/2024", "1.5e9"] {
            assert!(
                read(text, zone("UTC").ok(), Some(Unit::S)).contains("is not a time"),
                "{text}"
            );
        }
        assert!(read("1704164645123", None, Some(Unit::S)).contains("out of range"));
    }

    #[test]
    fn local_times_follow_daylight_saving_time() {
        let berlin = || zone("CET-1CEST,M3.5.0,M10.5.0/3").ok();
        assert_eq!(read("2024-01-02", berlin(), None), "2024-01-01T23:00:00Z");
        assert_eq!(read("2024-07-02 03:04:05", berlin(), None), "2024-07-02T01:04:05Z");
        assert_eq!(read("2024-10-27 02:30:00", berlin(), None), "2024-10-27T00:30:00Z");
    }

    /// Regression test: such a time was moved by an hour.
    #[test]
    fn a_time_that_the_clocks_skipped_is_an_error() {
        let berlin = || zone("CET-1CEST,M3.5.0,M10.5.0/3").ok();
        for text in ["2024-03-31 02:00:00", "2024-03-31 02:59:59.999"] {
            let error = read(text, berlin(), None);
            assert!(error.contains("does not exist") && error.contains("+01 to UTC+02"), "{error}");
        }
        assert_eq!(read("2024-03-31 01:59:59", berlin(), None), "2024-03-31T00:59:59Z");
        assert_eq!(read("2024-03-31 03:00:00", berlin(), None), "2024-03-31T01:00:00Z");
        assert_eq!(read("2024-03-31 02:30:00+01", berlin(), None), "2024-03-31T01:30:00Z");
    }

    #[test]
    fn a_date_is_the_start_of_its_day_even_without_a_midnight() {
        let brazil = || zone("America/Sao_Paulo").ok();
        let samoa = zone("Pacific/Apia").ok();
        assert_eq!(read("2018-11-04", brazil(), None), "2018-11-04T03:00:00Z");
        assert!(read("2018-11-04 00:00:00", brazil(), None).contains("does not exist"));
        // Samoa skipped this whole day when it crossed the date line.
        assert!(read("2011-12-30", samoa, None).contains("does not exist in Pacific/Apia"));
    }

    /// Regression test: the brackets were ignored, so the time was read in another zone.
    #[test]
    fn a_zone_in_brackets_is_the_zone_of_the_time() {
        let utc = || Some(TimeZone::UTC);
        assert_eq!(read("2024-07-02T12:00:00[Europe/Berlin]", utc(), None), "2024-07-02T10:00:00Z");
        assert!(read("2024-07-02T12:00:00[Mars/Olympus]", utc(), None).contains("unknown zone"));
        assert_eq!(utc_ms("1970-01-01T01:00:01[Europe/Berlin]"), Ok(1_000));
        assert!(utc_ms("2024-03-31T02:30:00[Europe/Berlin]").is_err());
    }

    /// In jiff 1.1, `Timestamp` ends at 9999-12-30T22:00:00.999999999Z, so that it is a date of the
    /// year 9999 at any offset. It cannot hold 9999-12-31, which databases use for "never".
    #[test]
    fn the_last_day_of_9999_is_a_time() {
        assert_eq!(jiff::Timestamp::MAX.to_string(), "9999-12-30T22:00:00.999999999Z");
        for text in ["9999-12-31T00:00:00Z", "9999-12-31T23:59:59.999999999Z"] {
            assert_eq!(read(text, None, None), text);
        }
        let berlin = zone("CET-1CEST,M3.5.0,M10.5.0/3").ok();
        assert_eq!(read("9999-12-31 23:59:59", berlin, None), "9999-12-31T22:59:59Z");
        assert_eq!(read("253402300799", None, Some(Unit::S)), "9999-12-31T23:59:59Z");
        assert_eq!(utc_ms("9999-12-31T23:59:59Z"), Ok(253_402_300_799_000));
        assert!(read("9999-12-31 23:59:59-01", None, None).contains("outside the years"));
    }

    #[test]
    fn unix_times_are_exact() {
        for (text, unit) in [
            ("1704164645.123000", Unit::S),
            ("1704164645123", Unit::Ms),
            ("1704164645123.0", Unit::Ms),
            ("1704164645123000", Unit::Us),
            ("1704164645123000000", Unit::Ns),
        ] {
            assert_eq!(read(text, None, Some(unit)), "2024-01-02T03:04:05.123Z");
        }
    }
}
