//! Writes a machine in the DOT language of Graphviz.

use std::fmt::Write as _;

use crate::diagram::Counts;
use crate::diagram::chart::Chart;
use crate::model::definition::Definition;

/// Returns a [DOT](https://graphviz.org/doc/info/lang.html) graph, in which parents are clusters.
pub fn dot(definition: &Definition, counts: &Counts) -> String {
    let chart = Chart::new(definition, counts);
    let mut out = format!(
        "digraph \"{}\" {{
    graph [compound=true, style=rounded, labeljust=l, fontname=Helvetica];
    node [shape=box, style=rounded, fontname=Helvetica];
    edge [fontname=Helvetica, fontsize=11];
",
        definition.name()
    );
    level(&chart, &chart.top, "start", 4, &mut out);
    for ((from, to), labels) in &chart.arrows {
        let tail = clip(&chart, "ltail", *from);
        let head = clip(&chart, "lhead", *to);
        let _ = writeln!(out, "    s{from} -> s{to} [label=\"{}\"{tail}{head}];", lines(labels));
    }
    out + "}\n"
}

/// Writes the children of a parent. Arrows cannot end at a cluster, so the point `start` before its
/// initial state stands for it.
fn level(chart: &Chart, nodes: &[usize], start: &str, indent: usize, out: &mut String) {
    let margin = " ".repeat(indent);
    let _ = writeln!(out, "{margin}{start} [shape=point, width=0.15, label=\"\"];");
    for index in nodes {
        let node = &chart.nodes[*index];
        let label = lines(std::iter::once(&node.title).chain(&node.notes));
        if node.children.is_empty() {
            let border = if node.is_final { ", peripheries=2" } else { "" };
            let _ = writeln!(out, "{margin}s{index} [label=\"{label}\"{border}];");
        } else {
            let _ = writeln!(out, "{margin}subgraph cluster_{index} {{");
            let _ = writeln!(out, "{margin}    label=\"{label}\";");
            let is_region = node.parent.is_some_and(|it| chart.nodes[it].is_parallel);
            if node.parent.is_some() {
                let style = if is_region { "dashed" } else { "rounded" };
                let _ = writeln!(out, "{margin}    style={style};");
            }
            level(chart, &node.children, &format!("s{index}"), indent + 4, out);
            let _ = writeln!(out, "{margin}}}");
        }
        if node.is_initial {
            let head = clip(chart, "lhead", *index);
            let _ = writeln!(out, "{margin}{start} -> s{index} [label=\"\"{head}];");
        }
    }
}

/// The attribute that ends an arrow at the border of a parent.
fn clip(chart: &Chart, attribute: &str, node: usize) -> String {
    let is_leaf = chart.nodes[node].children.is_empty();
    if is_leaf { String::new() } else { format!(", {attribute}=cluster_{node}") }
}

/// Graphviz expands backslash sequences and HTML entities, even in a quoted string.
fn lines<'a>(labels: impl IntoIterator<Item = &'a String>) -> String {
    let escaped =
        |label: &String| label.replace('\\', "\\\\").replace('"', "\\\"").replace('&', "&amp;");
    labels.into_iter().map(escaped).collect::<Vec<_>>().join("\\n")
}
