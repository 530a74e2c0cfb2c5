// The start page: what needs attention in any machine, and the largest machines.

import { keepPreviousData, type QueryClient, useQuery } from "@tanstack/react-query";
import type { Client, Schemas } from "quorate";
import { type ReactNode, useState } from "react";
import { Link } from "react-router";
import { useClusterStatus } from "../api/health";
import { definitionQuery, REFRESH_MS, useMachines } from "../api/queries";
import { useClient } from "../api/session";
import { isUnpolled, useTaskQueues } from "../api/tasks";
import { Age } from "../components/Age";
import { Loaded, Notice, type Tone } from "../components/Notice";
import { Badge, Card } from "../components/parts";
import { describeError, formatDuration, plural } from "../format";
import { type Chart, toChart, toFigures } from "../map";
import { routes } from "../routes";
import { MachineCard } from "./Machines";

/** The search for stuck states costs a request for each machine, so it begins with the largest. */
const SEARCHED_MACHINES = 50;
const SHOWN_MACHINES = 6;

interface Problem {
  kind: string;
  tone: Tone;
  subject: string;
  detail: ReactNode;
  /** The view in which to deal with it. */
  to: string;
}

export function Overview() {
  return (
    <>
      <title>Overview · Quorate</title>
      <header className="page-header">
        <h1>Overview</h1>
      </header>
      <div className="page">
        <Loaded query={useMachines()}>
          {(all) => {
            const bySize = all.toSorted((one, other) => other.instances - one.instances);
            const inUse = bySize.filter(({ instances }) => instances > 0);
            return (
              <>
                <Attention machines={inUse.map(({ machine }) => machine)} />
                <div className="machines">
                  {bySize.slice(0, SHOWN_MACHINES).map((summary) => (
                    <MachineCard key={summary.machine} {...summary} detailed />
                  ))}
                </div>
              </>
            );
          }}
        </Loaded>
      </div>
    </>
  );
}

function Attention({ machines }: { machines: string[] }) {
  const client = useClient();
  const [limit, setLimit] = useState(SEARCHED_MACHINES);
  const searched = machines.slice(0, limit).sort();
  const queues = useTaskQueues();
  const stuck = useQuery({
    queryKey: ["stuck", searched],
    async queryFn({ client: cache, signal }) {
      const found: Problem[] = [];
      for (const machine of searched)
        found.push(...(await stuckStates(client, cache, machine, signal)));
      return found;
    },
    refetchInterval: (REFRESH_MS * limit) / SEARCHED_MACHINES,
    placeholderData: keepPreviousData,
  });
  const status = useClusterStatus().data;
  // Failed tasks do not wait for the search, which is slow and fails if any one machine does.
  const known = queues.data && [
    ...queueProblems(queues.data),
    ...blockedParents(status),
    ...(stuck.data ?? []),
  ];
  const data = stuck.data || known?.length ? known : undefined;
  const error = queues.error ?? (data ? null : stuck.error);
  return (
    <Card title="Needs attention">
      {data && stuck.error && (
        <Notice tone="warn">Cannot search for stuck states: {describeError(stuck.error)}</Notice>
      )}
      <Loaded query={{ data, error, dataUpdatedAt: queues.dataUpdatedAt }}>
        {(problems) =>
          problems.length > 0 ? (
            <ul className="problems">
              {problems.map(({ kind, tone, subject, detail, to }) => (
                <li key={`${kind} ${subject}`}>
                  <Badge tone={tone}>{kind}</Badge>
                  <Link to={to}>{subject}</Link>
                  <span className="hint">{detail}</span>
                </li>
              ))}
            </ul>
          ) : (
            <Notice tone="ok">
              No task has failed, is paused or lacks a worker, and no state is stuck.
            </Notice>
          )
        }
      </Loaded>
      {machines.length > limit && (
        <div className="row">
          <span className="hint">
            Only the {limit} largest machines were searched for stuck states.
          </span>
          <button type="button" onClick={() => setLimit(2 * limit)}>
            Search more
          </button>
        </div>
      )}
    </Card>
  );
}

/** Failed tasks come first, because nothing but an operator moves them on. */
function queueProblems({ queues, time_ms }: Schemas["TaskQueueList"]): Problem[] {
  const failed: Problem[] = [];
  const others: Problem[] = [];
  for (const queue of queues) {
    const { machine, task, counts } = queue;
    const subject = `${machine} / ${task}`;
    const to = routes.tasks(machine, { task });
    const ready = `${plural(counts.ready, "task")} ready`;
    if (counts.failed > 0) {
      failed.push({
        kind: "failed",
        tone: "danger",
        subject,
        detail: `${plural(counts.failed, "task")} to retry or complete`,
        to: routes.tasks(machine, { task, status: "failed" }),
      });
    }
    if (queue.paused) {
      const detail = `${ready}; paused by ${queue.paused === "restore" ? "a restore" : "an operator"}`;
      others.push({ kind: "paused", tone: "warn", subject, detail, to });
    }
    if (isUnpolled(queue, time_ms)) {
      const detail = (
        <>
          {ready}, the oldest for <Age since={queue.oldest_ready_ms ?? time_ms} />
        </>
      );
      others.push({ kind: "no worker", tone: "warn", subject, detail, to });
    }
  }
  return [...failed, ...others];
}

/** The instances that cannot go on with their children. Each is listed once. */
function blockedParents(status?: Schemas["ClusterStatus"]): Problem[] {
  const problems = new Map<string, Problem>();
  for (const { machine, id, problem } of status?.blocked_fan_outs ?? []) {
    const subject = `${machine}/${id}`;
    const to = routes.instance(machine, id);
    problems.set(subject, { kind: "blocked", tone: "danger", subject, detail: problem, to });
  }
  return [...problems.values()];
}

/** The states that the map of a machine marks as stuck. */
async function stuckStates(
  client: Client,
  cache: QueryClient,
  machine: string,
  signal: AbortSignal,
): Promise<Problem[]> {
  const statistics = await client.machines.statistics(machine, { signal, consistency: "stale" });
  const chartOf = async (version?: number) => {
    const query = { ...definitionQuery(client, machine, version), staleTime: 60_000 };
    return toChart((await cache.fetchQuery(query)).definition);
  };
  const charts = new Map<number, Chart>();
  for (const version of new Set(statistics.states.flatMap((it) => it.oldest_version ?? []))) {
    charts.set(version, await chartOf(version));
  }
  return [...toFigures(await chartOf(), charts, statistics)]
    .filter(([, { stuck }]) => stuck)
    .map(([state, { instances, oldestSince = statistics.time_ms, usualMs }]) => {
      const usual = usualMs === undefined ? "" : `, where ${formatDuration(usualMs)} is usual`;
      return {
        kind: "stuck",
        tone: "warn",
        subject: `${machine} / ${state}`,
        detail: (
          <>
            {plural(instances, "instance")}; the oldest has waited <Age since={oldestSince} />
            {usual}
          </>
        ),
        to: routes.machine(machine, { select: state }),
      };
    });
}
