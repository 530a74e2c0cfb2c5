import { ReactFlowProvider } from "@xyflow/react";
import type { HistoryRecord } from "quorate";
import { useMemo, useRef } from "react";
import { Canvas, ZoomButtons } from "./Canvas";
import { toChart } from "./chart";
import { toGraph } from "./graph";
import { useLayout } from "./layout";
import { movesOf } from "./moves";
import "./map.css";

interface Props {
  /** In canonical form. */
  definition: object;
  /** The `state` of the instance. */
  active?: string;
  /** The history whose transitions are highlighted. */
  records?: HistoryRecord[];
  /** The accessible name. */
  label: string;
}

/** A statechart without figures. It fills the height of its parent. */
export function Diagram({ definition, active, records, label }: Props) {
  const chart = useMemo(() => toChart(definition), [definition]);
  const { graph, taken } = useMemo(() => {
    const all = records?.flatMap((record) => movesOf(chart, record));
    const moves = [...new Map(all?.map((move) => [JSON.stringify(move), move])).values()];
    const pairs = moves.map((move) => ({ ...move, count: 0, triggers: { [move.trigger]: 0 } }));
    const graph = toGraph(chart, pairs);
    const taken = moves.flatMap(({ from, to, trigger }) => graph.route(from, to, trigger));
    return { graph, taken: new Set(taken) };
  }, [chart, records]);
  const frame = useRef<HTMLDivElement>(null);
  const { layout, error } = useLayout(graph, { figures: false, captions: !graph.dense }, frame);
  return (
    <ReactFlowProvider>
      <div className="map-diagram" ref={frame}>
        {layout ? (
          <>
            <Canvas {...{ graph, layout, label, active, taken }} />
            <ZoomButtons layout={layout} />
          </>
        ) : (
          <p className="map-note" role="status">
            {error ? `The diagram cannot be drawn: ${error.message}.` : "Drawing the diagram…"}
          </p>
        )}
      </div>
    </ReactFlowProvider>
  );
}
