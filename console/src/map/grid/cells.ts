// Assigns each leaf to a cell of a grid by simulated annealing, so that arrows are short and
// straight, few of them cross, and the main path reads from left to right.

import type { Problem } from "./types";

/** The first and the last column and row of a shape. */
export interface Span {
  left: number;
  right: number;
  top: number;
  bottom: number;
}

/** Where an attempt starts. Without cells for the main path, that is placed like all the rest. */
export interface Attempt {
  columns: number;
  rows: number;
  mainCells?: number[];
  seed: number;
}

const ROUNDS = 30;
/** A main path with given cells keeps them until this round, when it is too cold to undo them. */
const PINNED_ROUNDS = 26;
const HOT = 6;
const COLD = 0.2;

/** The costs of a placement. One is that of making an ordinary arrow longer by one cell. */
const COST = {
  bend: 0.6,
  /** States are in the way of both routes with a single bend. */
  zigzag: 1.5,
  /** A state is in the way of a straight arrow. */
  detour: 2.5,
  crossing: 2,
  /** Added to a detour or a crossing if it cuts the main path. */
  cut: 4,
  /** An arrow leaves the main path upwards. What goes wrong should be below what goes well. */
  exitUp: 1,
  /** A state is inside a parent that is not its own. */
  intrusion: 14,
  /** For each cell of a parent. */
  area: 0.7,
  /** For each cell that a step of the main path is longer than necessary. */
  mainLength: 1,
  mainTurn: 2.5,
  /** A step of the main path is neither horizontal nor vertical. */
  mainBend: 5,
  mainDown: 0.6,
  mainLeft: 0.7,
  mainUp: 4,
  /** For each column and row between the initial state and the top left corner. */
  startColumn: 4,
  startRow: 1,
};

/** A linear congruential generator: a machine must get the same map each time. */
function randomNumbers(seed: number) {
  let state = seed;
  return () => {
    state = (Math.imul(state, 1664525) + 1013904223) >>> 0;
    return state / 2 ** 32;
  };
}

const clamp = (value: number, min: number, max: number) => Math.max(min, Math.min(max, value));

type Segment = { x1: number; y1: number; x2: number; y2: number };

/** Whether the ends of `b` are on different sides of the line through `a`. */
function separates(a: Segment, b: Segment) {
  const dx = a.x2 - a.x1;
  const dy = a.y2 - a.y1;
  return (dx * (b.y1 - a.y1) - dy * (b.x1 - a.x1)) * (dx * (b.y2 - a.y1) - dy * (b.x2 - a.x1)) < 0;
}

/** Returns the cells of each shape and their cost, unless it fails to keep the parents apart. */
export function assignCells(problem: Problem, { columns, rows, mainCells, seed }: Attempt) {
  const all = problem.shapes.map((it) => ({
    id: it.id,
    isParent: it.isParent,
    ancestors: it.ancestors,
    isMain:
      problem.mainPath.includes(it.id) ||
      problem.links.some((link) => link.isMain && link.to === it.id),
    left: 0,
    right: 0,
    top: 0,
    bottom: 0,
  }));
  type Item = (typeof all)[number];
  const byId = new Map(all.map((it) => [it.id, it]));
  const leaves = all.filter((it) => !it.isParent);
  const parents = all
    .filter((it) => it.isParent)
    .map((item) => ({
      item,
      members: leaves.filter((it) => it.ancestors.includes(item.id)),
      strangers: all.filter(
        (it) => it !== item && !it.ancestors.includes(item.id) && !item.ancestors.includes(it.id),
      ),
    }));
  const links = problem.links.flatMap(({ from, to, label, isMain }) => {
    const source = byId.get(from);
    const target = byId.get(to);
    // A wide label between two neighbors moves their whole columns apart.
    const widening = Math.max(0, (label?.width ?? 0) - 100) / 25;
    if (!source || !target || source === target) return [];
    // A state belongs next to its only neighbor, and to the main path if it leads back there.
    const isOnly = problem.links.filter((it) => it.from === to || it.to === to).length === 1;
    const weight = isOnly || (target.isMain && !source.isMain) ? 2 : 1;
    return { source, target, isMain, weight, widening, x1: 0, y1: 0, x2: 0, y2: 0 };
  });
  const mainPath = problem.mainPath.flatMap((id) => byId.get(id) ?? []);

  const grid = new Array<Item | undefined>(columns * rows).fill(undefined);
  const put = (leaf: Item | undefined, cell: number) => {
    grid[cell] = leaf;
    if (!leaf) return;
    leaf.left = leaf.right = cell % columns;
    leaf.top = leaf.bottom = Math.floor(cell / columns);
  };
  const swap = (one: number, other: number) => {
    const moved = grid[one];
    put(grid[other], one);
    put(moved, other);
  };

  let intrusions = 0;
  function parentCost() {
    let area = 0;
    for (const { item, members } of parents) {
      item.left = item.top = Number.MAX_SAFE_INTEGER;
      item.right = item.bottom = 0;
      for (const { left, top } of members) {
        item.left = Math.min(item.left, left);
        item.right = Math.max(item.right, left);
        item.top = Math.min(item.top, top);
        item.bottom = Math.max(item.bottom, top);
      }
      area += (item.right - item.left + 1) * (item.bottom - item.top + 1);
    }
    intrusions = 0;
    for (const { item, strangers } of parents) {
      for (const { left, right, top, bottom } of strangers) {
        const isBeside = right < item.left || left > item.right;
        if (!isBeside && bottom >= item.top && top <= item.bottom) intrusions++;
      }
    }
    return COST.area * area;
  }

  function mainPathCost() {
    let cost = 0;
    let heading = 0;
    let previous: Item | undefined;
    for (const leaf of mainPath) {
      if (previous) {
        const dx = leaf.left - previous.left;
        const dy = leaf.top - previous.top;
        cost += COST.mainLength * (Math.abs(dx) + Math.abs(dy) - 1);
        cost += (dx < 0 ? COST.mainLeft : 0) + (dy < 0 ? COST.mainUp : dy > 0 ? COST.mainDown : 0);
        if (dx && dy) cost += COST.mainBend;
        const next = Math.sign(dx) + 3 * Math.sign(dy);
        if (heading && next !== heading) cost += COST.mainTurn;
        heading = next;
      } else {
        cost += COST.startColumn * leaf.left + COST.startRow * leaf.top;
      }
      previous = leaf;
    }
    return cost;
  }

  /** The cost of passing the states between two cells of one row or column. */
  function obstacles(from: number, to: number, stride: number) {
    let cost = 0;
    for (let cell = from + stride; cell !== to; cell += stride) {
      const leaf = grid[cell];
      if (leaf) cost += COST.detour + (leaf.isMain ? COST.cut : 0);
    }
    return cost;
  }

  function linkCost() {
    let cost = 0;
    for (const link of links) {
      const { source, target } = link;
      // An arrow connects the nearest cells of its ends.
      link.x1 = clamp(target.left, source.left, source.right);
      link.y1 = clamp(target.top, source.top, source.bottom);
      link.x2 = clamp(link.x1, target.left, target.right);
      link.y2 = clamp(link.y1, target.top, target.bottom);
      const dx = link.x2 - link.x1;
      const dy = link.y2 - link.y1;
      const length = Math.abs(dx) + Math.abs(dy);
      cost += link.weight * length + (length === 1 && dx ? link.widening : 0);
      if (dy < 0 && source.isMain && !target.isMain) cost += COST.exitUp;
      if (length === 1) continue;
      const start = link.y1 * columns + link.x1;
      const end = link.y2 * columns + link.x2;
      const across = Math.sign(dx);
      const down = columns * Math.sign(dy);
      if (dx && dy) {
        const isClear = (corner: number, first: number, second: number) =>
          !grid[corner] && !obstacles(start, corner, first) && !obstacles(corner, end, second);
        const hasWay = isClear(start + dx, across, down) || isClear(end - dx, down, across);
        cost += hasWay ? COST.bend : COST.zigzag;
      } else {
        cost += obstacles(start, end, across + down);
      }
    }
    return cost;
  }

  function crossingCost() {
    let cost = 0;
    for (const one of links) {
      // An arrow between neighbors can only be crossed by a longer one, which counts that.
      if (Math.abs(one.x2 - one.x1) + Math.abs(one.y2 - one.y1) < 2) continue;
      for (const other of links) {
        if (!separates(one, other) || !separates(other, one)) continue;
        cost += COST.crossing + (other.isMain ? COST.cut : 0);
      }
    }
    return cost;
  }

  /** Leaves out the crossings, which are slow to count, if the rest is already over `limit`. */
  function totalCost(strictness: number, limit = Number.POSITIVE_INFINITY) {
    let cost = parentCost() + mainPathCost() + linkCost();
    cost += strictness * COST.intrusion * intrusions;
    return cost > limit ? cost : cost + crossingCost();
  }

  const random = randomNumbers(seed);
  const pick = (count: number) => Math.floor(random() * count);
  for (const [index, cell] of mainCells?.entries() ?? []) put(mainPath[index], cell);
  const loose = leaves.filter((it) => !grid.includes(it));
  for (const leaf of loose) put(leaf, grid.indexOf(undefined));

  /** Swaps a block of cells with the cells at another position, or undoes that. */
  function exchange(from: number, to: number, width: number, height: number, undo: boolean) {
    const count = width * height;
    for (let step = 0; step < count; step++) {
      // In this order, overlapping blocks shift.
      const index = to > from !== undo ? count - 1 - step : step;
      const offset = Math.floor(index / width) * columns + (index % width);
      swap(from + offset, to + offset);
    }
  }

  const stepsPerRound = mainCells ? 14 * leaves.length : Math.min(500, 1.5 * leaves.length ** 2);
  for (let round = 1; round <= ROUNDS; round++) {
    const temperature = HOT * (COLD / HOT) ** (round / ROUNDS);
    // At first parents may pass through each other, or they could never change places.
    const strictness = (round / ROUNDS) ** 2;
    const isPinned = mainCells !== undefined && round <= PINNED_ROUNDS;
    const movable = isPinned ? loose : leaves;
    let current = totalCost(strictness);
    for (let step = 0; step < stepsPerRound && movable.length > 0; step++) {
      const { left, top } = movable[pick(movable.length)] as Item;
      const isBlock = !isPinned && random() < 0.3;
      const width = isBlock ? 1 + pick(Math.min(3, columns - left)) : 1;
      const height = isBlock ? 1 + pick(Math.min(3, rows - top)) : 1;
      const from = top * columns + left;
      const to = pick(rows - height + 1) * columns + pick(columns - width + 1);
      if (from === to || (isPinned && grid[to]?.isMain)) continue;
      exchange(from, to, width, height, false);
      const limit = current - temperature * Math.log(random());
      const cost = totalCost(strictness, limit);
      if (cost <= limit) current = cost;
      else exchange(from, to, width, height, true);
    }
  }
  const cost = totalCost(1);
  return intrusions > 0 ? undefined : { spans: byId as Map<string, Span>, cost };
}
