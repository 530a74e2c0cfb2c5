// Puts labels on the arrows of a finished downward layout.

import type { Box, Layout, Point } from "./layout";

export type Size = Pick<Box, "width" | "height">;

/** The approximate distance between the points at which a label is tried. */
const STEP = 4;
const MAX_ATTEMPTS = 200;

/** Points on the curve that `edgeRoute` draws through `corners`. */
function sample(corners: Point[]): Point[] {
  return corners.slice(1).flatMap((to, index) => {
    const from = corners[index] ?? to;
    const steps = Math.ceil(Math.hypot(to.x - from.x, to.y - from.y) / STEP);
    return Array.from({ length: steps }, (_, step) => {
      const t = step / steps;
      return {
        x: from.x + (to.x - from.x) * t * t * (3 - 2 * t),
        y: from.y + (to.y - from.y) * t * (1.5 - 1.5 * t + t * t),
      };
    });
  });
}

const overlap = (a: Box, b: Box) =>
  a.x < b.x + b.width && b.x < a.x + a.width && a.y < b.y + b.height && b.y < a.y + a.height;

/**
 * Gives each arrow in `sizes` a label that covers no state and no other label, and as little as
 * possible of other arrows. Returns false if one finds no place.
 */
export function packLabels(
  layout: Layout,
  lines: Map<string, Point[]>,
  sizes: Map<string, Size>,
): boolean {
  if (sizes.size === 0) return true;
  const curves = [...lines].map(([id, corners]) => ({ id, points: sample(corners) }));
  const fixed = [...layout.nodes, ...Object.values(layout.routes).flatMap((it) => it.label ?? [])];
  const choices = curves.flatMap(({ id, points }) => {
    const [size, route] = [sizes.get(id), layout.routes[id]];
    if (!size || !route) return [];
    const others = curves.flatMap((curve) => (curve.id === id ? [] : curve.points));
    const places = points.flatMap(({ x, y }, index) => {
      const box = { x: x - size.width / 2, y: y - size.height / 2, ...size };
      if (fixed.some((other) => overlap(box, other))) return [];
      const covered = others.filter(
        (it) => Math.abs(it.x - x) < size.width / 2 && Math.abs(it.y - y) < size.height / 2,
      );
      return [{ box, cost: covered.length + Math.abs(index / points.length - 0.5) }];
    });
    return [{ route, boxes: places.sort((a, b) => a.cost - b.cost).map((it) => it.box) }];
  });
  // Arrows with few choices go first. One that finds no place goes first in the next attempt.
  choices.sort((a, b) => a.boxes.length - b.boxes.length);
  for (let attempt = 0; attempt < MAX_ATTEMPTS; attempt++) {
    const taken: Box[] = [];
    const failed = choices.findIndex(({ route, boxes }) => {
      route.label = boxes.find((box) => !taken.some((other) => overlap(box, other)));
      if (route.label) taken.push(route.label);
      return !route.label;
    });
    if (failed < 0) return true;
    // Its neighbour may be in the way because it holds the middle, so this one tries the rest.
    const [choice] = choices.splice(failed, 1);
    if (!choice) break;
    choice.boxes.push(...choice.boxes.splice(0, 1));
    choices.unshift(choice);
  }
  return false;
}
