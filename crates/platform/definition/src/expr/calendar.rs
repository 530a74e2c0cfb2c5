//! Adds months and days on the clocks of a time zone (ADR 15).

use std::fmt;
use std::ops::Range;

use jiff::Span;
use jiff::civil::DateTime;

use crate::expr::{EvalErrorKind, Timestamp};

/// The years 1970 to 2199 in Unix seconds, for which a cluster has the rules of time zones.
pub const ZONE_RULE_SECONDS: Range<i64> = 0..7_258_118_400;

const DAY_SECONDS: i64 = 86_400;

/// The rules of time zones. The caller supplies them, because all nodes must use the same ones.
pub trait ZoneRules: fmt::Debug {
    /// Returns by how many seconds the clocks of `zone` are ahead of UTC at a Unix time in
    /// [`ZONE_RULE_SECONDS`] or close to it, or `None` if there is no such zone.
    fn offset_at(&self, zone: &str, seconds: i64) -> Option<i64>;
}

/// Knows no zone.
impl ZoneRules for () {
    fn offset_at(&self, _: &str, _: i64) -> Option<i64> {
        None
    }
}

/// The dates and times of one zone.
pub(super) struct Calendar<'a> {
    pub(super) rules: &'a dyn ZoneRules,
    /// `None` stands for UTC.
    pub(super) zone: Option<&'a str>,
}

type Outcome<T> = Result<T, EvalErrorKind>;

impl Calendar<'_> {
    /// If the resulting month is too short, the result is on its last day.
    pub(super) fn add_months(&self, time: Timestamp, months: i64) -> Outcome<Timestamp> {
        self.add(time, in_range(Span::new().try_months(months).ok())?)
    }

    pub(super) fn add_days(&self, time: Timestamp, days: i64) -> Outcome<Timestamp> {
        self.add(time, in_range(Span::new().try_days(days).ok())?)
    }

    /// The first time after `after` that is `anchor` plus a multiple of `period` months, which must
    /// be positive. Counting from the anchor keeps a short month from shifting all later dates.
    pub(super) fn next_monthly(
        &self,
        anchor: Timestamp,
        period: i64,
        after: Timestamp,
    ) -> Outcome<Timestamp> {
        let month = |civil: DateTime| i64::from(civil.year()) * 12 + i64::from(civil.month());
        let elapsed = month(self.reading(after)?) - month(self.reading(anchor)?);
        // A gap can move the occurrence of the previous month into this one.
        let mut months = (elapsed - 1).max(0) / period * period;
        loop {
            let occurrence = self.add_months(anchor, months)?;
            if occurrence > after {
                return Ok(occurrence);
            }
            months = in_range(months.checked_add(period))?;
        }
    }

    fn add(&self, time: Timestamp, span: Span) -> Outcome<Timestamp> {
        let reading = in_range(self.reading(time)?.checked_add(span).ok())?;
        // Adding nothing must not move a time from the second pass of a fold to the first.
        if span.is_zero() { Ok(time) } else { self.covered(self.instant(reading)?) }
    }

    /// What the clocks show at `time`.
    fn reading(&self, time: Timestamp) -> Outcome<DateTime> {
        let offset = self.offset_at(self.covered(time)?.seconds())?;
        Ok(in_range(Timestamp::new(time.seconds() + offset, time.nanos()))?.civil())
    }

    /// When the clocks show `reading`. In a gap or a fold, the offset before the change applies
    /// (RFC 5545, section 3.3.5).
    fn instant(&self, reading: DateTime) -> Outcome<Timestamp> {
        let local = in_range(Timestamp::from_civil(reading))?;
        let seconds = local.seconds();
        let before = self.offset_at(seconds - DAY_SECONDS)?;
        let after = self.offset_at(seconds - before)?;
        let offset = if self.offset_at(seconds - after)? == after { after } else { before };
        in_range(Timestamp::new(seconds - offset, local.nanos()))
    }

    fn offset_at(&self, seconds: i64) -> Outcome<i64> {
        let Some(zone) = self.zone else { return Ok(0) };
        self.rules.offset_at(zone, seconds).ok_or(EvalErrorKind::UnknownTimeZone)
    }

    /// Refuses a time without rules. A guessed offset could move an anchor to another day.
    fn covered(&self, time: Timestamp) -> Outcome<Timestamp> {
        if self.zone.is_some() && !ZONE_RULE_SECONDS.contains(&time.seconds()) {
            return Err(EvalErrorKind::NoZoneRules);
        }
        Ok(time)
    }
}

fn in_range<T>(value: Option<T>) -> Outcome<T> {
    value.ok_or(EvalErrorKind::TimeOutOfRange)
}
