// Lays out a machine on a grid that has the shape of the window.
//
// A layered layout, such as ELK's, gives each step of the longest path a layer of its own. A saga
// of 20 states, with its way back through the compensations, is then four screens long.

import { toBoxes } from "./boxes";
import { assignCells } from "./cells";
import { route } from "./router";
import type { Drawing, Problem } from "./types";

/** How many sizes of the grid are tried, and how many placements on each. */
const [GRIDS, SEEDS] = [3, 4];
/** How many of the placements get their arrows routed, if enough of them can be. */
const FINALISTS = 4;
/** The pixels added to each gap in the attempts to route a placement. */
const SLACKS = [0, 24, 60];
/** Some cells have to stay empty, or the states could not be next to their successors. */
const CELLS_PER_LEAF = 1.25;

/** The numbers of columns and rows that promise the largest zoom. */
function gridSizes({ shapes, room }: Problem) {
  const leaves = shapes.filter((it) => !it.isParent);
  const mean = (size: "width" | "height") =>
    leaves.reduce((sum, it) => sum + it[size], 0) / leaves.length;
  const [width, height] = [mean("width") + 120, mean("height") + 85];
  const sizes = [2, 3, 4, 5, 6, 7, 8].map((columns) => {
    const widest = Math.min(1, (room.width + 100) / (columns * width));
    const needed = Math.ceil((CELLS_PER_LEAF * leaves.length) / columns);
    const rows = Math.max(needed, Math.floor(room.height / (widest * height)));
    return { columns, rows, zoom: Math.min(widest, room.height / (rows * height)) };
  });
  return sizes.sort((a, b) => b.zoom - a.zoom || b.columns - a.columns).slice(0, GRIDS);
}

/** Returns the best of several attempts, unless the machine is too tangled for all of them. */
export function draw(problem: Problem): Drawing | undefined {
  const { room, shapes } = problem;
  /** Small text is a cost too, which grows faster the smaller it gets. */
  const shrinkCost = (width: number, height: number) =>
    3 * shapes.length * Math.max(1, width / room.width, height / room.height) ** 2;

  const placements = gridSizes(problem).flatMap(({ columns, rows }) =>
    Array.from({ length: SEEDS }, (_, seed) => assignCells(problem, columns, rows, seed) ?? [])
      .flat()
      .map(({ spans, cost }) => {
        const boxes = [...toBoxes(problem, spans, 0).values()];
        const width = Math.max(...boxes.map((it) => it.x + it.width));
        const height = Math.max(...boxes.map((it) => it.y + it.height));
        return { spans, cost, estimate: cost + shrinkCost(width, height) };
      }),
  );

  const finalists: { drawing: Drawing; cost: number }[] = [];
  for (const { spans, cost } of placements.sort((a, b) => a.estimate - b.estimate)) {
    for (const slack of SLACKS) {
      const routed = route(problem, toBoxes(problem, spans, slack));
      if (!routed) continue;
      const { drawing } = routed;
      const total = cost + routed.cost / 25 + shrinkCost(drawing.width, drawing.height);
      finalists.push({ drawing, cost: total });
      break;
    }
    if (finalists.length === FINALISTS) break;
  }
  return finalists.sort((a, b) => a.cost - b.cost)[0]?.drawing;
}
