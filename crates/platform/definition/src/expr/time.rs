//! Timestamps and durations, with the ranges of CEL and the texts of the JSON mapping of Protocol
//! Buffers.
//!
//! jiff supplies the calendar. The grammars are ours, because they decide what `apply` accepts, and
//! jiff reads a superset of RFC 3339 that may grow (ADR 15).

use std::fmt;
use std::ops::RangeInclusive;

use jiff::SignedDuration;
use jiff::civil::DateTime;

const MILLISECOND: i64 = 1_000_000;
pub(super) const SECOND: i64 = 1_000 * MILLISECOND;
/// The units of a duration, in nanoseconds.
const UNITS: [(&str, i64); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("ms", MILLISECOND),
    ("s", SECOND),
    ("m", 60 * SECOND),
    ("h", 3_600 * SECOND),
    ("d", 86_400 * SECOND),
];
/// The years 1 to 9999, in seconds since the Unix epoch.
const SECONDS: RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;
const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// An instant in the years 1 to 9999, with nanosecond precision and no leap seconds.
///
/// It is displayed in RFC 3339 format, in UTC, with 0, 3, 6 or 9 fractional digits.
///
/// ```
/// use quorate_definition::expr::Timestamp;
///
/// let noon = Timestamp::parse("2030-06-01T14:00:00.5+02:00").ok_or("invalid")?;
/// assert_eq!(noon.to_string(), "2030-06-01T12:00:00.500Z");
/// # Ok::<(), &str>(())
/// ```
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Timestamp {
    seconds: i64,
    nanos: u32,
}

/// A signed length of time, in nanoseconds: up to about 292 years in either direction.
///
/// It is displayed in seconds, with 0, 3, 6 or 9 fractional digits: `900s`, `-0.250s`.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Duration(pub i64);

impl Timestamp {
    /// Builds a timestamp from seconds since the Unix epoch and the nanoseconds after them. Returns
    /// `None` if either is out of range.
    pub fn new(seconds: i64, nanos: u32) -> Option<Timestamp> {
        (SECONDS.contains(&seconds) && i64::from(nanos) < SECOND)
            .then_some(Timestamp { seconds, nanos })
    }

    /// Converts milliseconds since the Unix epoch. Saturates at the end of the year 9999.
    pub fn from_ms(time_ms: u64) -> Timestamp {
        Timestamp::from_nanos(i128::from(time_ms) * i128::from(MILLISECOND))
            .unwrap_or(Timestamp { seconds: *SECONDS.end(), nanos: 999_000_000 })
    }

    /// Returns the seconds since the Unix epoch, rounded down.
    pub fn seconds(self) -> i64 {
        self.seconds
    }

    /// Returns the nanoseconds since the last full second.
    pub fn nanos(self) -> u32 {
        self.nanos
    }

    /// Returns the milliseconds since the Unix epoch, rounded down.
    pub fn floor_ms(self) -> i64 {
        self.seconds * 1_000 + i64::from(self.nanos) / MILLISECOND
    }

    /// Returns the milliseconds since the Unix epoch, rounded up.
    pub fn ceil_ms(self) -> i64 {
        self.seconds * 1_000 + Duration(self.nanos.into()).ceil_ms()
    }

    /// Parses a `date-time` of RFC 3339, section 5.6. Digits below a nanosecond are dropped.
    /// Returns `None` for any other text, and for a leap second.
    pub fn parse(text: &str) -> Option<Timestamp> {
        let (head, rest) = text.split_at_checked(19)?;
        if !has_shape(head, "0000-00-00T00:00:00") {
            return None;
        }
        let (fraction, zone) = match rest.strip_prefix('.') {
            Some(rest) => Some(split_digits(rest)).filter(|(digits, _)| !digits.is_empty())?,
            None => ("", rest),
        };
        let offset = if has_shape(zone, "Z") {
            0
        } else if has_shape(zone, "+00:00") || has_shape(zone, "-00:00") {
            let hours: i64 = zone[1..3].parse().ok()?;
            let minutes: i64 = zone[4..].parse().ok()?;
            let seconds = (hours < 24 && minutes < 60).then_some(hours * 3_600 + minutes * 60)?;
            if zone.starts_with('-') { -seconds } else { seconds }
        } else {
            return None;
        };
        let [month, day, hour, minute, second] =
            [5, 8, 11, 14, 17].map(|at| head[at..at + 2].parse::<i8>().ok());
        let civil =
            DateTime::new(head[..4].parse().ok()?, month?, day?, hour?, minute?, second?, 0);
        let nanos = u32::try_from(scale(fraction, SECOND)).ok()?;
        Timestamp::new(civil.ok()?.duration_since(EPOCH).as_secs() - offset, nanos)
    }

    /// Like [`parse`](Self::parse), but also reads what databases and spreadsheets export: a space
    /// for the `T`, an offset such as `+02` or `+0200`, no offset (which means UTC), or only a
    /// date.
    pub fn parse_loose(text: &str) -> Option<Timestamp> {
        let (date, time) = text.split_once([' ', 'T', 't']).unwrap_or((text, "00:00:00"));
        let (clock, zone) = time.split_at(time.find(['+', '-', 'Z', 'z']).unwrap_or(time.len()));
        let zone = match zone.len() {
            0 => "Z".to_owned(),
            3 => format!("{zone}:00"),
            5 => format!("{}:{}", zone.get(..3)?, zone.get(3..)?),
            _ => zone.to_owned(),
        };
        Timestamp::parse(&format!("{date}T{}{zone}", clock.trim_end()))
    }

    /// Converts nanoseconds since the Unix epoch. Returns `None` outside the years 1 to 9999.
    pub fn from_nanos(nanos: i128) -> Option<Timestamp> {
        let second = i128::from(SECOND);
        let seconds = nanos.div_euclid(second);
        let nanos = nanos.rem_euclid(second);
        Timestamp::new(seconds.try_into().ok()?, nanos.try_into().ok()?)
    }

    pub(super) fn to_nanos(self) -> i128 {
        i128::from(self.seconds) * i128::from(SECOND) + i128::from(self.nanos)
    }

    pub(crate) fn from_civil(civil: DateTime) -> Option<Timestamp> {
        Timestamp::from_nanos(civil.duration_since(EPOCH).as_nanos())
    }

    /// The date and time in UTC.
    pub(crate) fn civil(self) -> DateTime {
        let since = SignedDuration::from_nanos_i128(self.to_nanos());
        EPOCH.checked_add(since).expect("jiff supports the years 1 to 9999")
    }
}

impl Duration {
    /// Parses an optional sign and decimal numbers with units, such as `1h30m` or `-0.25s`. The
    /// units are `ns`, `us`, `ms`, `s`, `m`, `h` and `d` (24 hours). Returns `None` for any other
    /// text, and if the duration is out of range.
    pub fn parse(text: &str) -> Option<Duration> {
        let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
        if rest == "0" {
            return Some(Duration(0));
        }
        let mut total = 0_i128;
        loop {
            let (whole, after) = split_digits(rest);
            let (fraction, after) = after.strip_prefix('.').map_or(("", after), split_digits);
            let letters = after.find(|c: char| c.is_ascii_digit() || c == '.');
            let (unit, after) = after.split_at(letters.unwrap_or(after.len()));
            let (_, unit) = UNITS.iter().find(|(name, _)| *name == unit)?;
            let whole: u64 =
                if whole.is_empty() && !fraction.is_empty() { 0 } else { whole.parse().ok()? };
            total = total.checked_add(i128::from(whole) * i128::from(*unit))?;
            total = total.checked_add(scale(fraction, *unit))?;
            if after.is_empty() {
                break;
            }
            rest = after;
        }
        i64::try_from(if text.starts_with('-') { -total } else { total }).ok().map(Duration)
    }

    pub(super) fn from_ms(duration_ms: i64) -> Option<Duration> {
        duration_ms.checked_mul(MILLISECOND).map(Duration)
    }

    /// Returns the milliseconds, rounded up.
    pub fn ceil_ms(self) -> i64 {
        self.0 / MILLISECOND + i64::from(self.0 % MILLISECOND > 0)
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let civil = self.civil();
        write!(f, "{:04}-{:02}-{:02}", civil.year(), civil.month(), civil.day())?;
        write!(f, "T{:02}:{:02}:{:02}", civil.hour(), civil.minute(), civil.second())?;
        write_fraction(f, self.nanos.into())?;
        f.write_str("Z")
    }
}

impl fmt::Display for Duration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.0 < 0 { "-" } else { "" }, (self.0 / SECOND).abs())?;
        write_fraction(f, (self.0 % SECOND).abs())?;
        f.write_str("s")
    }
}

fn write_fraction(f: &mut fmt::Formatter<'_>, nanos: i64) -> fmt::Result {
    match nanos {
        0 => Ok(()),
        _ if nanos % MILLISECOND == 0 => write!(f, ".{:03}", nanos / MILLISECOND),
        _ if nanos % 1_000 == 0 => write!(f, ".{:06}", nanos / 1_000),
        _ => write!(f, ".{nanos:09}"),
    }
}

/// Whether `text` is `shape` with any digit for each `0`, and letters in either case.
fn has_shape(text: &str, shape: &str) -> bool {
    let fits = |(byte, expected): (u8, u8)| match expected {
        b'0' => byte.is_ascii_digit(),
        _ => byte.eq_ignore_ascii_case(&expected),
    };
    text.len() == shape.len() && text.bytes().zip(shape.bytes()).all(fits)
}

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(u8::is_ascii_digit).count())
}

/// Multiplies `unit` by the fraction with these decimal digits, and rounds down.
fn scale(digits: &str, unit: i64) -> i128 {
    let add = |sum, digit: u8| (sum + i64::from(digit - b'0') * unit) / 10;
    digits.bytes().rev().fold(0, add).into()
}
