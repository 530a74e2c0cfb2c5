import { ReactFlowProvider } from "@xyflow/react";
import { useMemo, useRef } from "react";
import { Canvas, ZoomButtons } from "./Canvas";
import { toChart } from "./chart";
import { toGraph } from "./graph";
import { useLayout } from "./layout";
import "./map.css";

interface Props {
  /** In canonical form. */
  definition: object;
  /** The path of the leaf in which the instance is. */
  active?: string;
  /** The transitions taken, between leaves. A creation has no `from`. */
  path?: { from?: string | null; to: string }[];
  /** The accessible name. */
  label: string;
}

/** A statechart without figures. It fills the height of its parent. */
export function Diagram({ definition, active, path, label }: Props) {
  const chart = useMemo(() => toChart(definition), [definition]);
  const { graph, taken } = useMemo(() => {
    const distinct = new Map(
      path?.map(({ from, to }) => [`${from}>${to}`, { from, to, count: 0 }]),
    );
    const pairs = [...distinct.values()];
    const graph = toGraph(chart, pairs);
    return { graph, taken: new Set(pairs.flatMap(({ from, to }) => graph.route(from, to))) };
  }, [chart, path]);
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
