//! Cron schedules: which minutes of the calendar they name. Time zones are not involved here.
//!
//! The grammar is in `docs/guides/timers.md`. It decides what `apply` accepts, so it is
//! parsed here and not by a library, whose dialect can change with a patch release. ADR 15 compares
//! the libraries, and says why the search is not left to one either.

use std::str::FromStr;

use jiff::civil::{Date, Time};

use crate::expr::Timestamp;
use crate::foundation::meter::Meter;
use crate::foundation::quote::quoted;

/// The maximum length of a cron schedule, in bytes.
pub const MAX_CRON_BYTES: usize = 256;
/// The cost of trying the days of one month.
const MONTH_COST: usize = 8;
/// The most days that each month can have.
const MONTH_DAYS: [i8; 12] = [31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];

/// Why a text is not a usable cron schedule.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CronError {
    /// The text is longer than [`MAX_CRON_BYTES`].
    #[error("schedule is too long (limit {MAX_CRON_BYTES} bytes)")]
    TooLong,
    /// The text has this number of fields instead of five.
    #[error("a schedule has 5 fields, found {0}")]
    FieldCount(usize),
    /// One of the comma-separated items of a field is malformed or out of range.
    #[error("invalid {field}: {}", quoted(.item))]
    Item {
        /// The name of the field, such as "hour".
        field: &'static str,
        /// The item as it was written.
        item: String,
    },
    /// None of the months has any of the days, as with February 30.
    #[error("this schedule never fires")]
    Never,
}

/// A schedule with the five fields of POSIX `crontab`: minute, hour, day, month and weekday.
///
/// ```
/// use quorate_definition::Cron;
/// use quorate_definition::expr::Timestamp;
/// use quorate_definition::meter::Meter;
///
/// let weekdays: Cron = "0 9 * * MON-FRI".parse()?;
/// let saturday = Timestamp::parse("2027-03-13T12:00:00Z").ok_or("invalid")?;
/// let monday = Timestamp::parse("2027-03-15T09:00:00Z").ok_or("invalid")?;
/// assert_eq!(weekdays.next(saturday.seconds(), &Meter::default()), Some(monday.seconds()));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cron {
    minutes: Set,
    hours: Set,
    months: Set,
    /// The items of both day fields, of which one must match. Empty if both fields are `*`.
    days: Vec<Day>,
}

/// One item of the day or the weekday field. Sunday is 0 or 7.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Day {
    OfMonth(Set),
    OfWeek(Set),
    /// `L`
    Last,
    /// `5L`
    LastWeekday(i8),
    /// `5#2`
    NthWeekday {
        weekday: i8,
        nth: i8,
    },
}

/// A set of numbers from 0 to 63.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Set(u64);

impl Set {
    fn contains(self, number: i8) -> bool {
        self.0 & (1 << number) != 0
    }
}

/// The values that one of the five fields allows.
struct Field {
    name: &'static str,
    min: i8,
    max: i8,
    /// The names of the values, starting with that of `min`.
    names: &'static [&'static str],
}

const MINUTE: Field = Field { name: "minute", min: 0, max: 59, names: &[] };
const HOUR: Field = Field { name: "hour", min: 0, max: 23, names: &[] };
const DAY: Field = Field { name: "day", min: 1, max: 31, names: &[] };
const MONTH: Field = Field {
    name: "month",
    min: 1,
    max: 12,
    names: &["JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"],
};
const WEEKDAY: Field = Field {
    name: "weekday",
    min: 0,
    max: 7,
    names: &["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT", "SUN"],
};

impl FromStr for Cron {
    type Err = CronError;

    fn from_str(text: &str) -> Result<Cron, CronError> {
        if text.len() > MAX_CRON_BYTES {
            return Err(CronError::TooLong);
        }
        let text = match text.trim_ascii() {
            "@hourly" => "0 * * * *",
            "@daily" => "0 0 * * *",
            "@weekly" => "0 0 * * 0",
            "@monthly" => "0 0 1 * *",
            "@yearly" => "0 0 1 1 *",
            text => text,
        };
        let fields: Vec<&str> = text.split_ascii_whitespace().collect();
        let [minute, hour, day, month, weekday] = fields[..] else {
            return Err(CronError::FieldCount(fields.len()));
        };
        let mut days = Vec::new();
        if day != "*" {
            days.extend(DAY.items(day, Day::of_month)?);
        }
        if weekday != "*" {
            days.extend(WEEKDAY.items(weekday, Day::of_week)?);
        }
        // Repeating a rare day would multiply the cost of a long search.
        days.sort_unstable();
        days.dedup();
        let cron = Cron {
            minutes: MINUTE.set(minute)?,
            hours: HOUR.set(hour)?,
            months: MONTH.set(month)?,
            days,
        };
        if cron.ever_fires() { Ok(cron) } else { Err(CronError::Never) }
    }
}

impl Cron {
    /// Whether the hour field covers all 24 hours.
    pub fn is_hourly(&self) -> bool {
        self.hours.0.count_ones() == 24
    }

    /// Returns the first match strictly after `after`, or `None` if it is beyond the year 9999.
    /// Both are readings of a local clock, in seconds since it showed 1970-01-01 00:00.
    ///
    /// The search covers at most 40 years, the longest wait for a fifth Monday in February.
    pub fn next(&self, after: i64, meter: &Meter) -> Option<i64> {
        let next_minute = (after.div_euclid(60) + 1).checked_mul(60)?;
        let start = Timestamp::new(next_minute, 0)?.civil();
        let today = self.first_time(start.time());
        let from = if today.is_some() { start.date() } else { start.date().tomorrow().ok()? };
        let date = self.first_date(from, meter)?;
        let time = if date == start.date() { today } else { self.first_time(Time::midnight()) };
        Some(Timestamp::from_civil(date.to_datetime(time?))?.seconds())
    }

    fn first_time(&self, from: Time) -> Option<Time> {
        (from.hour()..24).filter(|hour| self.hours.contains(*hour)).find_map(|hour| {
            let first = if hour == from.hour() { from.minute() } else { 0 };
            let minute = (first..60).find(|minute| self.minutes.contains(*minute))?;
            Time::new(hour, minute, 0, 0).ok()
        })
    }

    fn first_date(&self, mut from: Date, meter: &Meter) -> Option<Date> {
        loop {
            meter.charge(1);
            if self.months.contains(from.month()) {
                meter.charge(MONTH_COST * self.days.len());
                for day in from.day()..=from.days_in_month() {
                    let date = Date::new(from.year(), from.month(), day).ok()?;
                    if self.days.is_empty() || self.days.iter().any(|day| day.matches(date)) {
                        return Some(date);
                    }
                }
            }
            from = from.last_of_month().tomorrow().ok()?;
        }
    }

    /// Every month sooner or later has each weekday five times, so only numbered days can be absent.
    fn ever_fires(&self) -> bool {
        let months = (1..).zip(MONTH_DAYS).filter(|(month, _)| self.months.contains(*month));
        let longest = months.map(|(_, days)| days).max().unwrap_or(0);
        let exists = |day: &Day| {
            let Day::OfMonth(days) = day else { return true };
            (1..=longest).any(|day| days.contains(day))
        };
        self.days.is_empty() || self.days.iter().any(exists)
    }
}

impl Day {
    fn of_month(item: &str) -> Option<Day> {
        if item == "L" { Some(Day::Last) } else { DAY.range(item).map(Day::OfMonth) }
    }

    fn of_week(item: &str) -> Option<Day> {
        if let Some((weekday, nth)) = item.split_once('#') {
            let nth = number(nth).filter(|nth| (1..=5).contains(nth))?;
            Some(Day::NthWeekday { weekday: WEEKDAY.value(weekday, 0)?, nth })
        } else if let Some(weekday) = item.strip_suffix('L') {
            WEEKDAY.value(weekday, 0).map(Day::LastWeekday)
        } else {
            WEEKDAY.range(item).map(Day::OfWeek)
        }
    }

    fn matches(self, date: Date) -> bool {
        let day = date.day();
        let actual = date.weekday().to_sunday_zero_offset();
        match self {
            Day::OfMonth(days) => days.contains(day),
            Day::OfWeek(weekdays) => weekdays.contains(actual) || weekdays.contains(actual + 7),
            Day::Last => day == date.days_in_month(),
            Day::LastWeekday(weekday) => weekday % 7 == actual && day + 7 > date.days_in_month(),
            Day::NthWeekday { weekday, nth } => weekday % 7 == actual && (day + 6) / 7 == nth,
        }
    }
}

impl Field {
    fn items<T>(&self, text: &str, parse: impl Fn(&str) -> Option<T>) -> Result<Vec<T>, CronError> {
        let invalid = |item: &str| CronError::Item { field: self.name, item: item.to_owned() };
        text.split(',').map(|item| parse(item).ok_or_else(|| invalid(item))).collect()
    }

    fn set(&self, text: &str) -> Result<Set, CronError> {
        let items = self.items(text, |item| self.range(item))?;
        Ok(Set(items.iter().fold(0, |all, item| all | item.0)))
    }

    /// Parses `*`, `5` or `5-9`, with an optional step.
    fn range(&self, item: &str) -> Option<Set> {
        let (range, step) = item.split_once('/').unwrap_or((item, "1"));
        // A longer step, as in `*/90`, would not mean what its author hopes.
        let step = number(step).filter(|step| (1..=self.max - self.min + 1).contains(step))?;
        let values = if range == "*" {
            self.min..=self.max
        } else if let Some((first, last)) = range.split_once('-') {
            let first = self.value(first, self.min)?;
            first..=self.value(last, first)?
        } else {
            let first = self.value(range, self.min)?;
            first..=if item.contains('/') { self.max } else { first }
        };
        let values = values.step_by(step.unsigned_abs().into());
        Some(Set(values.fold(0, |all, value| all | (1 << value))))
    }

    /// Parses a number or a name that is at least `min`. So the `SUN` of `SAT-SUN` is 7.
    fn value(&self, text: &str, min: i8) -> Option<i8> {
        let named = (self.min..).zip(self.names).filter(|(_, it)| it.eq_ignore_ascii_case(text));
        let mut values = named.map(|(value, _)| value).chain(number(text));
        values.find(|value| (min..=self.max).contains(value))
    }
}

/// Unlike `str::parse`, this accepts no sign.
fn number(text: &str) -> Option<i8> {
    text.parse().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()))
}
