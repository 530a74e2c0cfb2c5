//! Tables for people. On a narrow terminal a row continues on indented lines. A word is broken only if it is longer than a line.

use quorate_api::text::plain;
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

/// The number of spaces between two columns.
const GAP: usize = 2;

/// The widths of the columns on the first page of a table.
#[derive(Default, Debug)]
pub(crate) struct Columns {
    widths: Vec<usize>,
}

/// The lines of one page of a table. The first page starts with the header. `line_width` is the maximum width of a line; `None`: no limit.
pub(crate) fn lines(
    columns: &mut Columns,
    head: &[&str],
    rows: Vec<Vec<String>>,
    line_width: Option<usize>,
) -> Vec<String> {
    let mut rows = rows.into_iter().map(|row| row.iter().map(|cell| plain(cell).into_owned()).collect());
    let rows: Vec<Vec<String>> = if columns.widths.is_empty() {
        let head = head.iter().map(|&name| name.to_owned()).collect();
        std::iter::once(head).chain(rows.by_ref()).collect()
    } else {
        rows.collect()
    };
    let mut widths = columns.widths.clone();
    widths.resize(head.len(), 0);
    for row in &rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.width().max(*width);
        }
    }
    if columns.widths.is_empty() {
        columns.widths.clone_from(&widths);
    }
    let places = places(&widths, line_width);
    rows.iter().flat_map(|row| row_lines(row, &places, line_width)).collect()
}

/// The start position of a cell in a table row that may wrap onto several lines. `line` is 0 for the row's first line. `indent` counts characters
/// from the left edge.
#[derive(Copy, Clone, Debug)]
struct Place {
    line: usize,
    indent: usize,
}

/// Computes where each column starts, so that a table row wider than `line_width` wraps onto more lines. These extra lines start under the second
/// column. If the first column is wide, they get only a small indent.
fn places(widths: &[usize], line_width: Option<usize>) -> Vec<Place> {
    let room = line_width.unwrap_or(usize::MAX);
    let first = widths.first().map_or(0, |width| width + GAP);
    let next_line = if first <= room / 4 { first } else { 2 * GAP };
    let mut place = Place { line: 0, indent: 0 };
    let mut places = Vec::new();
    for (column, width) in widths.iter().enumerate() {
        if column > 0 && place.indent.saturating_add(*width) > room {
            place = Place { line: place.line + 1, indent: next_line };
        }
        places.push(place);
        place.indent += width + GAP;
    }
    places
}

/// The lines of one row. A cell that is longer than a line wraps within its column.
fn row_lines(row: &[String], places: &[Place], line_width: Option<usize>) -> Vec<String> {
    let mut lines = Vec::new();
    let lines_len = places.last().map_or(0, |place| place.line + 1);
    for line in 0..lines_len {
        let cells = row.iter().zip(places).filter(|(_, place)| place.line == line);
        let cells = cells.map(|(cell, place)| {
            let room = line_width.map_or(usize::MAX, |width| width.saturating_sub(place.indent).max(1));
            (place.indent, wrapped(cell, room))
        });
        let cells = cells.collect::<Vec<_>>();
        let height = cells.iter().map(|(_, parts)| parts.len()).max().unwrap_or(0);
        for below in 0..height {
            let mut text = String::new();
            for (indent, parts) in &cells {
                let Some(part) = parts.get(below).filter(|part| !part.is_empty()) else { continue };
                let blanks = indent.saturating_sub(text.width());
                text.extend(std::iter::repeat_n(' ', blanks));
                text.push_str(part);
            }
            let text = text.trim_end();
            // If a table row is printed on several lines, omit its empty continuation lines. Always print its first line.
            if line == 0 || !text.is_empty() {
                lines.push(text.to_owned());
            }
        }
    }
    lines
}

/// Breaks a text into lines of at most `room` characters, at blanks if possible.
fn wrapped(text: &str, room: usize) -> Vec<String> {
    if text.width() <= room {
        return vec![text.to_owned()];
    }
    let mut lines = vec![String::new()];
    for word in text.split(' ') {
        let line = lines.last_mut().expect("there is always a last line");
        if line.is_empty() {
            line.push_str(word);
        } else if line.width() + 1 + word.width() <= room {
            line.push(' ');
            line.push_str(word);
        } else {
            lines.push(word.to_owned());
        }
        while let Some(rest) = lines.last_mut().and_then(|line| cut(line, room)) {
            lines.push(rest);
        }
    }
    lines
}

/// Shortens `line` to the width `room`, but keeps at least one character. Returns the removed rest, if there is one.
fn cut(line: &mut String, room: usize) -> Option<String> {
    let mut width = 0;
    let ends = line.char_indices().skip(1).find(|(at, _)| {
        let before = line[..*at].chars().next_back();
        width += before.and_then(UnicodeWidthChar::width).unwrap_or(0);
        let next = line[*at..].chars().next().and_then(UnicodeWidthChar::width).unwrap_or(0);
        width + next > room
    });
    let (at, _) = ends?;
    Some(line.split_off(at))
}

#[cfg(test)]
mod tests {
    use unicode_width::UnicodeWidthStr;

    use super::{Columns, lines};

    fn check(head: &[&str], rows: &[&[&str]], width: Option<usize>, expected: &str) {
        let rows = rows.iter().map(|row| row.iter().map(|&cell| cell.to_owned()).collect()).collect();
        let told = lines(&mut Columns::default(), head, rows, width);
        assert!(told.iter().all(|line| line.width() <= width.unwrap_or(usize::MAX)), "{told:#?}");
        assert_eq!(told.join("\n"), expected.trim_matches('\n'));
    }

    /// Regression test: tables wider than the terminal were broken in the middle of a word (Q21).
    #[test]
    fn a_row_that_is_too_long_goes_on_below_and_keeps_its_words() {
        let head = ["NODE", "ROLE", "TERM", "ADDRESS"];
        let rows: &[&[&str]] = &[&["n1", "leader", "1", "127.0.0.1:7480"], &["n2", "", "", ""]];
        check(&head, rows, None, "NODE  ROLE    TERM  ADDRESS\nn1    leader  1     127.0.0.1:7480\nn2");
        check(
            &head,
            rows,
            Some(24),
            "NODE  ROLE    TERM\n      ADDRESS\nn1    leader  1\n      127.0.0.1:7480\nn2",
        );
        let data: &[&[&str]] =
            &[&["1", "a text that has some more words"], &["2", "{\"no\":\"blanks-in-here\"}"]];
        check(
            &["NO", "TEXT"],
            data,
            Some(20),
            "NO\n    TEXT\n1\n    a text that has\n    some more words\n2\n    {\"no\":\"blanks-in\n    -here\"}",
        );
    }

    #[test]
    fn wide_characters_and_hidden_ones_keep_the_columns_straight() {
        let rows: &[&[&str]] = &[&["日本", "x"], &["a\u{1b}[2J", "y"]];
        check(&["ID", "B"], rows, None, "ID          B\n日本        x\na\\u{1b}[2J  y");
    }

    #[test]
    fn later_pages_keep_the_widths_of_the_first_and_have_no_head() {
        let mut columns = Columns::default();
        let page = |cell: &str| vec![vec![cell.to_owned(), "x".to_owned()]];
        assert_eq!(lines(&mut columns, &["A", "B"], page("long"), None), ["A     B", "long  x"]);
        assert_eq!(lines(&mut columns, &["A", "B"], page("s"), None), ["s     x"]);
    }
}
