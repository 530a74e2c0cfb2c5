// Draws a layout. React Flow provides the viewport and the nodes; the arrows follow its routes.

import {
  type Node,
  type NodeProps,
  ReactFlow,
  useReactFlow,
  useViewportStore,
  ViewportPortal,
} from "@xyflow/react";
import "@xyflow/react/dist/base.css";
import { Maximize, Minus, Plus } from "lucide-react";
import { type KeyboardEvent, type ReactNode, useEffect, useMemo, useRef, useState } from "react";
import { leavesOf, outerState } from "../api/states";
import { isWithin, ROOT } from "./chart";
import { type Figures, NO_FIGURES } from "./figures";
import { ANY, type Arrow, type Graph, isStart, startOf } from "./graph";
import type { Box } from "./grid";
import { type Layout, READABLE_ZOOM } from "./layout";
import { ArrowLabel, ArrowLine, StateBox, type StateProps } from "./shapes";

const MAX_FIT_ZOOM = 1.3;
const MIN_ZOOM = 0.05;
const MARGIN = 10;
const PAN_KEYS: Record<string, [number, number]> = {
  ArrowLeft: [80, 0],
  ArrowRight: [-80, 0],
  ArrowUp: [0, 80],
  ArrowDown: [0, -80],
};

interface Props {
  graph: Graph;
  layout: Layout;
  label: string;
  /** Without them, the canvas is a plain diagram. */
  figures?: Map<string, Figures>;
  /** The ids of arrows to leave out. */
  hidden?: Set<string>;
  /** The path of a state or the id of an arrow. */
  selected?: string;
  onSelect?: (id: string | undefined) => void;
  /** The `state` of an instance. */
  active?: string;
  taken?: Set<Arrow>;
  /** SVG content above the arrows, in the coordinates of the layout. */
  children?: ReactNode;
}

type StateNode = Node<{ props: StateProps }>;

const nodeTypes = {
  state: ({ data }: NodeProps<StateNode>) => <StateBox {...data.props} />,
  start: () => <div className="map-start" />,
  any: () => <div className="map-any">any state</div>,
};

export function Canvas(props: Props) {
  const { graph, layout, label, figures, hidden, selected, onSelect, active, taken } = props;
  const [hovered, setHovered] = useState<string>();
  const { reveal, onKeyDown } = useCamera(layout, selected ?? (active && outerState(active)));

  const nodes = useMemo(() => {
    const states = new Map(graph.states.map((state) => [state.path, state]));
    const visited = [...(taken ?? [])].map((arrow) => arrow.to);
    return layout.nodes.flatMap(({ id, x, y, width, height, lines }): Node[] => {
      const node = {
        id,
        position: { x, y },
        width,
        height,
        zIndex: id.split(".").length,
        data: {},
      };
      if (id === ANY || isStart(id)) return [{ ...node, type: id === ANY ? "any" : "start" }];
      const state = states.get(id);
      if (!state) return [];
      const props: StateProps = {
        ...{ state, lines, onSelect },
        figures: figures && (figures.get(id) ?? NO_FIGURES),
        selected: id === selected,
        active: active !== undefined && leavesOf(active).some((leaf) => isWithin(leaf, id)),
        visited: visited.includes(id),
        onHover: setHovered,
      };
      return [{ ...node, type: "state", data: { props } }];
    });
  }, [graph, layout, figures, selected, onSelect, active, taken]);

  const busiest = Math.max(1, ...graph.arrows.map((arrow) => arrow.count));
  // A parent has arrows of its own, but its children's would vanish.
  const focus = [hovered, selected].find(
    (id) => id && !graph.states.some((it) => it.parent === id),
  );
  const arrows = graph.arrows.flatMap((arrow) => {
    const route = layout.routes[arrow.id];
    if (!route || (hidden?.has(arrow.id) && arrow.id !== selected)) return [];
    const lit = taken?.has(arrow) || [arrow.id, arrow.from, arrow.to].some((id) => id === focus);
    const tone = lit ? "lit" : focus ? "dim" : undefined;
    const weight = figures && arrow.count / busiest;
    return [{ arrow, route, tone, weight, onSelect, onHover: setHovered }];
  });

  return (
    // biome-ignore lint/a11y/useSemanticElements: it is not a group of form fields.
    <div
      className="map-canvas"
      role="group"
      aria-label={`${label}. Arrow keys pan; plus and minus zoom.`}
      // biome-ignore lint/a11y/noNoninteractiveTabindex: it pans and zooms by keyboard.
      tabIndex={0}
      onKeyDown={onKeyDown}
      onFocus={({ target }) => target.matches(":focus-visible") && reveal(target.dataset.shape)}
    >
      <ReactFlow
        nodes={nodes}
        nodeTypes={nodeTypes}
        nodesDraggable={false}
        nodesConnectable={false}
        nodesFocusable={false}
        elementsSelectable={false}
        disableKeyboardA11y
        panActivationKeyCode={null}
        deleteKeyCode={null}
        minZoom={MIN_ZOOM}
        maxZoom={2.5}
        // A plain diagram is part of a page that scrolls.
        zoomOnScroll={Boolean(figures)}
        preventScrolling={Boolean(figures)}
        proOptions={{ hideAttribution: true }}
        onPaneClick={() => onSelect?.(undefined)}
      >
        <ViewportPortal>
          <svg className="map-lines" width={layout.width} height={layout.height} aria-hidden="true">
            {arrows.map((it) => (
              <ArrowLine key={it.arrow.id} {...it} />
            ))}
            {props.children}
          </svg>
          {arrows.map((it) => (
            <ArrowLabel key={it.arrow.id} {...it} selected={it.arrow.id === selected} />
          ))}
        </ViewportPortal>
      </ReactFlow>
    </div>
  );
}

function useSize() {
  const width = useViewportStore((store) => store.width);
  const height = useViewportStore((store) => store.height);
  return { width, height };
}

/** The viewport that shows the whole layout, or as much around `focus` as `minZoom` allows. */
function fit(
  layout: Layout,
  size: { width: number; height: number },
  minZoom: number,
  focus?: Box,
) {
  const width = size.width - 2 * MARGIN;
  const height = size.height - 2 * MARGIN;
  const whole = Math.min(width / layout.width, height / layout.height, MAX_FIT_ZOOM);
  // Slightly smaller text is better than a map without its last row.
  const zoom = whole >= 0.8 * minZoom ? whole : minZoom;
  const offset = (room: number, extent: number, centre: number) => {
    const spare = room - extent * zoom;
    return (
      MARGIN + (spare >= 0 ? spare / 2 : Math.min(0, Math.max(spare, room / 2 - centre * zoom)))
    );
  };
  const { x = 0, y = 0, width: w = 0, height: h = 0 } = focus ?? {};
  return {
    zoom,
    x: offset(width, layout.width, x + w / 2),
    y: offset(height, layout.height, y + h / 2),
  };
}

/** Fits the layout until the user moves it, and keeps the shape `focus` in view. */
function useCamera(layout: Layout, focus: string | undefined) {
  const flow = useReactFlow();
  const size = useSize();
  const fitted = useRef<{ x: number; y: number; zoom: number }>(undefined);
  const boxOf = (id = "") =>
    layout.nodes.find((node) => node.id === id) ?? layout.routes[id]?.label;

  const reveal = (id?: string) => {
    const box = boxOf(id);
    if (!box) return;
    const { x, y, zoom } = flow.getViewport();
    const shift = (start: number, extent: number, room: number) =>
      Math.max(2 * MARGIN - start, Math.min(0, room - 2 * MARGIN - start - extent));
    const dx = shift(x + box.x * zoom, box.width * zoom, size.width);
    const dy = shift(y + box.y * zoom, box.height * zoom, size.height);
    if (dx || dy) flow.setViewport({ x: x + dx, y: y + dy, zoom });
  };

  // biome-ignore lint/correctness/useExhaustiveDependencies: the functions only depend on these.
  useEffect(() => {
    if (!flow.viewportInitialized || !size.width || !size.height) return;
    const now = flow.getViewport();
    const before = fitted.current ?? now;
    if (now.x === before.x && now.y === before.y && now.zoom === before.zoom) {
      fitted.current = fit(layout, size, READABLE_ZOOM, boxOf(focus) ?? boxOf(startOf(ROOT)));
      flow.setViewport(fitted.current);
    } else {
      reveal(focus);
    }
  }, [layout, size.width, size.height, focus, flow.viewportInitialized]);

  const onKeyDown = (event: KeyboardEvent) => {
    if (event.ctrlKey || event.metaKey || event.altKey) return;
    const { x, y, zoom } = flow.getViewport();
    const pan = PAN_KEYS[event.key];
    if (pan) flow.setViewport({ x: x + pan[0], y: y + pan[1], zoom });
    else if (event.key === "+" || event.key === "=") flow.zoomIn();
    else if (event.key === "-") flow.zoomOut();
    else return;
    event.preventDefault();
  };
  return { reveal, onKeyDown };
}

export function ZoomButtons({ layout }: { layout: Layout }) {
  const flow = useReactFlow();
  const size = useSize();
  const buttons = [
    ["Zoom out", Minus, () => flow.zoomOut()],
    ["Zoom in", Plus, () => flow.zoomIn()],
    ["Show everything", Maximize, () => flow.setViewport(fit(layout, size, MIN_ZOOM))],
  ] as const;
  return (
    <div className="map-zoom">
      {buttons.map(([name, Icon, onClick]) => (
        <button key={name} type="button" aria-label={name} title={name} onClick={onClick}>
          <Icon />
        </button>
      ))}
    </div>
  );
}
