//! Places the states and arrows of a small chart on a grid of characters, for text and SVG. The
//! layered layout and the orthogonal routes come from `graphlay`.

use std::collections::BTreeSet;

use graphlay::{Direction, Edge, GraphBuilder, LayoutOptions, Node, NodeId, Point, Size};
use unicode_width::UnicodeWidthStr as _;

use crate::diagram::chart::Chart;
use crate::names::MAX_NAME_BYTES;

/// A chart with more states or arrows than this is too dense to read, and is not laid out.
const MAX_STATES: usize = 64;
const MAX_ARROWS: usize = 30;
/// Labels are wrapped at this many columns, and cut after this many lines.
const LABEL_COLUMNS: usize = 26;
const LABEL_LINES: usize = 16;
/// The size of a cell for `graphlay`, whose tolerances assume pixels.
const CELL: f64 = 10.0;

/// A column and a row.
pub(super) type Cell = (usize, usize);

#[derive(Copy, Clone, PartialEq, Eq)]
pub(super) enum Kind {
    Leaf,
    Final,
    Parent,
    /// Text without a border: the label of an arrow, or the notes of a parent.
    Label,
}

pub(super) struct Shape {
    pub(super) kind: Kind,
    pub(super) lines: Vec<String>,
    /// The top left and the bottom right cell, with the border.
    pub(super) corners: (Cell, Cell),
}

/// Horizontal and vertical segments between the edges of two shapes.
pub(super) struct Route {
    pub(super) points: Vec<Cell>,
    pub(super) has_tip: bool,
}

pub(super) struct Layout {
    /// Parents come before what they contain.
    pub(super) shapes: Vec<Shape>,
    pub(super) routes: Vec<Route>,
    pub(super) size: Cell,
}

/// Returns `None` if the chart is too large.
pub(super) fn layout(chart: &Chart) -> Option<Layout> {
    if chart.nodes.len() > MAX_STATES || chart.arrows.len() > MAX_ARROWS {
        return None;
    }
    let mut builder = Builder { graph: GraphBuilder::new(), contents: Vec::new() };
    let mut ids: Vec<Option<NodeId>> = vec![None; chart.nodes.len()];
    for index in chart.preorder() {
        let node = &chart.nodes[index];
        let loops = chart.arrows.get(&(index, index)).into_iter().flatten();
        let notes = wrap(loops.map(|label| format!("↻ {label}")).chain(node.notes.clone()));
        let parent = node.parent.and_then(|parent| ids[parent]);
        let mut lines = vec![node.marked_title()];
        if node.children.is_empty() {
            lines.extend(notes);
            let ends = chart.arrows.keys().filter(|(from, to)| (*from == index) != (*to == index));
            let kind = if node.is_final { Kind::Final } else { Kind::Leaf };
            ids[index] = Some(builder.add(kind, lines, parent, 2 * ends.count() + 3));
        } else {
            ids[index] = Some(builder.add(Kind::Parent, lines, parent, 0));
            if !notes.is_empty() {
                builder.add(Kind::Label, notes, ids[index], 0);
            }
        }
    }
    // Each label is a node in the middle of its arrow, so that nothing can overlap it.
    for ((from, to), labels) in chart.arrows.iter().filter(|((from, to), _)| from != to) {
        let (above_from, above_to) = chart.siblings(*from, *to);
        let parent = chart.nodes[above_from].parent.and_then(|parent| ids[parent]);
        let label = builder.add(Kind::Label, wrap(labels.iter().cloned()), parent, 0);
        let reverse_for_ranking = chart.nodes[above_to].rank < chart.nodes[above_from].rank;
        for (source, target) in [(ids[*from]?, label), (label, ids[*to]?)] {
            builder.graph.add_edge(Edge { reverse_for_ranking, ..Edge::new(source, target) });
        }
    }
    let placed = graphlay::layout(&builder.graph.build(), &options()).ok()?;
    let origin = placed.bounds.min;
    let cell = |point: Point| (cells(point.x - origin.x), cells(point.y - origin.y));
    let shape = |((kind, lines), place): ((Kind, Vec<String>), &graphlay::Placement)| {
        let bounds = graphlay::Rect::from_center(place.center, place.size);
        Shape { kind, lines, corners: (cell(bounds.min), cell(bounds.max)) }
    };
    let route = |(index, edge): (usize, &graphlay::EdgeRoute)| {
        let mut points: Vec<Cell> = edge.points.iter().copied().map(cell).collect();
        points.dedup();
        Route { points, has_tip: index % 2 == 1 }
    };
    let (right, bottom) = cell(placed.bounds.max);
    let mut layout = Layout {
        shapes: builder.contents.into_iter().zip(&placed.nodes).map(shape).collect(),
        routes: placed.edges.iter().enumerate().map(route).collect(),
        size: (right + 1, bottom + 1),
    };
    layout.compact();
    Some(layout)
}

impl Layout {
    /// Removes the rows that have only vertical lines, and adds rows for titles and arrow tips.
    fn compact(&mut self) {
        // Row `n` has the key `3n + 1`, which leaves room for a new row on each side.
        let key = |row: usize| 3 * row + 1;
        let mut rows = BTreeSet::new();
        for Shape { kind, corners: ((_, top), (_, bottom)), .. } in &self.shapes {
            match kind {
                Kind::Parent => rows.extend([key(*top), key(*top) + 1, key(*bottom)]),
                Kind::Leaf | Kind::Final | Kind::Label => rows.extend((*top..=*bottom).map(key)),
            }
        }
        for Route { points, has_tip } in &self.routes {
            rows.extend(points.iter().map(|(_, row)| key(*row)));
            if let ([.., (_, before), (_, end)], true) = (&points[..], has_tip) {
                rows.insert(if before < end { key(*end) - 1 } else { key(*end) + 1 });
            }
        }
        let corners = self.shapes.iter_mut().flat_map(|it| [&mut it.corners.0, &mut it.corners.1]);
        for (_, row) in corners.chain(self.routes.iter_mut().flat_map(|it| &mut it.points)) {
            *row = rows.range(..key(*row)).count();
        }
        self.size.1 = rows.len();
    }
}

struct Builder {
    graph: GraphBuilder,
    contents: Vec<(Kind, Vec<String>)>,
}

impl Builder {
    fn add(
        &mut self,
        kind: Kind,
        lines: Vec<String>,
        parent: Option<NodeId>,
        min_columns: usize,
    ) -> NodeId {
        let text = lines.iter().map(|line| line.width()).max().unwrap_or(0);
        let (columns, rows) = match kind {
            Kind::Label => (text + 2, lines.len()),
            Kind::Parent => (text + 6, 3),
            Kind::Leaf | Kind::Final => (min_columns.max(text + 4), lines.len() + 2),
        };
        // A border runs through the middle of its cells.
        let length = |cells: usize| ((cells.max(1) - 1) as f64 * CELL).max(0.001);
        self.contents.push((kind, lines));
        // With an odd width, the middle of every shape is a cell, and arrows run straight.
        let size = Size::new(length(columns | 1), length(rows));
        let port_sides = Some(graphlay::PortSides::FacingOnly);
        self.graph.add_node(Node { size, parent, port_sides, ..Node::default() })
    }
}

/// Gaps of at least one cell, so that no two lines fall into the same one.
fn options() -> LayoutOptions {
    let mut options = LayoutOptions::layered_default();
    options.direction = Direction::TopBottom;
    options.routing.lane_gap = 3.0 * CELL;
    options.routing.bundle_parallel = false;
    let spacing = &mut options.spacing;
    spacing.layer_gap = 5.0 * CELL;
    spacing.node_gap = 3.0 * CELL;
    spacing.dummy_gap = 2.0 * CELL;
    spacing.port_gap = 2.0 * CELL;
    spacing.stub = 2.0 * CELL;
    spacing.isolated_gap = 2.0 * CELL;
    spacing.isolated_max_columns = 4;
    spacing.compound_padding = 3.0 * CELL;
    spacing.port_stroke_clear = CELL;
    options
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a small distance")]
fn cells(length: f64) -> usize {
    // Centered lines lie exactly between two cells; the bias rounds them all the same way.
    (length / CELL + 0.51) as usize
}

/// Breaks labels at spaces, and indents their further lines. Cuts words longer than any name.
fn wrap(labels: impl Iterator<Item = String>) -> Vec<String> {
    let mut lines = Vec::new();
    for label in labels.take(LABEL_LINES + 1) {
        let mut line = String::new();
        for word in label.split(' ') {
            let word = match word.char_indices().nth(MAX_NAME_BYTES) {
                Some((end, _)) => format!("{}…", &word[..end]),
                None => word.to_owned(),
            };
            if !line.is_empty() && line.width() + word.width() >= LABEL_COLUMNS {
                lines.push(std::mem::replace(&mut line, " ".to_owned()));
            }
            line = if line.is_empty() { word } else { format!("{line} {word}") };
        }
        lines.push(line);
    }
    if lines.len() > LABEL_LINES {
        lines.truncate(LABEL_LINES - 1);
        lines.push("…".to_owned());
    }
    lines
}
