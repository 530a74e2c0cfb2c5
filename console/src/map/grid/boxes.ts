// Turns cells into pixels. Columns and rows are as far apart as the labels between them need.

import type { Span } from "./cells";
import { PITCH } from "./router";
import type { Box, Problem, Shape } from "./types";

/** The part of an arrow that its label must leave visible, on both sides together. */
const ARROW_ROOM = 30;
/** Spare space widens a gap by at most this much. */
const MAX_STRETCH = 60;

const AXES = {
  x: { size: "width", first: "left", last: "right", padding: [30, 16], minGap: 48 },
  y: { size: "height", first: "top", last: "bottom", padding: [40, 16], minGap: 48 },
} as const;

/** Measures the columns or the rows. `place` then spreads them over at least `extent` pixels. */
function measure(problem: Problem, spans: Map<string, Span>, axis: "x" | "y", slack: number) {
  const { size, first, last, padding, minGap } = AXES[axis];
  const across = AXES[axis === "x" ? "y" : "x"];
  const spanOf = ({ id }: { id: string }) => spans.get(id) as Span;
  const leaves = problem.shapes.filter((it) => !it.isParent);

  /** How many borders of parents, its own included, a shape has on one side of its cells. */
  const depth = (shape: Shape, side: keyof Span): number => {
    if (!shape.isParent) return 0;
    const inner = problem.shapes.filter(
      (it) => it.ancestors.at(-1) === shape.id && spanOf(it)[side] === spanOf(shape)[side],
    );
    return 1 + Math.max(0, ...inner.map((it) => depth(it, side)));
  };

  // Empty columns and rows are left out.
  const used = [...new Set(leaves.map((it) => spanOf(it)[first]))].sort((a, b) => a - b);
  const tracks = used.map((index, position) => {
    const starting = problem.shapes.filter((it) => spanOf(it)[first] === index);
    const ending = problem.shapes.filter((it) => spanOf(it)[last] === index);
    const labels = problem.links.flatMap(({ from, to, label }) => {
      const a = spans.get(from);
      const b = spans.get(to);
      if (!a || !b || !label) return [];
      const isInLine = a[across.first] <= b[across.last] && b[across.first] <= a[across.last];
      const isHere = (one: Span, other: Span) =>
        one[last] === index && other[first] === used[position + 1];
      return isInLine && (isHere(a, b) || isHere(b, a)) ? label[size] + ARROW_ROOM : [];
    });
    return {
      index,
      size: Math.max(...starting.filter((it) => ending.includes(it)).map((it) => it[size])),
      before: padding[0] * Math.max(...starting.map((it) => depth(it, first))),
      after: padding[1] * Math.max(...ending.map((it) => depth(it, last))),
      gap: position + 1 < used.length ? Math.max(minGap, ...labels) + slack : 0,
    };
  });
  const least = tracks.reduce((sum, it) => sum + it.before + it.size + it.after + it.gap, 0);

  function place(extent: number) {
    const stretch = Math.min(MAX_STRETCH, (extent - least) / Math.max(1, tracks.length - 1));
    const bands = new Map<number, { start: number; end: number }>();
    let offset = 0;
    for (const { index, size, before, after, gap } of tracks) {
      // Arrows run on a lattice, and should meet the middle of a state.
      const middle = PITCH * Math.round((offset + before + size / 2) / PITCH);
      bands.set(index, { start: middle - size / 2, end: middle + size / 2 });
      offset = middle + size / 2 + after + gap + stretch;
    }
    return (shape: Shape): [start: number, length: number] => {
      const start =
        (bands.get(spanOf(shape)[first])?.start ?? 0) - padding[0] * depth(shape, first);
      const end = (bands.get(spanOf(shape)[last])?.end ?? 0) + padding[1] * depth(shape, last);
      // The states of a column are equally wide, but each keeps its height.
      if (axis === "x" || shape.isParent) return [start, end - start];
      return [(start + end - shape.height) / 2, shape.height];
    };
  }
  return { least, place };
}

/** The box of each shape. `slack` widens all gaps, for arrows that have found no way. */
export function toBoxes(problem: Problem, spans: Map<string, Span>, slack: number) {
  const { width, height } = problem.room;
  const columns = measure(problem, spans, "x", slack);
  const rows = measure(problem, spans, "y", slack);
  // Spare space goes to the gaps, where arrows need it. Some is kept for the start dot.
  const scale = Math.max(1, columns.least / width, rows.least / height);
  const horizontal = columns.place(scale * width);
  const vertical = rows.place(Math.max(rows.least, scale * height - 90));
  return new Map(
    problem.shapes.map((shape): [string, Box] => {
      const [x, width] = horizontal(shape);
      const [y, height] = vertical(shape);
      return [shape.id, { x, y, width, height }];
    }),
  );
}
