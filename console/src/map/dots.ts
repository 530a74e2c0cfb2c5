// Shows live transitions as dots that travel along their arrows, without rendering React again.

import type { Graph } from "./graph";
import type { Layout } from "./layout";
import type { Move } from "./moves";

const MAX_DOTS = 30;
const TRAVEL_MS = 1600;

const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");

/** Adds a dot to `layer`, which removes itself on arrival. */
export function animate(
  layer: SVGGElement,
  { from, to, trigger }: Move,
  graph: Graph,
  layout: Layout,
  hidden: Set<string>,
) {
  if (reducedMotion.matches || layer.childElementCount >= MAX_DOTS) return;
  const path = graph
    .route(from, to, trigger)
    .map(({ id }) => (hidden.has(id) ? "" : (layout.routes[id]?.path ?? "")))
    .join("");
  if (!path) return;
  const dot = document.createElementNS("http://www.w3.org/2000/svg", "circle");
  dot.setAttribute("class", "map-dot");
  dot.setAttribute("r", "5.5");
  dot.style.offsetPath = `path("${path}")`;
  layer.append(dot);
  const animation = dot.animate({ offsetDistance: ["0%", "100%"] }, TRAVEL_MS);
  animation.onfinish = animation.oncancel = () => dot.remove();
}
