//! Writes a machine as a Mermaid state diagram.

use std::fmt::Write as _;

use crate::diagram::Counts;
use crate::diagram::chart::Chart;
use crate::model::definition::Definition;

/// Returns a Mermaid [`stateDiagram-v2`](https://mermaid.js.org/syntax/stateDiagram.html).
pub fn mermaid(definition: &Definition, counts: &Counts) -> String {
    let chart = Chart::new(definition, counts);
    let mut out = "stateDiagram-v2\n".to_owned();
    level(&chart, &chart.top, 4, &mut out);
    // Mermaid moves a state into any block that mentions it, so all arrows are at the top level.
    for ((from, to), labels) in &chart.arrows {
        let _ = writeln!(out, "    s{from} --> s{to}: {}", lines(labels));
    }
    out
}

fn level(chart: &Chart, nodes: &[usize], indent: usize, out: &mut String) {
    let margin = " ".repeat(indent);
    for index in nodes {
        let node = &chart.nodes[*index];
        let _ = write!(out, "{margin}state \"{}\" as s{index}", escaped(&node.title));
        if node.children.is_empty() {
            out.push('\n');
            if !node.notes.is_empty() {
                let _ = writeln!(out, "{margin}s{index}: {}", lines(&node.notes));
            }
        } else {
            out.push_str(" {\n");
            let per_block = if node.is_parallel { 1 } else { node.children.len() };
            for (position, children) in node.children.chunks(per_block).enumerate() {
                if position > 0 {
                    let _ = writeln!(out, "{margin}    --");
                }
                level(chart, children, indent + 4, out);
            }
            let _ = writeln!(out, "{margin}}}");
            // A parent cannot have a description.
            if !node.notes.is_empty() {
                let notes = lines(&node.notes);
                let _ = writeln!(out, "{margin}note right of s{index}: {notes}");
            }
        }
        if node.is_initial {
            let _ = writeln!(out, "{margin}[*] --> s{index}");
        }
        if node.is_final {
            let _ = writeln!(out, "{margin}s{index} --> [*]");
        }
    }
}

fn lines(labels: &[String]) -> String {
    labels.iter().map(|label| escaped(label)).collect::<Vec<_>>().join("<br>")
}

/// Writes what Mermaid could read as its own syntax, as HTML or as Markdown as an entity code.
fn escaped(text: &str) -> String {
    let mut out = String::new();
    for c in text.chars() {
        let is_plain = match c {
            // `direction TB` is a statement anywhere in a line.
            ' ' => !out.to_ascii_lowercase().ends_with("direction"),
            '_' => out.ends_with(char::is_alphanumeric),
            '.' | ',' | '\'' | '(' | ')' | '=' | '!' | '?' | '+' | '-' | '/' | '|' | '0'..='9' => {
                !out.is_empty()
            }
            _ => c.is_ascii_alphabetic() || !c.is_ascii(),
        };
        if is_plain {
            out.push(c);
        } else {
            let _ = write!(out, "#{};", u32::from(c));
        }
    }
    out
}
