import { useEffect, useRef, useSyncExternalStore } from "react";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import { Card } from "../../components/parts";

const HEIGHT = 180;
const MIN_SPAN_S = 60;
const dark = matchMedia("(prefers-color-scheme: dark)");

function onThemeChange(listener: () => void) {
  dark.addEventListener("change", listener);
  return () => dark.removeEventListener("change", listener);
}

export interface Line<S> {
  label: string;
  /** A CSS variable, such as `--accent`. */
  color: string;
  value: (sample: S) => number | null | undefined;
}

/** What a chart shows. It must not change between renders. */
export interface ChartSpec<S> {
  title: string;
  lines: Line<S>[];
  format: (value: number) => string;
}

/** A time series chart. A missing value is a gap, and never zero. */
export function Chart<S extends { time_ms: number }>(props: { spec: ChartSpec<S>; samples: S[] }) {
  const { spec, samples } = props;
  const element = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(undefined);
  const isDark = useSyncExternalStore(onThemeChange, () => dark.matches);

  // biome-ignore lint/correctness/useExhaustiveDependencies: a canvas does not follow the theme
  useEffect(() => {
    const parent = element.current as HTMLElement;
    const color = (name: string) => getComputedStyle(parent).getPropertyValue(name);
    const grid = { stroke: color("--surface-2"), width: 1 };
    const axis = { stroke: color("--muted"), font: "12px system-ui", grid, ticks: grid };
    const clock = (s: number) => new Date(1000 * s).toLocaleTimeString([], { hourCycle: "h23" });
    const options: uPlot.Options = {
      width: parent.clientWidth,
      height: HEIGHT,
      padding: [8, 28, 0, 0],
      cursor: { y: false, drag: { x: false }, sync: { key: "cluster" } },
      scales: {
        x: { range: (_, min, max) => [Math.min(min, max - MIN_SPAN_S), max] },
        y: { range: (_, _min, max) => [0, 1.1 * max || 1] },
      },
      axes: [
        { ...axis, size: 30, space: 85, values: (_, ticks) => ticks.map(clock) },
        { ...axis, size: 72, values: (_, ticks) => ticks.map(spec.format) },
      ],
      series: [
        { value: (_, s) => (s == null ? "—" : clock(s)) },
        ...spec.lines.map((line) => ({
          label: line.label,
          stroke: color(line.color),
          width: 1.75,
          points: { size: 4 },
          value: (_: uPlot, value: number | null) => (value == null ? "—" : spec.format(value)),
        })),
      ],
    };
    const created = new uPlot(options, undefined, parent);
    plot.current = created;
    const resize = new ResizeObserver(() =>
      created.setSize({ width: parent.clientWidth, height: HEIGHT }),
    );
    resize.observe(parent);
    return () => {
      resize.disconnect();
      created.destroy();
    };
  }, [spec, isDark]);

  // biome-ignore lint/correctness/useExhaustiveDependencies: a new theme makes a new, empty plot
  useEffect(() => {
    const lines = spec.lines.map((line) => samples.map((sample) => line.value(sample) ?? null));
    plot.current?.setData([samples.map(({ time_ms }) => time_ms / 1000), ...lines]);
  }, [spec, samples, isDark]);

  const peaks = spec.lines.flatMap(({ label, value }) => {
    const values = samples.flatMap((sample) => value(sample) ?? []);
    return values.length ? `${label} ${spec.format(Math.max(...values))}` : [];
  });
  return (
    <Card title={spec.title}>
      <p className="hint">{peaks.length ? `Peak: ${peaks.join(", ")}` : "No samples yet"}</p>
      <div ref={element} className="chart" />
    </Card>
  );
}
