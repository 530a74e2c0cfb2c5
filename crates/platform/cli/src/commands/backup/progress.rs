//! Shows the progress of a download, a verification or a restore.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};

use crate::output::number;
use crate::output::stderr::{note, set_bar};

/// How often progress is printed when stderr is not a terminal.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The progress on stderr: a bar on a terminal, otherwise a line every few seconds.
pub(super) struct ByteProgress {
    action: &'static str,
    bar: Option<ProgressBar>,
    reported_at: Instant,
}

impl ByteProgress {
    pub(super) fn new(action: &'static str, total: Option<u64>) -> ByteProgress {
        let bar = std::io::stderr().is_terminal().then(|| {
            let bar = ProgressBar::new(total.unwrap_or_default());
            let style = ProgressStyle::with_template(
                "{msg:9}  {bar:40} {bytes:>12} of {total_bytes}  {eta} left",
            );
            bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
            bar.set_message(action);
            bar
        });
        set_bar(bar.as_ref());
        ByteProgress { action, bar, reported_at: Instant::now() }
    }

    pub(super) fn set(&mut self, bytes: u64, total: Option<u64>) {
        if let Some(bar) = &self.bar {
            bar.set_length(total.unwrap_or_default());
            bar.set_position(bytes);
        } else if self.reported_at.elapsed() >= REPORT_INTERVAL {
            self.reported_at = Instant::now();
            let total = total.map_or(String::new(), |total| format!(" of {}", number(total)));
            note(&format!("{}: {}{total} bytes", self.action, number(bytes)));
        }
    }
}

impl Drop for ByteProgress {
    fn drop(&mut self) {
        if let Some(bar) = self.bar.take() {
            bar.finish_and_clear();
            set_bar(None);
        }
    }
}
