//! Decides when a repeating timer fires, without changing anything.
//!
//! An instance stores only the start and the deadline of a timer's current period. The schedule is
//! evaluated again whenever it is needed. If a transition or a migration changes the value of the
//! schedule, the timer restarts from that moment.

use quorate_api::outcome::RejectionCode;
use quorate_definition::expr::{Data, EvalError, EvalErrorKind};
use quorate_definition::meter::Meter;
use quorate_definition::{Cron, MAX_CRON_BYTES, MAX_TIMEOUT_MS, Repeat, Setting, TimerId};

use super::eval::{EvalContext, scope};
use super::running::RunningTimer;
use crate::cost::LOOKUP_COST;
use crate::error::Reason;
use crate::time_zone::Zone;

/// The schedule of a repeating timer, evaluated for one instance.
#[derive(PartialEq, Eq)]
pub(crate) enum Recurrence<'a> {
    /// The timer is disabled, because its schedule is an optional field that is not set.
    Never,
    Every {
        period_ms: u64,
    },
    Cron {
        cron: Cron,
        zone: &'a Zone,
    },
}

impl<'a> Recurrence<'a> {
    pub(crate) fn of(eval: &EvalContext<'a>, repeat: &Repeat) -> Result<Recurrence<'a>, Reason> {
        // Evaluate without an actor: a firing timer has none, and must compute the same schedule.
        let scope = scope(&EvalContext { actor: None, ..*eval }, &[]);
        let value = |setting: &Setting| match setting {
            Setting::Literal(value) => Ok(value.clone()),
            Setting::Computed(expression) => expression
                .eval_optional(&scope)
                .map_err(|error| Reason::eval_failed(expression, error)),
        };
        match repeat {
            Repeat::Every(period) => {
                let length = value(period)?;
                if length == Data::Null {
                    return Ok(Recurrence::Never);
                }
                match u64::try_from(length.as_delay_ms()) {
                    Ok(period_ms @ 1..=MAX_TIMEOUT_MS) => Ok(Recurrence::Every { period_ms }),
                    Ok(_) | Err(_) => Err(Reason::Expression {
                        text: period.to_string(),
                        error: EvalError { at: 0, kind: EvalErrorKind::Period },
                    }),
                }
            }
            Repeat::Cron { cron, zone } => {
                // Check the time zone first, to reject an unknown one even if the schedule is null.
                let zone = if let Some(zone) = zone
                    && let Data::String(name) = value(zone)?
                {
                    eval.zones.get(&name).ok_or_else(|| Reason::UnknownTimeZone {
                        expression: zone.to_string(),
                        zone: shortened(&name),
                    })?
                } else {
                    Zone::UTC
                };
                let Data::String(text) = value(cron)? else { return Ok(Recurrence::Never) };
                let cron = text.parse().map_err(|_| Reason::InvalidSchedule {
                    expression: cron.to_string(),
                    schedule: shortened(&text),
                })?;
                eval.meter.charge(LOOKUP_COST + text.len());
                Ok(Recurrence::Cron { cron, zone })
            }
        }
    }

    /// Returns the timer for the period that begins at `started_ms`.
    pub(crate) fn start(&self, id: TimerId, started_ms: u64, meter: &Meter) -> RunningTimer {
        let at_ms = match self {
            Recurrence::Never => None,
            Recurrence::Every { period_ms } => started_ms.checked_add(*period_ms),
            Recurrence::Cron { cron, zone } => zone
                .next(cron, (started_ms / 1_000).cast_signed(), meter)
                .map(|seconds| seconds.cast_unsigned() * 1_000),
        };
        RunningTimer::new(id, started_ms, at_ms.unwrap_or(RunningTimer::NEVER))
    }

    /// Restarts a repeating timer that fires at `now_ms`. Missed periods are skipped.
    pub(crate) fn restart(&self, fired: RunningTimer, now_ms: u64, meter: &Meter) -> RunningTimer {
        // Count from the scheduled time. Timers fire a little late, so `now_ms` would cause drift.
        let late_ms = match self {
            Recurrence::Every { period_ms } => now_ms.saturating_sub(fired.started_ms) % period_ms,
            Recurrence::Never | Recurrence::Cron { .. } => 0,
        };
        self.start(fired.id, now_ms - late_ms, meter)
    }
}

/// Whether a repeating timer's schedule is unchanged. A schedule that fails with the same error as
/// before counts as unchanged, so that it does not block unrelated events. A schedule whose
/// evaluation exceeds the budget counts as changed.
pub(crate) fn is_unchanged(
    old: &Result<Recurrence<'_>, Reason>,
    new: &Result<Recurrence<'_>, Reason>,
) -> bool {
    old == new && !new.as_ref().is_err_and(|reason| reason.code() == RejectionCode::CostExceeded)
}

/// Truncates a cron schedule or a zone name for a rejection, because replies are cached. Keeps one
/// character more than a schedule may have, so that an overlong schedule stays invalid.
fn shortened(value: &str) -> String {
    value.chars().take(MAX_CRON_BYTES + 1).collect()
}
