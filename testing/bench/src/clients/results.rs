//! The results, as a table in Markdown and as a bar chart.

use std::fmt::{self, Display, Write};

use super::program::Round;
use super::rows::Row;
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

/// Renders the rates as SVG. Each pair of bars has its own scale, because reads are hundreds of
/// times as fast as sagas.
pub(super) fn bar_chart(comparisons: &[Comparison]) -> Result<String, fmt::Error> {
    const TITLE: &str = "Calls per second from one process, with Quorate and with PostgreSQL";
    const ROW_HEIGHT: usize = 38;
    const BAR_HEIGHT: usize = 14;
    const BAR_LEFT: f64 = 280.0;
    const MAX_BAR_WIDTH: f64 = 290.0;

    let height = ROW_HEIGHT * (comparisons.len() + 1);
    let mut svg = format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="700" height="{height}" font-family="sans-serif" font-size="13">
<rect width="100%" height="100%" fill="white"/>
<text x="10" y="22" font-weight="bold">{TITLE}</text>
"#
    );
    for (index, comparison) in comparisons.iter().enumerate() {
        let top = ROW_HEIGHT * (index + 1);
        writeln!(svg, r#"<text x="10" y="{}">{}</text>"#, top + 19, comparison.row.label())?;
        writeln!(
            svg,
            r#"<text x="{}" y="{}" text-anchor="end" font-weight="bold">{:.2}×</text>"#,
            BAR_LEFT - 10.0,
            top + 19,
            comparison.ratio().median
        )?;
        let [ours, theirs] = comparison.medians(Round::rate);
        for (y, name, rate, color) in [
            (top, "Quorate", ours, "#2563eb"),
            (top + BAR_HEIGHT + 1, comparison.other, theirs, "#8a8f98"),
        ] {
            let width = (MAX_BAR_WIDTH * rate / ours.max(theirs)).ceil();
            writeln!(
                svg,
                r#"<rect x="{BAR_LEFT}" y="{y}" width="{width}" height="{BAR_HEIGHT}" fill="{color}"/>"#
            )?;
            writeln!(
                svg,
                r#"<text x="{}" y="{}" font-size="12">{name} {}</text>"#,
                BAR_LEFT + width + 6.0,
                y + 11,
                with_commas(rate)
            )?;
        }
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
