//! Draws a machine: as text for a terminal, as SVG, and as a Mermaid diagram. A drawing can also
//! show the number of instances in each state.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::chart::{Handler, Schedule, StateId, Transition};
use crate::definition::Definition;

/// The number of instances to show for each state name.
pub type Counts = BTreeMap<String, u64>;

/// One transition, drawn as an arrow.
struct Edge {
    /// The source state. `None`: every state that is not final and does not handle the event
    /// itself.
    from: Option<StateId>,
    to: StateId,
    label: String,
    /// The guard and the required roles as text, as in `if ctx.paid, for support`.
    condition: String,
}

/// Lists the states and their transitions for a terminal, in breadth-first order from the initial
/// state.
pub fn text(definition: &Definition, counts: &Counts) -> String {
    let edges = edges(definition);
    let mut out = format!("{}, version {}\n", definition.name(), definition.version());
    let common = edges.iter().any(|edge| edge.from.is_none());
    let states = ranked(definition, &edges).into_iter().map(|(state, _)| Some(state));
    for state in states.chain(common.then_some(None)) {
        let Some(id) = state else {
            out.push_str("\nevery other state\n");
            list(definition, &mut out, &edges, None);
            continue;
        };
        let mark = match id {
            id if definition.is_final(id) => '■',
            id if id == definition.initial() => '▶',
            _ => '●',
        };
        let _ = write!(out, "\n{mark} {}", definition.state_name(id));
        if let Some(count) = counts.get(definition.state_name(id)) {
            let _ = write!(out, " ({count})");
        }
        out.push('\n');
        list(definition, &mut out, &edges, state);
    }
    out
}

/// Writes the transitions that start in the state `from`.
fn list(definition: &Definition, out: &mut String, edges: &[Edge], from: Option<StateId>) {
    let here: Vec<&Edge> = edges.iter().filter(|edge| edge.from == from).collect();
    let width = here.iter().map(|edge| edge.label.chars().count()).max().unwrap_or(0);
    for (index, Edge { to, label, condition, .. }) in here.iter().enumerate() {
        let branch = if index + 1 == here.len() { '└' } else { '├' };
        let line = "─".repeat(width - label.chars().count());
        let _ = write!(out, "  {branch}─ {label} {line}─▶ {}", definition.state_name(*to));
        let _ = if condition.is_empty() { writeln!(out) } else { writeln!(out, "  {condition}") };
    }
}

/// Returns a Mermaid `stateDiagram-v2`.
pub fn mermaid(definition: &Definition, counts: &Counts) -> String {
    let mut out = "stateDiagram-v2\n".to_owned();
    let edges = edges(definition);
    for state in definition.states() {
        let name = definition.state_name(state);
        let count = counts.get(name).map(|count| format!(" ({count})")).unwrap_or_default();
        let _ = writeln!(out, "    state \"{name}{count}\" as s{}", state.0);
    }
    let _ = writeln!(out, "    [*] --> s{}", definition.initial().0);
    if edges.iter().any(|edge| edge.from.is_none()) {
        out.push_str("    state \"every other state\" as any\n");
    }
    for Edge { from, to, label, condition } in &edges {
        let from = from.map_or_else(|| "any".to_owned(), |from| format!("s{}", from.0));
        let label =
            if condition.is_empty() { label.clone() } else { format!("{label} {condition}") };
        // Escape the characters that have a special meaning in Mermaid.
        let escaped = |c| match c {
            '#' | ';' | ':' => format!("#{};", u32::from(c)),
            other => other.to_string(),
        };
        let label = label.chars().map(escaped).collect::<String>();
        let _ = writeln!(out, "    {from} --> s{}: {label}", to.0);
    }
    for state in definition.states().filter(|state| definition.is_final(*state)) {
        let _ = writeln!(out, "    s{} --> [*]", state.0);
    }
    out
}

/// Draws the states in columns, by their distance from the initial state. If there are too many
/// arrows to read, draws a table instead.
pub fn svg(definition: &Definition, counts: &Counts) -> String {
    let edges = edges(definition);
    let merged = merged(&edges);
    let label = |state: StateId| {
        let name = definition.state_name(state);
        match counts.get(name) {
            Some(count) => format!("{name} ({count})"),
            None => name.to_owned(),
        }
    };
    let labels = definition.states().map(label).collect::<Vec<_>>();
    // A box is as wide as the longest label, plus padding on both sides.
    let longest = labels.iter().map(|label| label.chars().count()).max().unwrap_or_default();
    let box_width = (longest * CHAR_WIDTH + 30).max(MIN_WIDTH);
    let mut notes = Vec::new();
    let (content, width, height) = if merged.len() > MAX_ARROWS {
        notes.push("each dot is a transition from its row to its column".to_owned());
        matrix(&labels, &merged, box_width)
    } else {
        graph(definition, &edges, &labels, &merged, box_width)
    };
    let common = edges.iter().filter(|edge| edge.from.is_none());
    notes
        .extend(common.map(|edge| {
            format!("all others: {} → {}", edge.label, definition.state_name(edge.to))
        }));
    format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" height="{height}" role="img"><title>{} version {}</title><style>{STYLE}</style><defs><marker id="tip" viewBox="0 0 8 8" refX="8" refY="4" markerWidth="8" markerHeight="8" orient="auto"><path d="M0 0 L8 4 L0 8 z"/></marker></defs>{content}<text class="note" x="{MARGIN}" y="{}">{}</text></svg>
"#,
        escaped(definition.name()),
        definition.version(),
        height - LINE / 2,
        escaped(&notes.join("; ")),
    )
}

/// Draws a table with a dot where a transition leads from the row's state to the column's state.
/// Returns the SVG, its width and its height.
fn matrix(
    labels: &[String],
    merged: &BTreeMap<(u16, u16), String>,
    box_width: usize,
) -> (String, usize, usize) {
    let (mut out, left, top) =
        (String::from(r#"<g class="table">"#), MARGIN + box_width, MARGIN + box_width * 3 / 4);
    for (index, label) in labels.iter().enumerate() {
        let (x, y, label) =
            (left + index * CELL + CELL / 2, top + index * CELL + CELL * 2 / 3, escaped(label));
        let _ = write!(
            out,
            r#"<text class="row" x="{}" y="{y}">{label}</text><text class="note" transform="translate({x} {}) rotate(-50)">{label}</text>"#,
            left - 8,
            top - 8,
        );
        for column in 0..labels.len() {
            let _ = write!(
                out,
                r#"<path class="cell" d="M{} {}h{CELL}v{CELL}h-{CELL}z"/>"#,
                left + column * CELL,
                top + index * CELL
            );
        }
    }
    for ((from, to), label) in merged {
        let (x, y) =
            (left + usize::from(*to) * CELL + CELL / 2, top + usize::from(*from) * CELL + CELL / 2);
        let _ = write!(
            out,
            r#"<circle cx="{x}" cy="{y}" r="7"><title>{}</title></circle>"#,
            escaped(label)
        );
    }
    out.push_str("</g>");
    (out, left + labels.len() * CELL + box_width * 3 / 4, top + labels.len() * CELL + 2 * LINE)
}

/// Draws the states as boxes with arrows between them. Returns the SVG elements, and the width and
/// height of the drawing.
fn graph(
    definition: &Definition,
    edges: &[Edge],
    labels: &[String],
    merged: &BTreeMap<(u16, u16), String>,
    box_width: usize,
) -> (String, usize, usize) {
    let ranks = ranked(definition, edges);
    let column_width = box_width + COLUMN_GAP;
    let mut columns: Vec<Vec<StateId>> = Vec::new();
    for (state, rank) in &ranks {
        columns.resize(columns.len().max(rank + 1), Vec::new());
        columns[*rank].push(*state);
    }
    let rows = columns.iter().map(Vec::len).max().unwrap_or(1);
    let mut positions = BTreeMap::new();
    for (column, states) in columns.iter().enumerate() {
        let top = MARGIN + (rows - states.len()) * ROW / 2;
        for (row, state) in states.iter().enumerate() {
            positions.insert(state.0, (MARGIN + column * column_width, top + row * ROW));
        }
    }
    // No arrow crosses the box of a state. Arrows within one column curve beside the column.
    // Backward arrows run between the columns and below all states, each on its own line.
    let (mut arrows, mut back) = (String::new(), 0);
    for ((from, to), label) in merged {
        let ((x1, y1), (x2, y2)) = (positions[from], positions[to]);
        let middle = y1 + HEIGHT / 2;
        let (path, x, y) = if x2 > x1 {
            let (begin, end, target) = (x1 + box_width, x2, y2 + HEIGHT / 2);
            let bend = (begin + end) / 2;
            let path = format!("M{begin} {middle} C{bend} {middle} {bend} {target} {end} {target}");
            (path, bend, (middle + target) / 2)
        } else if from == to {
            let (begin, end, top) =
                (x1 + box_width / 3, x1 + box_width * 2 / 3, y1 - HEIGHT * 3 / 4);
            (
                format!("M{begin} {y1} C{begin} {top} {end} {top} {end} {y1}"),
                (begin + end) / 2,
                y1 - HEIGHT / 2,
            )
        } else if x2 == x1 {
            let (begin, target) = (x1 + box_width, y2 + HEIGHT / 2);
            let bend = begin + BEND;
            (
                format!("M{begin} {middle} C{bend} {middle} {bend} {target} {begin} {target}"),
                bend,
                (middle + target) / 2,
            )
        } else {
            back += 1;
            let (low, aside) =
                (MARGIN + rows * ROW + back * LINE, LANE_WIDTH + back % LANES * LANE_WIDTH);
            let (right, left, target) =
                (x1 + box_width + aside, x2.saturating_sub(aside), y2 + HEIGHT * 3 / 4);
            let path =
                format!("M{} {middle} H{right} V{low} H{left} V{target} H{x2}", x1 + box_width);
            (path, (right + left) / 2, low)
        };
        let _ = write!(
            arrows,
            r#"<path d="{path}"/><text x="{x}" y="{}">{}</text>"#,
            y - 5,
            escaped(label)
        );
    }
    let mut boxes = String::new();
    for (state, label) in definition.states().zip(labels) {
        let (x, y) = positions[&state.0];
        let class = if definition.is_final(state) { " class=\"end\"" } else { "" };
        let _ = write!(
            boxes,
            r#"<g{class}><rect x="{x}" y="{y}" width="{box_width}" height="{HEIGHT}" rx="8"/><text x="{}" y="{}">{}</text></g>"#,
            x + box_width / 2,
            y + HEIGHT / 2 + 5,
            escaped(label),
        );
    }
    let width = 2 * MARGIN + columns.len().saturating_sub(1) * column_width + box_width;
    (
        format!(r#"<g class="arrows">{arrows}</g>{boxes}"#),
        width,
        MARGIN + rows * ROW + (back + 1) * LINE,
    )
}

const MARGIN: usize = 64;
/// The minimum width of a state's box, in pixels.
const MIN_WIDTH: usize = 150;
const HEIGHT: usize = 40;
/// A generous estimate of the width of a letter, in pixels.
const CHAR_WIDTH: usize = 8;
/// The space between two columns.
const COLUMN_GAP: usize = 150;
/// A machine with more arrows than this is drawn as a table.
const MAX_ARROWS: usize = 30;
const CELL: usize = 26;
const ROW: usize = 80;
/// The vertical spacing of backward arrows, which run below the states, in pixels.
const LINE: usize = 28;
/// The horizontal spacing of backward arrows between two columns, in pixels.
const LANE_WIDTH: usize = 9;
/// The number of backward arrows that fit side by side between two columns of states in the SVG
/// diagram.
const LANES: usize = 5;
/// How far an arrow between two states of the same column curves to the side, in pixels.
const BEND: usize = 60;
const STYLE: &str = "svg{font:13px system-ui,sans-serif;color:#1c2733;background:#fff}\
text{fill:currentColor;text-anchor:middle}rect{fill:#e8f0fb;stroke:#3d6fb4;stroke-width:1.5}.end rect{fill:#eef0f2;stroke:#6a7683}\
.arrows path{fill:none;stroke:#6a7683;stroke-width:1.3;stroke-linejoin:round;marker-end:url(#tip)}marker path{fill:#6a7683}\
.arrows text{font-size:12px;paint-order:stroke;stroke:#fff;stroke-width:4px}.note{text-anchor:start}.row{text-anchor:end}\
.cell{fill:none;stroke:#6a7683;stroke-opacity:.35}circle{fill:#3d6fb4}\
@media(prefers-color-scheme:dark){svg{color:#e4e9ef;background:#14191f}rect{fill:#1d3350;stroke:#6fa1e6}.end rect{fill:#262d35}.arrows text{stroke:#14191f}}";

/// Merges the arrows with the same source and target into one arrow, and joins their labels.
fn merged(edges: &[Edge]) -> BTreeMap<(u16, u16), String> {
    let mut merged: BTreeMap<(u16, u16), String> = BTreeMap::new();
    for edge in edges {
        let Some(from) = edge.from else { continue };
        let label = merged.entry((from.0, edge.to.0)).or_default();
        if !label.is_empty() {
            label.push_str(", ");
        }
        label.push_str(&edge.label);
    }
    merged
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// One arrow for each transition of the definition.
fn edges(definition: &Definition) -> Vec<Edge> {
    let edge = |from: Option<StateId>, label: &str, transition: &Transition| {
        let guard = transition.guard.iter().map(|guard| format!("if {}", guard.text));
        let roles = (!transition.roles.is_empty())
            .then(|| format!("for {}", transition.roles.join(" or ")));
        let condition = guard.chain(roles).collect::<Vec<_>>().join(", ");
        Edge {
            from,
            to: transition.target.or(from).unwrap_or(definition.initial()),
            label: label.to_owned(),
            condition,
        }
    };
    let mut edges = Vec::new();
    let mut add = |from, handlers: &[(u16, Handler)]| {
        for (event, handler) in handlers {
            let Handler::Transitions(all) = handler else { continue };
            edges.extend(
                all.iter().map(|transition| edge(from, definition.event_name(*event), transition)),
            );
        }
    };
    for state in definition.states() {
        add(Some(state), &definition.node(state).handlers);
    }
    add(None, &definition.root().handlers);
    for timer in &definition.timers {
        let label = match &timer.schedule {
            Schedule::Fixed(limit_ms) => format!("after {}", format_duration(*limit_ms)),
            Schedule::Delay(limit) => format!("after {} ms", limit.text),
            Schedule::At(time) => format!("at {}", time.text),
        };
        edges.extend(timer.transitions.iter().map(|it| edge(timer.state, &label, it)));
    }
    edges
}

/// Formats a duration in the syntax of a definition, as in `1h30m`.
fn format_duration(mut left_ms: u64) -> String {
    let mut text = String::new();
    for (unit, unit_ms) in
        [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)]
    {
        if left_ms >= unit_ms {
            let _ = write!(text, "{}{unit}", left_ms / unit_ms);
            left_ms %= unit_ms;
        }
    }
    text
}

/// The states with their distance from the initial state, the nearest first. States that no path
/// reaches are last.
fn ranked(definition: &Definition, edges: &[Edge]) -> Vec<(StateId, usize)> {
    let mut ranked = vec![(definition.initial(), 0)];
    let mut visited = 0;
    while visited < definition.state_count() {
        let Some((state, rank)) = ranked.get(visited).copied() else {
            let is_new = |state: &StateId| ranked.iter().all(|(known, _)| known != state);
            let last = ranked.last().map_or(0, |(_, rank)| *rank);
            let unreached =
                definition.states().find(is_new).expect("not all states were looked at");
            ranked.push((unreached, last + 1));
            continue;
        };
        visited += 1;
        for edge in edges.iter().filter(|edge| edge.from == Some(state)) {
            if ranked.iter().all(|(known, _)| *known != edge.to) {
                ranked.push((edge.to, rank + 1));
            }
        }
    }
    ranked
}
