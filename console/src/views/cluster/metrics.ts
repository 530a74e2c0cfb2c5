import { useQuery } from "@tanstack/react-query";
import type { Schemas } from "quorate";
import { useMemo } from "react";
import { REFRESH_MS } from "../../api/queries";
import { useClient } from "../../api/session";
import { formatBytes, formatMicros, formatNumber } from "../../format";
import type { ChartSpec } from "./Chart";

type Metrics = Schemas["RecentMetrics"];
export type Sample = Metrics["samples"][number];

const HOUR_MS = 3_600_000;

/** The last hour of the node that answers. After the first read, it asks only for new samples. */
export function useMetrics() {
  const client = useClient();
  const query = useQuery({
    queryKey: ["metrics"],
    async queryFn({ signal, client: cache, queryKey }): Promise<Metrics> {
      const known = cache.getQueryData<Metrics>(queryKey);
      const afterMs = known?.samples.at(-1)?.time_ms;
      const recent = await client.cluster.metrics({ afterMs, signal });
      if (!known) return recent;
      // Latencies and lag belong to one node, so the samples of two must not be mixed.
      if (known.node !== recent.node) return client.cluster.metrics({ signal });
      const samples = [...known.samples, ...recent.samples];
      const start = (samples.at(-1)?.time_ms ?? 0) - HOUR_MS;
      return { ...recent, samples: samples.filter(({ time_ms }) => time_ms >= start) };
    },
    refetchInterval: REFRESH_MS,
  });
  // An empty sample breaks the lines where the node was down or paused.
  const samples = useMemo(() => {
    const { samples = [], interval_ms = 0 } = query.data ?? {};
    return samples.flatMap((sample, index): Sample[] => {
      const previous = samples[index - 1]?.time_ms ?? sample.time_ms;
      const isGap = sample.time_ms - previous > 2 * interval_ms;
      return isGap ? [{ time_ms: previous + interval_ms }, sample] : [sample];
    });
  }, [query.data]);
  return { query, samples };
}

export const CHARTS: ChartSpec<Sample>[] = [
  {
    title: "Write rate of the cluster",
    format: (value) => `${formatNumber(value)}/s`,
    lines: [
      { label: "transitions", color: "--accent", value: (s) => s.transitions_per_s },
      { label: "rejections", color: "--danger", value: (s) => s.rejections_per_s },
    ],
  },
  {
    title: "Write latency on this node, upper bounds",
    format: formatMicros,
    lines: [
      { label: "p50", color: "--accent", value: (s) => s.commit_p50_us },
      { label: "p99", color: "--warn", value: (s) => s.commit_p99_us },
    ],
  },
  {
    title: "Stored data",
    format: formatBytes,
    lines: [{ label: "used", color: "--accent", value: (s) => s.used_bytes }],
  },
];

export const RAFT_CHARTS: ChartSpec<Sample>[] = [
  {
    title: "Fsync latency, upper bound",
    format: formatMicros,
    lines: [{ label: "p99", color: "--accent", value: (s) => s.fsync_p99_us }],
  },
  {
    title: "Lag",
    format: formatNumber,
    lines: [{ label: "entries", color: "--accent", value: (s) => s.lag }],
  },
];
