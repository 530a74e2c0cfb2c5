//! Measures the free space, and how fast it shrinks.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_persist::failure::STATE_DIR;
use quorate_replica::input::Input;

use super::{Shared, Sleeper};
use crate::error::NodeError;
use crate::runtime::event::Inbox;

/// A fast disk can take tens of megabytes in this time, which the reserve must exceed.
const INTERVAL: Duration = Duration::from_millis(100);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
const TREND_PERIOD: Duration = Duration::from_secs(3_600);
/// The default reserve is a tenth of the disk, but at most this many bytes.
const MAX_DEFAULT_RESERVE: u64 = 4 << 30;

pub(crate) struct SpaceWorker {
    pub(in crate::runtime) data_dir: PathBuf,
    pub(in crate::runtime) reserved_bytes: Option<u64>,
    pub(in crate::runtime) shared: Arc<Shared>,
    pub(in crate::runtime) inbox: Inbox,
    pub(in crate::runtime) sleeper: Sleeper,
}

/// The size of a file system, in bytes.
#[derive(Copy, Clone)]
struct Space {
    total: u64,
    available: u64,
}

impl Space {
    fn of(path: &Path) -> io::Result<Space> {
        let stats = rustix::fs::statvfs(path)?;
        // Blocks that only root may use count as neither used nor available.
        let used = stats.f_blocks.saturating_sub(stats.f_bfree);
        let bytes = |blocks: u64| blocks.saturating_mul(stats.f_frsize);
        Ok(Space { total: bytes(used + stats.f_bavail), available: bytes(stats.f_bavail) })
    }
}

impl SpaceWorker {
    /// Runs until the event loop has exited.
    pub(crate) fn run(self) -> Result<(), NodeError> {
        let mut trend = Trend::default();
        let mut was_low = false;
        loop {
            if let Some(space) = self.measure() {
                let (trend_period, time_until_full) = trend.add(Instant::now(), space.available);
                let mut status = self.shared.status();
                status.total_bytes = space.total;
                status.available_bytes = space.available;
                status.trend_period = trend_period;
                status.time_until_full = time_until_full;
                status.reserved_bytes = self.reserve(space);
                let is_low = status.is_space_low();
                drop(status);
                if std::mem::replace(&mut was_low, is_low) != is_low {
                    log_change(is_low, space);
                    self.inbox.report(Input::SpaceLow(is_low));
                }
            }
            if !self.sleeper.sleep(INTERVAL) {
                return Ok(());
            }
        }
    }

    /// Returns the file system with the least free space above its reserve.
    fn measure(&self) -> Option<Space> {
        let paths = [self.data_dir.clone(), self.data_dir.join(STATE_DIR)];
        let spaces = paths.iter().filter_map(|path| Space::of(path).ok());
        spaces.min_by_key(|space| i128::from(space.available) - i128::from(self.reserve(*space)))
    }

    fn reserve(&self, space: Space) -> u64 {
        self.reserved_bytes.unwrap_or((space.total / 10).min(MAX_DEFAULT_RESERVE))
    }
}

fn log_change(is_low: bool, Space { total, available }: Space) {
    if is_low {
        tracing::warn!(available, total, "the free disk space has fallen below the watermark");
    } else {
        tracing::info!(available, total, "the free disk space is above the watermark again");
    }
}

/// Samples of the available bytes, oldest first.
#[derive(Default)]
struct Trend(VecDeque<(Instant, u64)>);

impl Trend {
    /// Returns the period that the samples cover, and the time until nothing is available.
    fn add(&mut self, now: Instant, available: u64) -> (Duration, Option<Duration>) {
        if self.0.back().is_none_or(|(at, _)| now - *at >= SAMPLE_INTERVAL) {
            self.0.push_back((now, available));
            self.0.retain(|(at, _)| now - *at <= TREND_PERIOD);
        }
        let (since, before) = self.0[0];
        let period = now - since;
        let seconds =
            period.as_secs_f64() * available as f64 / before.saturating_sub(available) as f64;
        (period, Duration::try_from_secs_f64(seconds).ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forecast_follows_the_last_hour() {
        let start = Instant::now();
        let mut trend = Trend::default();
        let mut add = |minutes: u64, available| {
            let (_, until_full) = trend.add(start + Duration::from_secs(60 * minutes), available);
            until_full.map(|time| time.as_secs() / 60)
        };
        assert_eq!(add(0, 1_000), None);
        assert_eq!(add(10, 900), Some(90));
        assert_eq!(add(20, 1_200), None, "space was freed");
        assert_eq!(add(80, 600), Some(60), "the first samples are forgotten");
    }
}
