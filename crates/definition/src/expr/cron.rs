//! Cron schedules with five fields, in UTC.
//!
//! croner parses a schedule and tells which days match. The search for the next time is ours,
//! because its work has to be counted in the same way by every release.

use croner::Weekday;
use croner::parser::{CronParser, Seconds, Year};
use jiff::civil::{Date, DateTime};

use crate::expr::time::Timestamp;

/// The longest schedule, in bytes.
const MAX_SCHEDULE_BYTES: usize = 256;
/// The cost of parsing a schedule, besides one unit per byte.
pub(super) const PARSE_COST: usize = 200;
/// The cost of trying the days of one month.
const MONTH_COST: usize = 16;

/// Why a text is not a usable schedule.
#[derive(Debug, thiserror::Error)]
pub(super) enum ScheduleError {
    #[error("schedule is too long (limit {MAX_SCHEDULE_BYTES} bytes)")]
    TooLong,
    #[error("invalid schedule: {0}")]
    Syntax(croner::CronError),
    #[error("this schedule never fires")]
    Never,
}

/// A schedule that fires at least once in 40 years, the longest gap between two leap days that fall
/// on the same weekday.
pub(super) struct Schedule(croner::CronPattern);

impl Schedule {
    pub(super) fn parse(text: &str) -> Result<Schedule, ScheduleError> {
        if text.len() > MAX_SCHEDULE_BYTES {
            return Err(ScheduleError::TooLong);
        }
        let parser = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed);
        // Most implementations read `5/15` as `5-59/15`; croner calls that sloppy.
        let parser = parser.sloppy_ranges(true);
        let schedule = Schedule(parser.build().parse(text).map_err(ScheduleError::Syntax)?.pattern);
        if schedule.ever_fires() { Ok(schedule) } else { Err(ScheduleError::Never) }
    }

    /// Whether a day matches depends only on its number, its weekday and the length of its month,
    /// and the calendar has every combination of these.
    fn ever_fires(&self) -> bool {
        const LENGTHS: [(i32, &[u32], u32); 4] = [
            (2001, &[1, 3, 5, 7, 8, 10, 12], 31),
            (2001, &[4, 6, 9, 11], 30),
            (2004, &[2], 29),
            (2001, &[2], 28),
        ];
        let has_day = |&(year, months, days): &(i32, &[u32], u32)| {
            months.iter().any(|month| self.0.month_match(*month) == Ok(true))
                && (1..=days).any(|day| (0..7).any(|it| self.matches(year, months[0], day, it)))
        };
        self.first_time(0).is_some() && LENGTHS.iter().any(has_day)
    }

    fn matches(&self, year: i32, month: u32, day: u32, days_from_sunday: u32) -> bool {
        let weekday = Weekday::from_days_from_sunday(days_from_sunday);
        self.0.day_match(year, month, day, weekday) == Ok(true)
    }

    /// The first matching hour and minute that is at least `from` minutes after midnight.
    fn first_time(&self, from: u32) -> Option<(i8, i8)> {
        let mut hours = (from / 60..24).filter(|hour| self.0.hour_match(*hour) == Ok(true));
        hours.find_map(|hour| {
            let mut minutes = from.saturating_sub(hour * 60)..60;
            let minute = minutes.find(|minute| self.0.minute_match(*minute) == Ok(true))?;
            Some((hour.try_into().ok()?, minute.try_into().ok()?))
        })
    }

    /// Returns the first time strictly after `after`, or `None` if it is beyond the year 9999. Adds
    /// the work to `cost`.
    pub(super) fn next(&self, after: Timestamp, cost: &mut usize) -> Option<Timestamp> {
        let number = |value: i8| u32::from(value.unsigned_abs());
        let start: DateTime = after.civil();
        let today = self.first_time(number(start.hour()) * 60 + number(start.minute()) + 1);
        let mut first =
            if today.is_some() { start.date() } else { start.date().tomorrow().ok()? };
        loop {
            let (year, month) = (first.year(), first.month());
            *cost += 1;
            if self.0.month_match(number(month)) == Ok(true) {
                *cost += MONTH_COST;
                let weekday = |day| first.weekday().to_sunday_zero_offset() + day - first.day();
                let matches = |day: &i8| {
                    self.matches(
                        year.into(),
                        number(month),
                        number(*day),
                        number(weekday(*day) % 7),
                    )
                };
                if let Some(day) = (first.day()..=first.days_in_month()).find(matches) {
                    let date = Date::new(year, month, day).ok()?;
                    let (hour, minute) =
                        if date == start.date() { today } else { self.first_time(0) }?;
                    return Timestamp::from_civil(date.at(hour, minute, 0, 0));
                }
            }
            first = first.last_of_month().tomorrow().ok()?;
        }
    }
}
