// Places the states and routes the arrows: on a grid that fills the window if the machine is small
// enough for that, and otherwise with ELK's layered algorithm. That also puts regions side by side.

import type { ElkExtendedEdge, ElkNode } from "elkjs/lib/elk-api.js";
import { type RefObject, useEffect, useState } from "react";
import { lineage, noteIn, ROOT, type State, workIn } from "./chart";
import { recall, remember, runElk, runElkWithLabelNodes } from "./elk";
import { ANY, type Arrow, type Graph, isInnerStart, isStart, startOf } from "./graph";
import { type Box, drawOnGrid, type Point, type Size } from "./grid";
import { mainPath } from "./mainPath";
import {
  captionOf,
  FIGURE_FONT,
  LABEL_FONT,
  type Line,
  loadFont,
  measure,
  NAME_FONT,
  wrap,
} from "./text";

export interface Route {
  /** SVG path data. */
  path: string;
  /** Where the arrow ends, and its direction there in degrees. */
  tip: Point & { angle: number };
  label?: Box;
  /** Whether the label is to the right of a loop, and so keeps to the left of its box. */
  labelAfter?: boolean;
  caption: Line[];
}

/** All coordinates are absolute, in pixels at zoom 1. */
export interface Layout {
  width: number;
  height: number;
  /** In the order of the flow, which Tab follows. */
  nodes: (Box & { id: string; lines: string[] })[];
  routes: Record<string, Route>;
}

export interface Options {
  /** Leave space for counts and durations. */
  figures: boolean;
  /** Label arrows with their triggers. */
  captions: boolean;
}

/** The zoom at which the smallest text has 9 pixels. */
export const READABLE_ZOOM = 0.75;

const LINE = 15;
const NAME_LINE = 17;
/** The height of a task's name and of its counts, and the width of the counts. */
const TASK_LINE = 18;
const TASK_COUNTS_WIDTH = 128;
const ANY_SIZE = { width: 92, height: 32 };
/** How far a self-loop sticks out of its state. */
const LOOP = 22;
/** The gap between the end of a line and its state, which the arrowhead fills. */
export const TIP = 7;
/** Larger graphs get only the quickest layout. */
const MAX_SMALL_ARROWS = 80;
/** The limits of the grid layout. Beyond them, a map would not be readable as a whole anyway. */
const MAX_GRID_LEAVES = 28;
const MAX_GRID_ARROWS = 56;
/** On a phone, one column that scrolls is easier to read than a grid. */
const MIN_GRID_WIDTH = 480;
const CORNER_RADIUS = 14;
/** The shape of the space below the header of a wide window. */
const ASPECT_RATIO = 1.65;
/** A narrow layout that is higher than this, about three screens, may be wrapped. */
const MAX_HEIGHT = 2700;

/** The ELK options of each style. All run downwards. */
const STYLES = {
  DOWN: {},
  /** Busy states grow wider, so that most arrows are straight. */
  DENSE: {
    "elk.layered.nodePlacement.networkSimplex.nodeFlexibility.default": "NODE_SIZE",
    "elk.spacing.portPort": "16",
    "elk.spacing.portsSurrounding": "[top=8,left=8,bottom=8,right=8]",
    "elk.layered.spacing.nodeNodeBetweenLayers": "16",
    "elk.layered.spacing.edgeEdgeBetweenLayers": "1.5",
  },
  /** In several columns. */
  WRAPPED: {
    "elk.layered.wrapping.strategy": "MULTI_EDGE",
    "elk.aspectRatio": `${ASPECT_RATIO}`,
  },
};

/**
 * The layout of a graph, or the previous one while it is computed. Only the shape of the graph
 * starts a new layout, never its figures. `frame` is the element that the layout should fill.
 */
export function useLayout(graph: Graph, options: Options, frame: RefObject<HTMLElement | null>) {
  const [result, setResult] = useState<{ layout?: Layout; error?: Error }>({});
  const shape = JSON.stringify([
    options,
    graph.states.map((it) => [it.path, it.final, it.parallel, workIn(it), noteIn(it)]),
    graph.arrows.map((it) => [it.id, it.declared, options.captions && [it.transitions, it.causes]]),
  ]);
  // biome-ignore lint/correctness/useExhaustiveDependencies: the shape stands for the graph.
  useEffect(() => {
    const controller = new AbortController();
    const { signal } = controller;
    // Rounded, so that a slightly different window gets the same map.
    const round = (pixels = 0) => Math.max(100, 100 * Math.round(pixels / 100));
    const { clientWidth, clientHeight } = frame.current ?? {};
    const room = { width: round(clientWidth), height: round(clientHeight) };
    compute(graph, options, room, shape, signal).then(
      (layout) => signal.aborted || setResult({ layout }),
      (error) => signal.aborted || setResult({ error }),
    );
    return () => controller.abort();
  }, [shape]);
  return result;
}

async function compute(
  graph: Graph,
  options: Options,
  room: Size,
  shape: string,
  signal: AbortSignal,
) {
  // The address of this bundle changes with the format of a layout. Ten times the traffic may show
  // another main flow, which the next visit picks up.
  const traffic = String(graph.arrows.reduce((sum, it) => sum + it.count, 0)).length;
  const key = `${import.meta.url} ${room.width}x${room.height} ${traffic} ${shape}`;
  const known = recall<Layout>(key);
  if (known) return known;
  await loadFont();
  const layout = await choose(graph, options, room, signal);
  remember(key, layout);
  return layout;
}

async function choose(graph: Graph, options: Options, room: Size, signal: AbortSignal) {
  const inLayers = () => placeInLayers(graph, options, room.width > room.height, signal);
  const suitsGrid =
    room.width >= MIN_GRID_WIDTH &&
    !graph.states.some((it) => it.parallel) &&
    graph.states.filter((it) => it.leaf).length <= MAX_GRID_LEAVES &&
    graph.arrows.length <= MAX_GRID_ARROWS;
  if (!suitsGrid) return inLayers();
  // Layers keep a tangle of arrows in better order, so a dense map gets them if they fit.
  const layered = graph.dense ? await inLayers() : undefined;
  const zoom = ({ width, height }: Size) => Math.min(room.width / width, room.height / height);
  if (layered && zoom(layered) >= READABLE_ZOOM) return layered;
  return (await placeOnGrid(graph, options, room, signal)) ?? layered ?? inLayers();
}

/** The lines of a state's name, and the size of a leaf or of a parent's title. */
function measureState(state: State, { figures }: Options, nameWidth: number) {
  const { name, leaf, final } = state;
  const [task, note] = [workIn(state), noteIn(state)];
  const lines = leaf ? wrap(name, NAME_FONT, nameWidth) : [name];
  const width = measure(lines, NAME_FONT) + 28;
  const taskWidth = task ? measure([task], LABEL_FONT) + 20 : 0;
  const countsWidth = task && figures ? TASK_COUNTS_WIDTH : 0;
  const noteWidth = note ? measure([note], LABEL_FONT) + 12 : 0;
  if (!leaf) {
    const rest = (figures ? 70 : 0) + taskWidth + countsWidth + noteWidth;
    return { lines, width: width + rest, height: 36 };
  }
  const least = !figures ? 72 : final ? 96 : 140;
  const taskHeight = task ? TASK_LINE * (figures ? 2 : 1) + 4 : 0;
  return {
    lines,
    width: Math.max(width, least, taskWidth + 24, countsWidth + 24, noteWidth + 12),
    height: lines.length * NAME_LINE + (figures ? 33 : 20) + taskHeight + (note ? TASK_LINE : 0),
  };
}

async function placeOnGrid(graph: Graph, options: Options, room: Size, signal: AbortSignal) {
  const parents = new Set(graph.states.filter((it) => !it.leaf).map((it) => it.path));
  const shapes = graph.states.map((state) => ({
    id: state.path,
    isParent: !state.leaf,
    ancestors: lineage(state.parent)
      .filter((it) => parents.has(it))
      .reverse(),
    ...measureState(state, options, 150),
  }));
  if (graph.arrows.some((it) => it.from === ANY)) {
    shapes.push({ id: ANY, isParent: false, ancestors: [], lines: [], ...ANY_SIZE });
  }
  const main = mainPath(graph);
  const links = graph.arrows.map((arrow) => {
    const { id, from, to } = arrow;
    const caption = options.captions ? captionOf(arrow) : [];
    const label = labelSize(arrow, caption, options);
    return { id, from, to, caption, label, isMain: main.arrows.has(arrow) };
  });
  const leaves = main.states.filter((it) => !parents.has(it));
  const drawing = await drawOnGrid({ room, shapes, links, mainPath: leaves }, signal);
  if (!drawing) return undefined;

  const { width, height, boxes, lines } = drawing;
  const layout: Layout = { width, height, nodes: [], routes: {} };
  const others = [...boxes].sort(([, a], [, b]) => a.y - b.y || a.x - b.x).map(([id]) => id);
  for (const id of new Set([...main.states, ...others])) {
    const name = shapes.find((it) => it.id === id)?.lines ?? [];
    layout.nodes.push({ id, lines: name, ...boxOf(boxes.get(id) ?? {}) });
  }
  for (const { id, caption } of links) {
    const { points = [], label } = lines.get(id) ?? {};
    layout.routes[id] = { ...roundedRoute(points), label, caption };
  }
  return layout;
}

async function placeInLayers(graph: Graph, options: Options, wide: boolean, signal: AbortSignal) {
  const small = graph.arrows.length <= MAX_SMALL_ARROWS;
  const flat = graph.states.every((state) => state.leaf);
  // On a phone, the name of a stretched state would be out of view.
  const dense = wide && small && flat && options.figures && !options.captions;
  const extent = ({ width, height }: Layout) => Math.max(width, ASPECT_RATIO * height);
  let best = await place(graph, options, dense ? "DENSE" : "DOWN", signal);
  if (wide && flat && best.height > Math.max(MAX_HEIGHT, 3 * best.width)) {
    const other = await place(graph, options, "WRAPPED", signal).catch(() => best);
    signal.throwIfAborted();
    const flow = best.nodes.map((it) => it.id);
    other.nodes.sort((a, b) => flow.indexOf(a.id) - flow.indexOf(b.id));
    // Arrows between columns are harder to follow, so wrapping has to gain a lot.
    if (extent(other) < extent(best) / 2) best = other;
  }
  return best;
}

async function place(
  graph: Graph,
  options: Options,
  style: keyof typeof STYLES,
  signal: AbortSignal,
) {
  const dense = style === "DENSE";
  // Parents do not inherit these.
  const spacing = {
    "elk.edgeRouting": "POLYLINE",
    "elk.layered.edgeRouting.polyline.slopedEdgeZoneWidth": "0",
    "elk.spacing.nodeNode": "24",
    "elk.spacing.edgeNode": "12",
    "elk.spacing.edgeEdge": "8",
    "elk.spacing.edgeLabel": "0",
    "elk.spacing.labelNode": "0",
    "elk.spacing.nodeSelfLoop": "24",
    "elk.layered.spacing.nodeNodeBetweenLayers": "22",
    "elk.layered.spacing.edgeNodeBetweenLayers": "8",
    "elk.layered.spacing.edgeEdgeBetweenLayers": "3",
    "elk.layered.nodePlacement.strategy":
      graph.arrows.length <= MAX_SMALL_ARROWS ? "NETWORK_SIMPLEX" : "BRANDES_KOEPF",
  };
  const root: ElkNode = {
    id: "(root)",
    children: [],
    edges: [],
    layoutOptions: {
      ...spacing,
      "elk.algorithm": "layered",
      "elk.direction": "DOWN",
      "elk.hierarchyHandling": "INCLUDE_CHILDREN",
      "elk.json.edgeCoords": "ROOT",
      "elk.json.shapeCoords": "ROOT",
      "elk.padding": "[top=4,left=4,bottom=4,right=4]",
      ...STYLES[style],
    },
  };

  const nodes = new Map([[ROOT, root]]);
  const parents = new Map<string, string>();
  const names = new Map<string, string[]>();
  const add = (parent: string, node: ElkNode) => {
    nodes.set(node.id, node);
    parents.set(node.id, parent);
    nodes.get(parent)?.children?.push(node);
  };
  for (const { from: id } of graph.arrows) {
    if (isStart(id) && !isInnerStart(id)) add(ROOT, { id, width: 14, height: 14 });
  }
  if (graph.arrows.some((it) => it.from === ANY)) add(ROOT, { id: ANY, ...ANY_SIZE });
  for (const state of graph.states) {
    const { path: id, parent } = state;
    const { lines, width, height } = measureState(state, options, 230);
    names.set(id, lines);
    if (state.leaf) {
      add(parent, { id, width, height: dense ? height - 6 : height });
    } else {
      const layoutOptions = {
        ...spacing,
        "elk.padding": "[top=42,left=16,bottom=16,right=16]",
        "elk.nodeSize.constraints": "MINIMUM_SIZE",
        // ELK applies the minimum of a parent before it turns the graph downwards.
        "elk.nodeSize.minimum": `(0,${width})`,
        ...(state.region === id && { "elk.alignment": "TOP" }),
      };
      add(parent, { id, children: [], layoutOptions });
      if (state.initial) add(id, { id: startOf(id), width: 10, height: 10 });
    }
  }

  const { backward, main } = orient(graph.arrows, parents);
  const captions = new Map<string, Line[]>();
  const loops = new Map<string, { arrow: Arrow; width: number; height: number }>();
  for (const arrow of graph.arrows) {
    const { id, from, to } = arrow;
    const caption = options.captions ? captionOf(arrow) : [];
    captions.set(id, caption);
    const size = labelSize(arrow, caption, options);
    const node = nodes.get(from);
    if (from === to && node && !node.children && size) {
      // ELK puts the label of a loop far from it, so it only reserves space beside the state.
      loops.set(from, { arrow, ...size });
      const layoutOptions = { "elk.nodeLabels.placement": "OUTSIDE H_RIGHT V_CENTER" };
      node.labels = [{ text: id, ...size, width: size.width + LOOP, layoutOptions }];
      continue;
    }
    root.edges?.push({
      id,
      sources: [backward.has(id) ? to : from],
      targets: [backward.has(id) ? from : to],
      labels: size
        ? [{ text: id, ...size, layoutOptions: { "elk.edgeLabels.inline": `${from !== to}` } }]
        : [],
      layoutOptions: { "elk.layered.priority.straightness": main.has(id) ? "5" : "0" },
    });
  }

  const placed = await (style === "WRAPPED" ? runElkWithLabelNodes : runElk)(root, signal);
  const layout: Layout = {
    width: placed.width ?? 0,
    height: placed.height ?? 0,
    nodes: [],
    routes: {},
  };
  const collect = (node: ElkNode) => {
    const box = boxOf(node);
    layout.nodes.push({ id: node.id, lines: names.get(node.id) ?? [], ...box });
    const loop = loops.get(node.id);
    if (loop) {
      const caption = captions.get(loop.arrow.id) ?? [];
      layout.routes[loop.arrow.id] = { ...loopRoute(box, loop), caption };
    }
    node.children?.forEach(collect);
  };
  placed.children?.forEach(collect);
  layout.nodes.sort((a, b) => a.y - b.y);
  for (const edge of placed.edges ?? []) {
    const route = edgeRoute(edge, backward.has(edge.id));
    layout.routes[edge.id] = { ...route, caption: captions.get(edge.id) ?? [] };
  }
  return layout;
}

/** The size of a label, with space for the widest figures, so that they never move anything. */
function labelSize({ from }: Arrow, caption: Line[], { figures, captions }: Options) {
  const counted = figures && !isInnerStart(from);
  if (!counted && caption.length === 0) return undefined;
  // A creation has no duration.
  const parts = isStart(from) ? ["88.8K"] : ["88.8K", "8.8 min"];
  const widest = !counted ? [] : captions ? [parts.join("\u2009·\u2009")] : parts;
  const text = caption.map((line) => line.text);
  const width = Math.max(measure(text, LABEL_FONT), measure(widest, FIGURE_FONT));
  return { width: width + (captions ? 12 : 4), height: (text.length + widest.length) * LINE + 4 };
}

/**
 * Breaks cycles so that the main flow points forwards: an arrow is turned around if more frequent
 * ones, or ones nearer to the start, already lead the other way. `main` has each node's first way in.
 */
function orient(arrows: Arrow[], parents: Map<string, string>) {
  const chain = (node: string): string[] =>
    node === ROOT ? [] : [...chain(parents.get(node) ?? ROOT), node];
  // An arrow orders the two siblings that contain its ends.
  const links = arrows.flatMap((arrow) => {
    const a = chain(arrow.from);
    const b = chain(arrow.to);
    const level = a.findIndex((node, index) => node !== b[index]);
    const from = a[level];
    const to = b[level];
    return from && to ? [{ arrow, from, to }] : [];
  });
  const depths = new Map(links.filter((it) => isStart(it.from)).map((it) => [it.from, 0]));
  for (const [node, depth] of depths) {
    for (const { from, to } of links)
      if (from === node && !depths.has(to)) depths.set(to, depth + 1);
  }
  const depth = (node: string) => depths.get(node) ?? links.length;
  links.sort((a, b) => b.arrow.count - a.arrow.count || depth(a.from) - depth(b.from));
  // The busiest ways from the start to each node come first; they form a tree.
  const reached = new Set(links.map((it) => it.from).filter(isStart));
  const tree: typeof links = [];
  for (;;) {
    const next = links.find(({ from, to }) => reached.has(from) && !reached.has(to));
    if (!next) break;
    reached.add(next.to);
    tree.push(next);
  }

  const successors = new Map<string, string[]>();
  const backward = new Set<string>();
  for (const { arrow, from, to } of new Set([...tree, ...links])) {
    const ahead = new Set([to]);
    for (const node of ahead) for (const next of successors.get(node) ?? []) ahead.add(next);
    if (ahead.has(from)) backward.add(arrow.id);
    else successors.set(from, [...(successors.get(from) ?? []), to]);
  }
  return { backward, main: new Set(tree.map((it) => it.arrow.id)) };
}

function boxOf({ x = 0, y = 0, width = 0, height = 0 }: Partial<Box>): Box {
  return { x, y, width, height };
}

const at = ({ x, y }: Point) => `${x.toFixed(1)} ${y.toFixed(1)}`;

/** A smooth line through ELK's points, which passes each of them vertically. */
function edgeRoute(edge: ElkExtendedEdge, backward: boolean) {
  const points = (edge.sections ?? []).flatMap((it) => [
    it.startPoint,
    ...(it.bendPoints ?? []),
    it.endPoint,
  ]);
  if (backward) points.reverse();
  const first = points[0];
  const end = points.pop();
  if (!first || !end) throw new Error(`ELK did not route ${edge.id}`);
  // The last stretch is left to the arrowhead.
  const near = (point: Point) => Math.hypot(point.x - end.x, point.y - end.y) <= TIP;
  while (points.length > 1 && near(points.at(-1) ?? first)) points.pop();
  const before = points.at(-1) ?? first;
  const axis = Math.abs(end.y - before.y) > 0.5 ? "y" : "x";
  const sign = Math.sign(end[axis] - before[axis]);
  points.push({ ...end, [axis]: end[axis] - sign * TIP });

  const curves = points.slice(1).map((to, index) => {
    const from = points[index] ?? first;
    const middle = (from.y + to.y) / 2;
    return `C${at({ ...from, y: middle })} ${at({ ...to, y: middle })} ${at(to)}`;
  });
  const angle = axis === "y" ? 90 * sign : 90 - 90 * sign;
  const [label] = edge.labels ?? [];
  return {
    path: `M${at(first)}${curves.join("")}`,
    tip: { x: end.x, y: end.y, angle },
    label: label && boxOf(label),
  };
}

/** A line through `points` with rounded corners. Its last stretch is left to the arrowhead. */
function roundedRoute(points: Point[]) {
  const first = points[0];
  const before = points.at(-2);
  const end = points.at(-1);
  if (!first || !before || !end) throw new Error("an arrow has no route");
  const distance = (a: Point, b: Point) => Math.hypot(b.x - a.x, b.y - a.y);
  const towards = (a: Point, b: Point, by: number) => {
    const share = by / distance(a, b);
    return { x: a.x + share * (b.x - a.x), y: a.y + share * (b.y - a.y) };
  };
  const last = towards(end, before, TIP);
  const corners = points.slice(1, -1).map((corner, index, all) => {
    const from = all[index - 1] ?? first;
    const to = all[index + 1] ?? last;
    const radius = Math.min(CORNER_RADIUS, distance(corner, from) / 2, distance(corner, to) / 2);
    return `L${at(towards(corner, from, radius))}Q${at(corner)} ${at(towards(corner, to, radius))}`;
  });
  const angle = (Math.atan2(end.y - before.y, end.x - before.x) * 180) / Math.PI;
  return { path: `M${at(first)}${corners.join("")}L${at(last)}`, tip: { ...end, angle } };
}

/** A loop on the right of a state, with the label just beyond it. */
function loopRoute(box: Box, { width, height }: Size) {
  const point = (out: number, side: number): Point => ({
    x: box.x + box.width + out,
    y: box.y + box.height / 2 + side,
  });
  return {
    path: `M${at(point(0, -9))}C${at(point(24, -16))} ${at(point(26, 9))} ${at(point(TIP, 9))}`,
    tip: { ...point(0, 9), angle: 180 },
    label: { ...point(LOOP, -height / 2), width, height },
    labelAfter: true,
  };
}
