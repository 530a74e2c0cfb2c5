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

const STEPS_PER_LEAF = 1500;
const [HOT, COLD] = [6, 0.25];

/** The costs of a placement. One is that of making an ordinary arrow longer by one cell. */
const COST = {
  bend: 0.6,
  /** A state is in the way of a straight arrow. */
  detour: 1.5,
  crossing: 2,
  /** A state is inside a parent that is not its own. */
  intrusion: 14,
  /** For each cell of a parent. */
  area: 0.7,
  /** For each cell that a step of the main path is longer than necessary. */
  mainLength: 3,
  mainTurn: 0.7,
  mainDown: 0.6,
  mainLeft: 0.7,
  mainUp: 2.5,
  /** For each column and row between the initial state and the top left corner. */
  startColumn: 4,
  startRow: 1.5,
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
  const [dx, dy] = [a.x2 - a.x1, a.y2 - a.y1];
  return (dx * (b.y1 - a.y1) - dy * (b.x1 - a.x1)) * (dx * (b.y2 - a.y1) - dy * (b.x2 - a.x1)) < 0;
}

/** Returns the cells of each shape and their cost, unless it fails to keep the parents apart. */
export function assignCells(problem: Problem, columns: number, rows: number, seed: number) {
  const all = problem.shapes.map((it) => ({ ...it, left: 0, right: 0, top: 0, bottom: 0 }));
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
  const links = problem.links.flatMap(({ from, to, label }) => {
    const [source, target] = [byId.get(from), byId.get(to)];
    // A wide label between two neighbors moves their whole columns apart.
    const widening = Math.max(0, (label?.width ?? 0) - 100) / 25;
    if (!source || !target || source === target) return [];
    return { source, target, widening, x1: 0, y1: 0, x2: 0, y2: 0 };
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
    let [cost, heading] = [0, 0];
    let previous: Item | undefined;
    for (const leaf of mainPath) {
      if (previous) {
        const dx = leaf.left - previous.left;
        const dy = leaf.top - previous.top;
        cost += COST.mainLength * (Math.abs(dx) + Math.abs(dy) - 1);
        cost += (dx < 0 ? COST.mainLeft : 0) + (dy < 0 ? COST.mainUp : dy > 0 ? COST.mainDown : 0);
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
      cost += length + (dx && dy ? COST.bend : 0) + (length === 1 && dx ? link.widening : 0);
      if (dx && dy) continue;
      const stride = Math.sign(dx) + columns * Math.sign(dy);
      for (let step = 1; step < length; step++) {
        if (grid[link.y1 * columns + link.x1 + step * stride]) cost += COST.detour;
      }
    }
    return cost;
  }

  function crossingCost() {
    let crossings = 0;
    for (const one of links) {
      // Nothing can cross an arrow between neighbors without being counted from its own side.
      if (Math.abs(one.x2 - one.x1) + Math.abs(one.y2 - one.y1) < 2) continue;
      for (const other of links) if (separates(one, other) && separates(other, one)) crossings++;
    }
    return COST.crossing * crossings;
  }

  /** Leaves out the crossings, which are slow to count, if the rest is already over `limit`. */
  function totalCost(strictness: number, limit = Number.POSITIVE_INFINITY) {
    let cost = parentCost() + mainPathCost() + linkCost();
    cost += strictness * COST.intrusion * intrusions;
    return cost > limit ? cost : cost + crossingCost();
  }

  const random = randomNumbers(seed);
  const pick = (count: number) => Math.floor(random() * count);
  for (const [cell, leaf] of leaves.entries()) put(leaf, cell);

  /** Swaps one leaf with any cell, or a block of cells with another. Returns the swaps. */
  function randomMove(): [number, number][] {
    const { left, top } = leaves[pick(leaves.length)] as Item;
    const isBlock = random() < 0.3;
    const width = isBlock ? 1 + pick(Math.min(3, columns - left)) : 1;
    const height = isBlock ? 1 + pick(Math.min(3, rows - top)) : 1;
    const from = top * columns + left;
    const to = pick(rows - height + 1) * columns + pick(columns - width + 1);
    const swaps: [number, number][] = [];
    for (let index = 0; index < width * height; index++) {
      const offset = Math.floor(index / width) * columns + (index % width);
      swaps.push([from + offset, to + offset]);
    }
    // In this order, overlapping blocks shift.
    return to > from ? swaps.reverse() : swaps;
  }

  const ROUNDS = 50;
  for (let round = 1; round <= ROUNDS; round++) {
    const temperature = HOT * (COLD / HOT) ** (round / ROUNDS);
    // At first parents may pass through each other, or they could never change places.
    const strictness = (round / ROUNDS) ** 2;
    let current = totalCost(strictness);
    for (let step = 0; step < (STEPS_PER_LEAF * leaves.length) / ROUNDS; step++) {
      const swaps = randomMove();
      for (const pair of swaps) swap(pair[0], pair[1]);
      const limit = current - temperature * Math.log(random());
      const cost = totalCost(strictness, limit);
      if (cost <= limit) current = cost;
      else for (const pair of swaps.reverse()) swap(pair[0], pair[1]);
    }
  }
  const cost = totalCost(1);
  return intrusions > 0 ? undefined : { spans: byId as Map<string, Span>, cost };
}
