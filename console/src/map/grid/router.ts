// Routes the arrows between placed states, one after the other, along the cheapest way on a
// lattice. Each arrow gets its label immediately, and later ones go around that.

import TinyQueue from "tinyqueue";
import type { Box, Drawing, Link, Point, Problem, Shape, Size } from "./types";

/** The distance between the points of the lattice, and so between parallel arrows. */
export const PITCH = 12;
/** The space around the states in which arrows may run. */
const MARGIN = 12 * PITCH;
/** How far arrows and labels keep from states, which leaves space for an arrowhead. */
const CLEARANCE = 13;
const DOT = 12;

/** The costs of a route. One is that of a step on the lattice. */
const COST = {
  bend: 6,
  crossing: 20,
  /** For a step next to another arrow, or in the margin. */
  crowded: 0.6,
  /** For a step on the border of a parent. */
  border: 4,
  /** For a step through a parent that contains neither end. */
  trespass: 2,
  /** For each step between the end of an arrow and the middle of the state's side. */
  offCenter: 1.2,
  /** For each point of another arrow or of a border that a label covers. */
  covered: 12,
};

/** Right, down, left and up. */
const HEADINGS = [0, 1, 2, 3] as const;
const dx = (heading: number) => (heading % 2 ? 0 : 1 - heading);
const dy = (heading: number) => (heading % 2 ? 2 - heading : 0);
const opposite = (heading: number) => (heading + 2) % 4;

/** What is at a point of the lattice. */
const HORIZONTAL = 1;
const VERTICAL = 2;
const BLOCKED = 4;
const BORDER = 8;
const CROWDED = 16;
const LINE = HORIZONTAL | VERTICAL;
const lineOf = (heading: number) => (heading % 2 ? VERTICAL : HORIZONTAL);

const grow = ({ x, y, width, height }: Box, by: number): Box => ({
  x: x - by,
  y: y - by,
  width: width + 2 * by,
  height: height + 2 * by,
});
const around = ({ x, y }: Point, { width, height }: Size): Box => ({
  x: x - width / 2,
  y: y - height / 2,
  width,
  height,
});
const advance = ({ x, y }: Point, heading: number, by: number): Point => ({
  x: x + by * dx(heading),
  y: y + by * dy(heading),
});
const NO_SIZE = { width: 0, height: 0 };
const between = (a: Point, b: Point) => union([around(a, NO_SIZE), around(b, NO_SIZE)]);

/** The horizontal and the vertical distance between two boxes; negative if they overlap. */
const gapX = (a: Box, b: Box) => Math.max(a.x - b.x - b.width, b.x - a.x - a.width);
const gapY = (a: Box, b: Box) => Math.max(a.y - b.y - b.height, b.y - a.y - a.height);
const overlap = (a: Box, b: Box) => gapX(a, b) < 0 && gapY(a, b) < 0;
const contains = (outer: Box, inner: Box) =>
  Math.min(inner.x - outer.x, outer.x + outer.width - inner.x - inner.width) >= 0 &&
  Math.min(inner.y - outer.y, outer.y + outer.height - inner.y - inner.height) >= 0;

function union(boxes: Box[]): Box {
  const x = Math.min(...boxes.map((it) => it.x));
  const y = Math.min(...boxes.map((it) => it.y));
  const width = Math.max(...boxes.map((it) => it.x + it.width)) - x;
  return { x, y, width, height: Math.max(...boxes.map((it) => it.y + it.height)) - y };
}

/** Where an arrow can leave a box. */
interface Port {
  point: Point;
  heading: number;
  /** The first point of the lattice that is clear of the box. */
  cell: number;
  /** The distance from the middle of the side. */
  offset: number;
}

class Lattice {
  readonly #origin: Point;
  readonly #columns: number;
  readonly #marks: Uint8Array;
  /** What a label must not cover. */
  readonly #obstacles: Box[] = [];

  constructor(content: Box) {
    const area = grow(content, MARGIN);
    this.#origin = { x: PITCH * Math.floor(area.x / PITCH), y: PITCH * Math.floor(area.y / PITCH) };
    this.#columns = Math.ceil(area.width / PITCH) + 2;
    this.#marks = new Uint8Array(this.#columns * (Math.ceil(area.height / PITCH) + 2));
    // The blocked rim keeps the search inside the array.
    this.#marks.fill(BLOCKED);
    for (const cell of this.cellsIn(grow(area, -PITCH))) this.#marks[cell] = CROWDED;
    for (const cell of this.cellsIn(grow(content, 4 * PITCH))) this.#marks[cell] = 0;
  }

  at = (cell: number) => this.#marks[cell] ?? BLOCKED;

  pointOf = (cell: number): Point => ({
    x: this.#origin.x + PITCH * (cell % this.#columns),
    y: this.#origin.y + PITCH * Math.floor(cell / this.#columns),
  });

  cellsIn({ x, y, width, height }: Box): number[] {
    const left = (x - this.#origin.x) / PITCH;
    const top = (y - this.#origin.y) / PITCH;
    const cells = [];
    for (let row = Math.ceil(top); row <= top + height / PITCH + 1e-6; row++) {
      for (let column = Math.ceil(left); column <= left + width / PITCH + 1e-6; column++) {
        cells.push(row * this.#columns + column);
      }
    }
    return cells;
  }

  count = (box: Box, marks: number) => this.cellsIn(box).filter((it) => this.at(it) & marks).length;

  mark(box: Box, mark: number) {
    for (const cell of this.cellsIn(box)) this.#marks[cell] = this.at(cell) | mark;
  }

  block(box: Box) {
    this.#obstacles.push(box);
    this.mark(box, BLOCKED);
  }

  isFree = (box: Box) => !this.#obstacles.some((it) => overlap(it, box));

  addLine(points: Point[]) {
    for (const [a, b] of segments(points)) {
      this.mark(between(a, b), a.x === b.x ? VERTICAL : HORIZONTAL);
      this.mark(grow(between(a, b), 2 * PITCH), CROWDED);
    }
  }

  /** The unused ports of a box. Those of a parent can point inwards, to its children. */
  portsOf(box: Box, inwards = false): Port[] {
    const middle = { x: box.x + box.width / 2, y: box.y + box.height / 2 };
    return HEADINGS.flatMap((side) => {
      const heading = inwards ? opposite(side) : side;
      const [along, depth, length] =
        side % 2
          ? (["x", box.height, box.width] as const)
          : (["y", box.width, box.height] as const);
      const center = advance(middle, side, depth / 2);
      // A strip that is one pitch thick holds one line of the lattice.
      const long = length - 20;
      const thick = PITCH - 0.01;
      const strip = side % 2 ? { width: long, height: thick } : { width: thick, height: long };
      const cells = this.cellsIn(
        around(advance(center, heading, CLEARANCE + 0.1 + PITCH / 2), strip),
      );
      return cells.flatMap((cell) => {
        if (this.at(cell) & (BLOCKED | LINE)) return [];
        const point = { ...center, [along]: this.pointOf(cell)[along] };
        return { point, heading, cell, offset: point[along] - middle[along] };
      });
    });
  }

  /** A* search over pairs of a point and a heading. */
  findWay(from: Port[], to: Port[], goal: Box, portCost: (port: Port) => number, avoid: Box[]) {
    const foreign = new Set(avoid.flatMap((box) => this.cellsIn(box)));
    const arrivals = Map.groupBy(to, (port) => port.cell);
    const reach = grow(goal, CLEARANCE + PITCH);
    type Visit = { cell: number; heading: number; cost: number; estimate: number };
    type Step = Visit & { start: Port; previous?: Step; end?: Port };
    const queue = new TinyQueue<Step>([], (a, b) => a.estimate - b.estimate);
    const cheapest = new Float64Array(4 * this.#marks.length).fill(Number.POSITIVE_INFINITY);
    const visit = (cell: number, heading: number, cost: number, start: Port, previous?: Step) => {
      if (cost >= (cheapest[4 * cell + heading] ?? 0)) return;
      cheapest[4 * cell + heading] = cost;
      const here = around(this.pointOf(cell), NO_SIZE);
      const rest = (Math.max(0, gapX(here, reach)) + Math.max(0, gapY(here, reach))) / PITCH;
      queue.push({ cell, heading, cost, estimate: cost + rest, start, previous });
    };
    for (const port of from) visit(port.cell, port.heading, portCost(port), port);

    for (let step = queue.pop(); step; step = queue.pop()) {
      if (step.end) {
        const points = [step.end.point, this.pointOf(step.cell)];
        for (let it = step; it.previous; it = it.previous) {
          if (it.heading !== it.previous.heading) points.push(this.pointOf(it.previous.cell));
        }
        return { points: straighten([step.start.point, ...points.reverse()]), cost: step.cost };
      }
      if (step.cost > (cheapest[4 * step.cell + step.heading] ?? 0)) continue;
      for (const end of arrivals.get(step.cell) ?? []) {
        if (end.heading === step.heading) continue;
        const bend = end.heading === opposite(step.heading) ? 0 : COST.bend;
        const cost = step.cost + bend + portCost(end);
        queue.push({ ...step, cost, estimate: cost, end });
      }
      for (const heading of HEADINGS) {
        const turns = heading !== step.heading;
        if (heading === opposite(step.heading) || (turns && this.at(step.cell) & LINE)) continue;
        const cell = step.cell + dx(heading) + this.#columns * dy(heading);
        const marks = this.at(cell);
        if (marks & (BLOCKED | lineOf(heading))) continue;
        let cost = step.cost + 1 + (turns ? COST.bend : 0);
        if (marks & LINE) cost += COST.crossing;
        if (marks & CROWDED) cost += COST.crowded;
        if (marks & BORDER) cost += COST.border;
        if (foreign.has(cell)) cost += COST.trespass;
        visit(cell, heading, cost, step.start, step);
      }
    }
  }

  /** The best position for a label on a line that has not been added yet. */
  findLabel(points: Point[], size: Size) {
    const places = segments(points).flatMap(([a, b]) => {
      const length = Math.abs(b.x - a.x) + Math.abs(b.y - a.y);
      const isVertical = a.x === b.x;
      // A label may be off the center of its line, to make way for a neighbor.
      const play = (isVertical ? size.width : size.height) / 2 - 8;
      const steps = Math.floor(length / PITCH);
      return Array.from({ length: 2 * steps + 1 }, (_, index) => index - steps).flatMap((step) => {
        const share = 0.5 + (step * PITCH) / 2 / length;
        const point = { x: a.x + share * (b.x - a.x), y: a.y + share * (b.y - a.y) };
        const onCorner = length / 2 - (Math.abs(step) * PITCH) / 2 < (isVertical ? 30 : 50);
        return [0, -0.5, 0.5, -1, 1].flatMap((shift) => {
          const box = around(advance(point, isVertical ? 0 : 1, shift * play), size);
          if (!this.isFree(box)) return [];
          const covered = COST.covered * this.count(grow(box, 2), LINE) + this.count(box, BORDER);
          const cost = covered + 8 * Math.abs(shift) + 0.1 * Math.abs(step) + (onCorner ? 3 : 0);
          return { box, cost };
        });
      });
    });
    return places.sort((a, b) => a.cost - b.cost)[0];
  }
}

const segments = (points: Point[]) =>
  points.slice(1).map((point, index) => [points[index] as Point, point] as const);

/** Removes the points at which a line does not turn. */
const straighten = (points: Point[]) =>
  points.filter((_, index) => {
    const before = points[index - 1];
    const after = points[index + 1];
    return !before || !after || (before.x !== after.x && before.y !== after.y);
  });

/** Returns the drawing and the cost of its routes, unless an arrow or a label finds no space. */
export function route({ shapes, links }: Problem, placed: Map<string, Box>) {
  const boxes = new Map(placed);
  const boxOf = (id: string) => boxes.get(id) as Box;
  const lattice = new Lattice(union([...boxes.values()]));
  const ancestors = new Map(shapes.map((it) => [it.id, it.ancestors]));
  const isInside = (id: string, parent: string) => ancestors.get(id)?.includes(parent) ?? false;
  const parents = shapes.filter((it) => it.isParent);
  for (const { id, isParent, width, height } of shapes) {
    const box = boxOf(id);
    if (!isParent) {
      lattice.block(grow(box, CLEARANCE));
      continue;
    }
    lattice.block({ ...box, width, height });
    for (const y of [box.y, box.y + box.height]) {
      lattice.mark(grow({ ...box, y, height: 0 }, 9), BORDER);
    }
    for (const x of [box.x, box.x + box.width]) {
      lattice.mark(grow({ ...box, x, width: 0 }, 9), BORDER);
    }
  }

  type Way = { points: Point[]; label?: Box; cost: number };

  /** A short arrow from a dot, by preference from above or from the left. */
  function start({ from, to, label }: Link): Way | undefined {
    const parent = ancestors.get(to)?.at(-1);
    const sides = parent ? [2, 3, 0, 1] : [3, 2, 1, 0];
    const rank = (port: Port) =>
      sides.indexOf(port.heading) + Math.floor(Math.abs(port.offset) / PITCH) * 4;
    for (const { point, heading } of lattice.portsOf(boxOf(to)).sort((a, b) => rank(a) - rank(b))) {
      const thickness = label ? (heading % 2 ? label.height : label.width) + 10 : 0;
      const tail = advance(point, heading, CLEARANCE + 1 + thickness);
      const dot = around(advance(tail, heading, DOT / 2), { width: DOT, height: DOT });
      const box = label && around(advance(tail, heading, -thickness / 2), label);
      const all = union([dot, box ?? dot]);
      if (parent && !contains(boxOf(parent), all)) continue;
      if (!lattice.isFree(all) || lattice.count(grow(all, 3), LINE) > 0) continue;
      boxes.set(from, dot);
      lattice.block(grow(all, 4));
      return { points: [tail, point], label: box, cost: 5 * sides.indexOf(heading) };
    }
  }

  /** Leaves a side and returns to it, with the label on the far end. */
  function loop({ from, label = NO_SIZE }: Link): Way | undefined {
    const ports = lattice.portsOf(boxOf(from));
    const ways = ports.flatMap(({ point, heading, offset }) => {
      const end = ports.find(
        (it) => it.heading === heading && Math.abs(it.offset - offset - 2 * PITCH) < 1,
      );
      if (!end) return [];
      const depth = CLEARANCE + 5 + (heading % 2 ? label.height : label.width) / 2;
      const out = advance(point, heading, depth);
      const back = advance(end.point, heading, depth);
      const box = around({ x: (out.x + back.x) / 2, y: (out.y + back.y) / 2 }, label);
      if (!lattice.isFree(box) || lattice.count(grow(box, 2), LINE) > 0) return [];
      const cost = (heading % 2 ? 0 : 10) + Math.abs(offset + PITCH) / PITCH;
      return {
        points: [point, out, back, end.point],
        label: box,
        cost: cost + lattice.count(box, BORDER),
      };
    });
    return ways.sort((a, b) => a.cost - b.cost)[0];
  }

  function connect({ from, to, label }: Link): Way | undefined {
    // Two arrows between the same states share the side, instead of one taking the middle.
    const hasTwin = links.some((it) => it.from === to && it.to === from);
    const portCost = ({ offset, heading }: Port) => {
      const wanted = hasTwin ? (from < to ? -1 : 1) * (heading % 2 ? 4 : 2) * PITCH : 0;
      return (
        COST.offCenter * Math.min(Math.abs(offset - wanted) / PITCH, 6 + Math.abs(offset) / 200)
      );
    };
    const foreign = parents.filter(({ id }) => !isInside(from, id) && !isInside(to, id));
    const sources = lattice.portsOf(boxOf(from), isInside(to, from));
    const targets = lattice.portsOf(boxOf(to), isInside(from, to));
    const avoid = foreign.map(({ id }) => boxOf(id));
    const attempt = (sources: Port[], targets: Port[]) => {
      const way = lattice.findWay(sources, targets, boxOf(to), portCost, avoid);
      if (!way || !label) return way;
      const place = lattice.findLabel(way.points, label);
      return place && { points: way.points, label: place.box, cost: way.cost + place.cost };
    };
    const way = attempt(sources, targets);
    if (way || !label) return way;
    // Between a parent and its child, the shortest way is often too short for a label.
    const far = (parent: string, child: string) =>
      [true, false]
        .flatMap((inwards) => lattice.portsOf(boxOf(parent), inwards))
        .filter(({ point }) => !overlap(around(point, NO_SIZE), grow(boxOf(child), label.width)));
    if (isInside(to, from)) return attempt(far(from, to), targets);
    if (isInside(from, to)) return attempt(sources, far(to, from));
  }

  // Arrows between neighbors have no alternative, so they come first. Then come the start dots, the
  // loops, the rest of the main path, and the others from the shortest to the longest.
  function turn({ from, to, isMain }: Link) {
    if (!ancestors.has(from)) return 2;
    if (from === to) return 3;
    const gaps = [gapX(boxOf(from), boxOf(to)), gapY(boxOf(from), boxOf(to))];
    const distance = gaps.reduce((sum, gap) => sum + Math.max(0, gap), 0);
    const both = union([boxOf(from), boxOf(to)]);
    const isInBetween = ({ id, isParent }: Shape) =>
      !isParent &&
      id !== from &&
      id !== to &&
      !isInside(id, from) &&
      !isInside(id, to) &&
      overlap(boxOf(id), both);
    const isNeighbor = Math.min(...gaps) < 0 && !shapes.some(isInBetween);
    return isNeighbor ? (isMain ? 0 : 1) : 4 + (isMain ? 0 : distance);
  }

  const lines: Drawing["lines"] = new Map();
  let cost = 0;
  for (const link of links.toSorted((a, b) => turn(a) - turn(b))) {
    const way = (!ancestors.has(link.from) ? start : link.from === link.to ? loop : connect)(link);
    if (!way) return undefined;
    lattice.addLine(way.points);
    if (way.label) lattice.block(grow(way.label, 2));
    lines.set(link.id, way);
    cost += way.cost;
  }
  return { drawing: crop(boxes, lines), cost };
}

/** Moves the top left corner of everything that is drawn to the origin. */
function crop(boxes: Drawing["boxes"], lines: Drawing["lines"]): Drawing {
  const drawn = [...lines.values()].flatMap(({ points, label }) => [
    ...points.map((point) => around(point, NO_SIZE)),
    ...(label ? [label] : []),
  ]);
  const { x, y, width, height } = grow(union([...boxes.values(), ...drawn]), 6);
  const move = <T extends Point>(it: T): T => ({ ...it, x: it.x - x, y: it.y - y });
  return {
    width,
    height,
    boxes: new Map([...boxes].map(([id, box]) => [id, move(box)])),
    lines: new Map(
      [...lines].map(([id, { points, label }]) => [
        id,
        { points: points.map(move), label: label && move(label) },
      ]),
    ),
  };
}
