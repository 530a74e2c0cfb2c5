// The states, arrows and labels of the canvas.

import { Clock, TriangleAlert } from "lucide-react";
import type { CSSProperties } from "react";
import { useNow } from "../api/clock";
import { countIncidents } from "../api/incidents";
import { Age, formatAge } from "../components/Age";
import { formatCount, formatDuration, plural } from "../format";
import { noteIn, type State, workIn } from "./chart";
import type { Figures } from "./figures";
import { type Arrow, isErrorArrow, nodeName } from "./graph";
import { type Route, TIP } from "./layout";
import { describeTasks, Invocation } from "./tasks";

interface Handlers {
  /** Without it, the shape is not a button. */
  onSelect?: (id: string) => void;
  onHover: (id: string | undefined) => void;
}

export interface StateProps extends Handlers {
  state: State;
  lines: string[];
  figures?: Figures;
  selected: boolean;
  active: boolean;
  visited: boolean;
}

const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/** At most as wide as the layout expects. */
const shortCount = (count: number) => (count < 1e4 ? formatCount(count) : compact.format(count));

const classes = (base: string, flags: Record<string, unknown>) =>
  [
    base,
    ...Object.keys(flags)
      .filter((name) => flags[name])
      .map((name) => `is-${name}`),
  ].join(" ");

function control(id: string, name: string, selected: boolean, { onSelect, onHover }: Handlers) {
  if (!onSelect) return {};
  return {
    type: "button" as const,
    "aria-label": name,
    "aria-pressed": selected,
    onClick: () => onSelect(id),
    onMouseEnter: () => onHover(id),
    onMouseLeave: () => onHover(undefined),
  };
}

export function StateBox(props: StateProps) {
  const { state, lines, figures, selected, active, visited } = props;
  const { path, leaf, final } = state;
  const [work, note] = [workIn(state), noteIn(state)];
  const { instances = 0, oldestSince, stuck, load = 0, tasks } = figures ?? {};
  const incidents = countIncidents(figures?.causes);
  const now = useNow();
  const name = [
    path,
    `instances: ${formatCount(instances)}`,
    oldestSince && `oldest: ${formatAge(oldestSince, now)}`,
    stuck && "stuck",
    describeTasks(tasks),
    note,
    incidents > 0 && plural(incidents, "incident"),
  ];
  const Tag = props.onSelect ? "button" : "div";
  const Icon = stuck ? TriangleAlert : Clock;
  const empty = figures && instances === 0;
  return (
    <div
      className={classes(leaf ? "map-state" : "map-parent", {
        final,
        region: state.region === path,
        stuck,
        failed: incidents > 0,
        selected,
        active,
        visited,
        empty,
      })}
      style={{ "--load": Math.sqrt(load) } as CSSProperties}
      data-state={path}
      aria-current={active && leaf}
    >
      <Tag
        className="map-face nopan"
        data-shape={path}
        {...control(path, name.filter(Boolean).join(", "), selected, props)}
      >
        <span className="map-name">{lines.join("\n")}</span>
        {figures && (
          <span className="map-figures">
            <b>{shortCount(instances)}</b>
            {leaf && oldestSince !== undefined && (
              <span className="map-age">
                <Icon />
                <Age since={oldestSince} />
              </span>
            )}
          </span>
        )}
        {work && <Invocation name={work} tasks={tasks} />}
        {note && <span className="map-undo">{note}</span>}
        {incidents > 0 && (
          <span className="map-incidents" title={plural(incidents, "incident")}>
            {shortCount(incidents)}
          </span>
        )}
      </Tag>
    </div>
  );
}

interface ArrowProps extends Handlers {
  arrow: Arrow;
  route: Route;
  /** The count relative to that of the busiest arrow. Absent in a plain diagram. */
  weight?: number;
  tone?: string;
}

export function ArrowLine({ arrow, route, weight, tone, onSelect, onHover }: ArrowProps) {
  // The square root keeps rare arrows apart from each other.
  const strength = Math.sqrt(weight ?? 0);
  const width = 1.25 + 5.25 * strength;
  const { x, y, angle } = route.tip;
  const half = 3.2 + width * 0.6;
  return (
    <g
      className={classes("map-arrow", {
        [tone ?? "plain"]: tone,
        unused: weight === 0,
        error: isErrorArrow(arrow),
        undeclared: !arrow.declared,
      })}
      style={{ "--strength": strength } as CSSProperties}
      data-arrow={arrow.id}
    >
      <path className="map-line" d={route.path} strokeWidth={width} />
      <path
        className="map-tip"
        d={`M0 0L${-TIP - 1} ${half}V${-half}Z`}
        transform={`translate(${x} ${y}) rotate(${angle})`}
      />
      {onSelect && route.label && (
        // biome-ignore lint/a11y/noStaticElementInteractions: the label is its button.
        <path
          className="map-hit"
          d={route.path}
          onClick={(event) => {
            event.stopPropagation();
            onSelect(arrow.id);
          }}
          onMouseEnter={() => onHover(arrow.id)}
          onMouseLeave={() => onHover(undefined)}
        />
      )}
    </g>
  );
}

export function ArrowLabel(props: ArrowProps & { selected: boolean }) {
  const { arrow, route, weight, tone, selected } = props;
  if (!route.label) return null;
  const { x, y, width, height } = route.label;
  const median = arrow.medianMs === undefined ? undefined : formatDuration(arrow.medianMs);
  const name = [
    `${nodeName(arrow.from)} to ${nodeName(arrow.to)}`,
    ...route.caption.map((line) => line.text),
    arrow.count > 0 ? `count: ${formatCount(arrow.count)}` : "not counted yet",
    median && `median: ${median}`,
  ];
  const Tag = props.onSelect ? "button" : "div";
  const captioned = route.caption.length > 0;
  const counted = weight !== undefined && (arrow.count > 0 || !captioned);
  return (
    <div
      className={classes("map-slot", { after: route.labelAfter })}
      style={{ left: x, top: y, width, height }}
    >
      <Tag
        className={classes("map-label nopan", {
          [tone ?? "plain"]: tone,
          captioned,
          selected,
          undeclared: !arrow.declared,
        })}
        data-shape={arrow.id}
        {...control(arrow.id, name.filter(Boolean).join(", "), selected, props)}
      >
        {route.caption.map(({ text, kind }, index) => (
          <span key={index} className={`map-${kind}`}>
            {text}
          </span>
        ))}
        {counted && (
          <span className="map-flow">
            <b>{arrow.count > 0 ? shortCount(arrow.count) : "–"}</b>
            {median && <span>{median}</span>}
          </span>
        )}
      </Tag>
    </div>
  );
}
