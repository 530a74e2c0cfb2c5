// Lays out a machine on a grid that has the shape of the window.
//
// A layered layout, such as ELK's, gives each step of the longest path a layer of its own. A saga
// of 20 states, with its way back through the compensations, is then four screens long.

import { toBoxes } from "./boxes";
import { type Attempt, assignCells, type Span } from "./cells";
import { route } from "./router";
import type { Drawing, Problem } from "./types";

/** How many sizes of the grid are tried, and how many free placements on each. */
const GRIDS = 3;
const SEEDS = 2;
/** The best placements get their arrows routed, until this many arrows have been. */
const ARROW_BUDGET = 150;
/** Bounds the time that is lost on a machine for which no placement can be routed. */
const MAX_ROUTED = 10;
/** The first row of a main path, and the distance between its rows. */
const WINDINGS = [
  [0, 1],
  [0, 2],
  [0, 3],
  [1, 1],
  [1, 2],
] as const;
/** The pixels added to each gap in the attempts to route a placement. */
const SLACKS = [0, 24, 60];
/** A map that fits at this zoom gains nothing from being smaller. */
const GOOD_ZOOM = 0.82;
/** A free placement is often a little shorter, but its main path is harder to follow. */
const FREE_HANDICAP = 1.5;
/** Some cells have to stay empty, or the states could not be next to their successors. */
const CELLS_PER_LEAF = 1.25;

/** The numbers of columns and rows that promise the largest zoom. */
function gridSizes({ shapes, room }: Problem) {
  const leaves = shapes.filter((it) => !it.isParent);
  const mean = (size: "width" | "height") =>
    leaves.reduce((sum, it) => sum + it[size], 0) / leaves.length;
  const width = mean("width") + 115;
  const height = mean("height") + 85;
  const sizes = [2, 3, 4, 5, 6, 7, 8].map((columns) => {
    const widest = Math.min(GOOD_ZOOM, (room.width + 100) / (columns * width));
    const needed = Math.ceil((CELLS_PER_LEAF * leaves.length) / columns);
    const rows = Math.max(needed, Math.floor(room.height / (widest * height)));
    return { columns, rows, zoom: Math.min(widest, room.height / (rows * height)) };
  });
  return sizes.sort((a, b) => b.zoom - a.zoom || b.columns - a.columns).slice(0, GRIDS);
}

/**
 * The cells of a main path that winds down the grid: `length` states to the right, `drop` rows down,
 * and back to the left. A parent begins a new row rather than being split.
 */
function serpentine({ shapes, mainPath }: Problem, top: number, length: number, drop: number) {
  const groups = mainPath.map((id) => shapes.find((it) => it.id === id)?.ancestors[0] ?? id);
  let column = -1;
  let row = top;
  let direction = 1;
  return groups.map((group, index) => {
    const size = group === groups[index - 1] ? 1 : groups.filter((it) => it === group).length;
    const end = column + direction * (size <= length ? size : 1);
    if (end >= 0 && end < length) column += direction;
    else {
      row += drop;
      direction = column < length / 2 ? 1 : -1;
    }
    return { column, row };
  });
}

/** Annealing alone leaves kinks in a long main path, so most attempts start with a neat one. */
function attempts(problem: Problem): Attempt[] {
  return gridSizes(problem).flatMap(({ columns, rows }) => {
    const paths = new Map<string, number[]>();
    for (const [top, drop] of WINDINGS) {
      for (const length of [columns, columns - 1]) {
        const places = serpentine(problem, top, length, drop);
        const cells = places.map(({ column, row }) => row * columns + column);
        if (places.every(({ row }) => row < rows)) paths.set(cells.join(), cells);
      }
    }
    const starts = [...paths.values(), ...Array.from({ length: SEEDS }, () => undefined)];
    return starts.map((mainCells, seed) => ({ columns, rows, mainCells, seed }));
  });
}

/** Returns the best of several attempts, unless the machine is too tangled for all of them. */
export function draw(problem: Problem): Drawing | undefined {
  const { room, shapes } = problem;
  /** Small text is a cost too, which grows faster the smaller it gets. */
  const shrinkCost = (width: number, height: number) =>
    shapes.length *
    Math.max(1, (GOOD_ZOOM * width) / room.width, (GOOD_ZOOM * height) / room.height) ** 5;

  const placements = new Map<
    string,
    { spans: Map<string, Span>; cost: number; estimate: number }
  >();
  for (const attempt of attempts(problem)) {
    const placement = assignCells(problem, attempt);
    if (!placement) continue;
    const boxes = [...toBoxes(problem, placement.spans, 0).values()];
    const width = Math.max(...boxes.map((it) => it.x + it.width));
    const height = Math.max(...boxes.map((it) => it.y + it.height));
    const cost = placement.cost * (attempt.mainCells ? 1 : FREE_HANDICAP);
    // Attempts often agree, and the cheapest of them is enough.
    const key = JSON.stringify(boxes);
    if (cost >= (placements.get(key)?.cost ?? Number.POSITIVE_INFINITY)) continue;
    placements.set(key, { ...placement, cost, estimate: cost + shrinkCost(width, height) });
  }

  const ranked = [...placements.values()].sort((a, b) => a.estimate - b.estimate);
  const finalists: { drawing: Drawing; cost: number }[] = [];
  for (const { spans, cost } of ranked.slice(0, MAX_ROUTED)) {
    for (const slack of SLACKS) {
      const routed = route(problem, toBoxes(problem, spans, slack));
      if (!routed) continue;
      const { drawing } = routed;
      const total = cost + routed.cost / 15 + shrinkCost(drawing.width, drawing.height);
      finalists.push({ drawing, cost: total });
      break;
    }
    if (finalists.length * problem.links.length >= ARROW_BUDGET) break;
  }
  return finalists.sort((a, b) => a.cost - b.cost)[0]?.drawing;
}
