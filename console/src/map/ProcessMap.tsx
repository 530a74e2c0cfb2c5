import { ReactFlowProvider } from "@xyflow/react";
import { Clock, TriangleAlert } from "lucide-react";
import type { Schemas } from "quorate";
import { useMemo, useRef, useState } from "react";
import { Link } from "react-router";
import { useLiveEvents } from "../api/live";
import { useDefinitions } from "../api/queries";
import type { TaskQueue } from "../api/tasks";
import { useUrlState } from "../components/hooks";
import { Badge } from "../components/parts";
import { formatTime, plural } from "../format";
import { routes } from "../routes";
import { Canvas, ZoomButtons } from "./Canvas";
import { isWithin, ROOT, toChart } from "./chart";
import { ArrowDetails, StateDetails } from "./Details";
import { animate } from "./dots";
import { NO_FIGURES, STUCK_FACTOR, type Statistics, toFigures } from "./figures";
import { type Arrow, isErrorArrow, rareArrows, toGraph } from "./graph";
import { useLayout } from "./layout";
import { movesOf } from "./moves";
import { Tables } from "./Tables";
import { TASK_MARKS } from "./tasks";

interface Props {
  machine: string;
  /** The newest version. */
  version: number;
  /** In canonical form. */
  definition: object;
  statistics: Statistics;
  /** Absent until they are loaded. */
  queues?: TaskQueue[];
  /** Absent until they are loaded. */
  incidents?: Pick<Schemas["IncidentList"], "total" | "causes">;
  /** Whether the last refresh has failed. */
  isStale: boolean;
}

/**
 * The map with its controls. The URL holds `select` (a state, or `FROM>TO`), `arrows` (the percentage
 * shown), `triggers` (`on` or `off`) and `mode` (`table`).
 */
export function ProcessMap(props: Props) {
  const { machine, version, definition, statistics, queues, incidents, isStale } = props;
  const [url, update] = useUrlState();
  const chart = useMemo(() => toChart(definition), [definition]);
  const inUse = statistics.states.flatMap((it) => it.oldest_version ?? []);
  const others = useDefinitions(
    machine,
    inUse.filter((it) => it !== version),
  );
  const figures = useMemo(() => {
    const charts = new Map(others.map((it) => [it.version, toChart(it.definition)]));
    return toFigures(chart, charts.set(version, chart), statistics, queues, incidents?.causes);
  }, [chart, version, others, statistics, queues, incidents]);
  const graph = useMemo(() => {
    const occupied = statistics.states.filter((it) => it.instances > 0).map((it) => it.state);
    // The statistics keep the edges of removed states forever. Such a state is drawn until it is empty.
    const isShown = (path: string) =>
      chart.byPath.has(path) || occupied.some((state) => isWithin(state, path));
    const edges = statistics.edges.filter(({ from, to }) => isShown(from ?? to) && isShown(to));
    return toGraph(chart, edges, occupied);
  }, [chart, statistics]);

  const captions = url.triggers ? url.triggers === "on" : !graph.dense;
  const frame = useRef<HTMLDivElement>(null);
  const { layout, error } = useLayout(graph, { figures: true, captions }, frame);
  const drawn = url.mode === "table" ? undefined : layout;

  // The URL changes too late for a slider, which would jump back in between.
  const [dragged, setDragged] = useState<number>();
  const percent = dragged ?? (/^\d\d?$/.test(url.arrows ?? "") ? Number(url.arrows) : 100);
  const hidden = rareArrows(graph.arrows, percent);
  const shown = graph.arrows.filter((it) => !hidden.has(it.id));

  const dots = useRef<SVGGElement>(null);
  const status = useLiveEvents({ machine, enabled: Boolean(drawn) }, (event) => {
    if (!dots.current || !drawn) return;
    for (const move of movesOf(chart, event)) animate(dots.current, move, graph, drawn, hidden);
  });

  const select = (id: string | undefined) => id !== url.select && update({ select: id });
  const state = graph.states.find((it) => it.path === url.select);
  const arrow = graph.arrows.find((it) => it.id === url.select);
  const figuresOf = ({ path }: { path: string }) => figures.get(path) ?? NO_FIGURES;
  const stuck = graph.states
    .filter((it) => figuresOf(it).stuck)
    .sort((a, b) => figuresOf(b).instances - figuresOf(a).instances);
  const total = figuresOf({ path: ROOT }).instances;
  const waiting = !layout && !error;

  return (
    <ReactFlowProvider>
      <div className="map-view">
        <div className="map-toolbar">
          <div className="map-summary">
            <b>{plural(total, "instance")}</b>
            {stuck.length > 0 && (
              <button
                type="button"
                className="map-stuck"
                onClick={() =>
                  select(
                    stuck[(stuck.findIndex((it) => it.path === url.select) + 1) % stuck.length]
                      ?.path,
                  )
                }
              >
                <TriangleAlert /> Stuck in{" "}
                {stuck.length === 1 ? stuck[0]?.name : plural(stuck.length, "state")}
              </button>
            )}
            {incidents && incidents.total > 0 && (
              <Link className="bad" to={routes.incidents(machine)}>
                {plural(incidents.total, "incident")}
              </Link>
            )}
            {statistics.dropped > 0 && (
              <Badge tone="warn">
                {plural(statistics.dropped, "transition")} not counted: too many edges
              </Badge>
            )}
            {drawn && (!isStale || status === "out of date") && (
              <Badge tone={status === "live" ? "ok" : undefined}>{status}</Badge>
            )}
          </div>
          <label className="inline">
            Arrows
            <input
              type="range"
              step={5}
              value={percent}
              aria-valuetext={`${shown.length} of ${graph.arrows.length}`}
              onChange={({ target: { value } }) => {
                setDragged(Number(value));
                update({ arrows: value === "100" ? undefined : value }, { replace: true });
              }}
              onBlur={() => setDragged(undefined)}
            />
            <span className="map-shown" aria-hidden="true">
              {shown.length} of {graph.arrows.length}
            </span>
          </label>
          {drawn && (
            <>
              <label className="inline">
                <input
                  type="checkbox"
                  checked={captions}
                  onChange={() => update({ triggers: captions ? "off" : "on" })}
                />
                Triggers
              </label>
              <ZoomButtons layout={drawn} />
            </>
          )}
          <div className="map-modes">
            <button
              type="button"
              aria-pressed={url.mode !== "table"}
              onClick={() => update({ mode: undefined })}
            >
              Map
            </button>
            <button
              type="button"
              aria-pressed={url.mode === "table"}
              onClick={() => update({ mode: "table" })}
            >
              Table
            </button>
          </div>
        </div>
        <div className="map-body" ref={frame}>
          {drawn ? (
            <Canvas
              {...{ graph, figures, hidden }}
              layout={drawn}
              label={`Process map of ${machine}`}
              selected={state?.path ?? arrow?.id}
              onSelect={select}
            >
              <g ref={dots} />
            </Canvas>
          ) : (
            <Tables
              note={
                url.mode === "table"
                  ? undefined
                  : error
                    ? `The map cannot be drawn: ${error.message}.`
                    : "Drawing the map…"
              }
              states={graph.states}
              figures={figures}
              arrows={waiting && url.mode !== "table" ? [] : shown}
              onSelect={select}
            />
          )}
          {state && (
            <StateDetails
              state={state}
              figures={figuresOf(state)}
              arrows={graph.arrows}
              machine={machine}
              onSelect={select}
            />
          )}
          {arrow && <ArrowDetails arrow={arrow} onSelect={select} />}
        </div>
        <Legend
          statistics={statistics}
          arrows={drawn && shown}
          hasTasks={Boolean(queues?.length)}
        />
      </div>
    </ReactFlowProvider>
  );
}

/** Explains the marks in use, if `arrows` are drawn, and what the figures cover. */
function Legend({
  statistics: { since_ms },
  arrows,
  hasTasks,
}: {
  statistics: Statistics;
  arrows?: Arrow[];
  hasTasks: boolean;
}) {
  return (
    <ul className="map-legend" aria-label="Legend">
      {arrows && (
        <>
          <li>
            <span className="map-key" /> count, median time in the state
          </li>
          {arrows.some(isErrorArrow) && (
            <li>
              <span className="map-key is-error" /> on error
            </li>
          )}
          {arrows.some((it) => it.count === 0) && (
            <li>
              <span className="map-key is-unused" /> not counted yet
            </li>
          )}
          {arrows.some((it) => !it.declared) && (
            <li>
              <span className="map-key is-undeclared" /> not in the newest version
            </li>
          )}
          <li>
            <Clock /> oldest instance
          </li>
          {hasTasks &&
            TASK_MARKS.map(({ label, Icon }) => (
              <li key={label}>
                <Icon /> {label}
              </li>
            ))}
        </>
      )}
      <li className="map-stuck" title={`Over ${STUCK_FACTOR} times the usual wait`}>
        <TriangleAlert /> stuck
      </li>
      <li className="map-since">
        {since_ms == null ? "No transitions counted yet" : `Counted since ${formatTime(since_ms)}`}
      </li>
    </ul>
  );
}
