//! The results, as a table in Markdown and as a bar chart.

use std::fmt::{self, Display, Write};

use super::program::Round;
use super::rows::{Operation, Row};
use crate::report::Spread;

pub(super) const HEADER: &str = "\
| | Against | Calls/s | Ratio (range) | Client's CPU time for each, µs | p99, ms | Wake-ups of Quorate's servers for each |
|---|---|---|---|---|---|---|";

/// The rounds of Quorate and of another library. It is displayed as a line of the table.
pub(super) struct Comparison {
    pub(super) row: Row,
    pub(super) other: &'static str,
    pub(super) ours: Vec<Round>,
    pub(super) theirs: Vec<Round>,
}

impl Comparison {
    /// The median of a figure for Quorate, and for the other library.
    fn medians(&self, figure: fn(&Round) -> f64) -> [f64; 2] {
        [&self.ours, &self.theirs].map(|rounds| Spread::of(rounds.iter().map(figure)).median)
    }

    fn ratio(&self) -> Spread {
        let pairs = self.ours.iter().zip(&self.theirs);
        Spread::of(pairs.map(|(ours, theirs)| ours.rate() / theirs.rate()))
    }
}

impl Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Spread { min, median, max } = self.ratio();
        let cpu_us = self.medians(|round| round.cpu_seconds * 1e6 / round.calls as f64);
        let p99_ms = self.medians(|round| round.p99_seconds * 1e3);
        let [wake_ups, _] = self.medians(|round| round.wake_ups as f64 / round.calls as f64);
        write!(
            f,
            "| {} | {} | {} | {median:.2} ({min:.2} to {max:.2}) | {} | {} | {wake_ups:.1} |",
            self.row.label(),
            self.other,
            self.medians(Round::rate).map(with_commas).join(" / "),
            cpu_us.map(with_commas).join(" / "),
            p99_ms.map(|ms| format!("{ms:.1}")).join(" / ")
        )
    }
}

/// Rounds a positive number, and separates its thousands.
fn with_commas(number: f64) -> String {
    let mut text = format!("{number:.0}");
    for at in (1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(at, ',');
    }
    text
}

/// Renders the ratios of the main rows as SVG. Wins extend to the right of a common axis and losses
/// to the left, each by its factor, so that a loss looks as large as an equal win.
pub(super) fn bar_chart(comparisons: &[Comparison]) -> Result<String, fmt::Error> {
    const ROW_HEIGHT: usize = 30;
    const FIRST_BAR_TOP: usize = 44;
    const AXIS: f64 = 420.0;
    const MAX_BAR_WIDTH: f64 = 220.0;

    let mut bars: Vec<_> = comparisons
        .iter()
        .filter(|it| it.row.is_charted() && it.other == it.row.other_library())
        .map(|it| (it.row, it.ratio().median))
        .collect();
    bars.sort_by(|(_, a), (_, b)| b.total_cmp(a));
    let factor = |ratio: f64| ratio.max(ratio.recip());
    let largest = bars.iter().map(|(_, ratio)| factor(*ratio)).fold(2.0, f64::max);

    let bottom = FIRST_BAR_TOP + ROW_HEIGHT * bars.len();
    let mut svg = format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" width="760" height="{}" font-family="sans-serif" font-size="14">
<rect width="100%" height="100%" fill="white"/>
<text x="10" y="24" font-weight="bold">Quorate's throughput from one Python process</text>
<path d="M{AXIS} {} V{bottom}" stroke="#333"/>
"##,
        bottom + 8,
        FIRST_BAR_TOP - 8,
    );
    for (index, (row, ratio)) in bars.into_iter().enumerate() {
        let top = FIRST_BAR_TOP + ROW_HEIGHT * index;
        let baseline = top + 16;
        let width = (MAX_BAR_WIDTH * (factor(ratio) - 1.0) / (largest - 1.0)).ceil();
        let left = if ratio >= 1.0 { AXIS } else { AXIS - width };
        let (color, verdict) = match factor(ratio) {
            ..1.1 => ("#666", "about the same".to_owned()),
            factor if ratio > 1.0 => ("#2563eb", format!("{factor:.1}× faster")),
            factor => ("#d9480f", format!("{factor:.1}× slower")),
        };
        let other = if row.operation == Operation::Saga { "DBOS" } else { "PostgreSQL" };
        writeln!(
            svg,
            r##"<text x="10" y="{baseline}">{} <tspan fill="#666">against {other}</tspan></text>
<rect x="{left}" y="{top}" width="{width}" height="22" fill="{color}"/>
<text x="{}" y="{baseline}" fill="{color}" font-weight="bold">{verdict}</text>"##,
            row.workload(),
            left + width + 6.0,
        )?;
    }
    Ok(svg + "</svg>\n")
}

#[cfg(test)]
mod tests {
    use super::{Comparison, Round};
    use crate::clients::rows::ROWS;

    #[test]
    fn the_ratio_compares_neighboring_rounds_and_not_the_medians() {
        let round = |calls| Round {
            calls,
            seconds: 1.0,
            cpu_seconds: 0.6,
            p99_seconds: 0.002,
            wake_ups: 5_000,
        };
        let comparison = Comparison {
            row: ROWS[0],
            other: "asyncpg",
            ours: [1000, 3000, 2000].map(round).into(),
            theirs: [200, 500, 1000].map(round).into(),
        };
        assert_eq!(
            comparison.to_string(),
            "| Writes, 64 callers, Python | asyncpg | 2,000 / 500 | 5.00 (2.00 to 6.00) \
             | 300 / 1,200 | 2.0 / 2.0 | 2.5 |"
        );
    }
}
