//! Borderless tables. On a terminal, cells wrap at spaces. If that is not enough to fit, each row
//! is printed as a block of `HEADER  value` lines, like the expanded mode of `psql`.

use comfy_table::{ColumnConstraint, ContentArrangement, Table, Width, presets};
use quorate_api::text::escape;
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

/// The number of spaces between columns.
const GAP: u16 = 2;
/// The maximum number of columns in one line of a cell. comfy-table 8.0.1 computes widths as `u16`,
/// and has panicked on an overflow.
const MAX_LINE_WIDTH: usize = 60_000;

/// Carries the column widths from the first page of a table to the later ones.
#[derive(Default, Debug)]
pub(crate) struct Columns {
    first_page: Option<Vec<u16>>,
}

/// Renders one page of a table; only the first has the header. `max_width` is the width of the
/// terminal, if there is one.
pub(super) fn lines(
    columns: &mut Columns,
    head: &[&str],
    rows: Vec<Vec<String>>,
    max_width: Option<u16>,
) -> Vec<String> {
    let escape = |row: Vec<String>| row.iter().map(|cell| escape(cell).into_owned()).collect();
    let header =
        columns.first_page.is_none().then(|| head.iter().map(|&name| name.to_owned()).collect());
    let header_len = usize::from(header.is_some());
    let rows: Vec<Vec<String>> = header.into_iter().chain(rows).map(escape).collect();
    let first_page =
        columns.first_page.get_or_insert_with(|| widest(&rows, head.len(), str::width));
    let fits = |widths: &[u16]| {
        let total: usize = widths.iter().map(|&width| usize::from(width) + usize::from(GAP)).sum();
        max_width.is_none_or(|max| total <= usize::from(max) + usize::from(GAP))
    };
    let words =
        widest(&rows, head.len(), |cell| cell.split(' ').map(str::width).max().unwrap_or(0));
    let aligned: Vec<u16> =
        first_page.iter().zip(&words).map(|(first, word)| *first.max(word)).collect();
    if fits(&aligned) {
        return render(&rows, &aligned, max_width);
    }
    if fits(&words) {
        return render(&rows, &words, max_width);
    }
    // A table with two columns would gain nothing from blocks, so break the long words instead.
    if head.len() <= 2 {
        return render(&rows, &words[..1], max_width);
    }
    let name_width = head.iter().map(|name| saturate(name.width())).max().unwrap_or(0);
    let block = |row: &Vec<String>| {
        let fields = head.iter().zip(row).filter(|(_, cell)| !cell.is_empty());
        let fields: Vec<_> =
            fields.map(|(&name, cell)| vec![name.to_owned(), cell.clone()]).collect();
        render(&fields, &[name_width], max_width).into_iter().chain([String::new()])
    };
    rows[header_len..].iter().flat_map(block).collect()
}

fn render(rows: &[Vec<String>], min_widths: &[u16], max_width: Option<u16>) -> Vec<String> {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    for row in rows {
        table.add_row(row.iter().map(|cell| break_lines(cell, MAX_LINE_WIDTH)));
    }
    if let Some(max_width) = max_width {
        // The gap after the last column is trimmed below.
        table
            .set_content_arrangement(ContentArrangement::Dynamic)
            .set_width(max_width.saturating_add(GAP));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, GAP));
        if let Some(width) = min_widths.get(column.index) {
            column.set_constraint(ColumnConstraint::LowerBoundary(Width::Fixed(
                width.saturating_add(GAP),
            )));
        }
    }
    table.lines().map(|line| line.trim_end().to_owned()).collect()
}

/// Breaks a text without line breaks into lines of at most `max_width` columns.
fn break_lines(text: &str, max_width: usize) -> String {
    let mut broken = String::with_capacity(text.len());
    let mut line_width = 0;
    for character in text.chars() {
        let width = character.width().unwrap_or(0);
        if line_width + width > max_width {
            broken.push('\n');
            line_width = 0;
        }
        broken.push(character);
        line_width += width;
    }
    broken
}

/// The maximum of `measure` in each of the first `len` columns.
fn widest(rows: &[Vec<String>], len: usize, measure: impl Fn(&str) -> usize) -> Vec<u16> {
    let column = |index| {
        rows.iter().filter_map(|row| row.get(index)).map(|cell: &String| measure(cell)).max()
    };
    (0..len).map(|index| saturate(column(index).unwrap_or(0))).collect()
}

fn saturate(width: usize) -> u16 {
    u16::try_from(width).unwrap_or(u16::MAX)
}

#[cfg(test)]
mod tests {
    use insta::assert_snapshot;

    use super::*;

    fn table(head: &[&str], rows: &[&[&str]], width: Option<u16>) -> String {
        let rows =
            rows.iter().map(|row| row.iter().map(|&cell| cell.to_owned()).collect()).collect();
        let lines = lines(&mut Columns::default(), head, rows, width);
        assert!(
            lines.iter().all(|line| width.is_none_or(|width| line.width() <= width.into())),
            "{lines:#?}"
        );
        lines.join("\n")
    }

    /// Regression test: tables wider than the terminal were broken in the middle of a word.
    #[test]
    fn tables_fit_the_terminal_without_breaking_words() {
        let head = ["NODE", "ROLE", "TERM", "ADDRESS"];
        let rows: &[&[&str]] = &[
            &["n1", "follower (disk full) (catching up)", "1", "127.0.0.1:7480"],
            &["n2", "", "", ""],
        ];
        for width in 24..80 {
            let text = table(&head, rows, Some(width));
            assert!(
                ["follower", "(catching", "127.0.0.1:7480"].iter().all(|word| text.contains(word)),
                "{text}"
            );
        }
        let [wide, wrapped, blocks] =
            [None, Some(48), Some(24)].map(|width| table(&head, rows, width));
        assert_snapshot!("widths", format!("{wide}\n\n{wrapped}\n\n{blocks}"));
    }

    #[test]
    fn a_word_is_broken_only_if_it_cannot_fit() {
        let rows: &[&[&str]] =
            &[&["1", "a text that has some more words"], &["2", r#"{"no":"spaces-in-here"}"#]];
        assert_snapshot!("long_word", table(&["NO", "TEXT"], rows, Some(20)));
    }

    #[test]
    fn wide_and_control_characters_keep_the_columns_aligned() {
        let rows: &[&[&str]] = &[&["日本", "x"], &["a\u{1b}[2J", "y"]];
        assert_eq!(table(&["ID", "B"], rows, None), "ID          B\n日本        x\na\\u{1b}[2J  y");
    }

    #[test]
    fn a_cell_is_broken_into_lines_of_a_maximum_width() {
        assert_eq!(break_lines("abcd", 4), "abcd");
        assert_eq!(break_lines("abc日本語x", 4), "abc\n日本\n語x");
    }

    #[test]
    fn later_pages_keep_the_widths_and_omit_the_header() {
        let mut columns = Columns::default();
        let page = |cell: &str| vec![vec![cell.to_owned(), "x".to_owned()]];
        assert_eq!(lines(&mut columns, &["A", "B"], page("long"), None), ["A     B", "long  x"]);
        assert_eq!(lines(&mut columns, &["A", "B"], page("s"), None), ["s     x"]);
        assert!(lines(&mut columns, &["A", "B"], Vec::new(), None).is_empty());
    }
}
