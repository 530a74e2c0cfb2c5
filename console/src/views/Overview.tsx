// The start page: what needs attention in any machine, and the largest machines.

import { keepPreviousData, type QueryClient, useQuery } from "@tanstack/react-query";
import type { Client, Schemas } from "quorate";
import { type ReactNode, useState } from "react";
import { Link } from "react-router";
import { useClusterStatus } from "../api/health";
import {
  countIncidents,
  describeCause,
  describeWork,
  filterOf,
  useIncidentSummary,
} from "../api/incidents";
import { definitionQuery, REFRESH_MS, useMachines } from "../api/queries";
import { useClient } from "../api/session";
import { isUnpolled, useTaskQueues } from "../api/tasks";
import { Age } from "../components/Age";
import { Loaded, Notice, type Tone } from "../components/Notice";
import { Badge, Card } from "../components/parts";
import { Title } from "../components/Title";
import { describeError, formatDuration, plural } from "../format";
import { type Chart, toChart, toFigures } from "../map";
import { routes } from "../routes";
import { MachineCard, NoMachines } from "./Machines";

/** The search for stuck states costs a request for each machine, so it begins with the largest. */
const SEARCHED_MACHINES = 50;
const SHOWN_MACHINES = 6;
/** The causes that are listed for each machine, so that one machine cannot hide the others. */
const SHOWN_CAUSES = 3;

interface Problem {
  kind: string;
  tone: Tone;
  subject: string;
  detail: ReactNode;
  /** The view in which to deal with it. */
  to: string;
}

const PAUSED_CLUSTER: Problem = {
  kind: "paused",
  tone: "danger",
  subject: "The whole cluster",
  detail: (
    <>
      It was restored, and does no work until <code>quorate cluster resume</code>
    </>
  ),
  to: routes.cluster,
};

export function Overview() {
  return (
    <>
      <Title>Overview</Title>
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
                {all.length === 0 && <NoMachines />}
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
  const summary = useIncidentSummary();
  const status = useClusterStatus();
  // Incidents do not wait for the search, which is slow and fails if any one machine does.
  const known = [
    ...(status.data?.paused ? [PAUSED_CLUSTER] : []),
    ...(summary.data ? incidentProblems(summary.data) : []),
    ...(queues.data ? queueProblems(queues.data) : []),
    ...(stuck.data ?? []),
  ];
  const isComplete = summary.data && queues.data && stuck.data;
  const data = isComplete || known.length > 0 ? known : undefined;
  const error = summary.error ?? queues.error ?? (data ? null : stuck.error);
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
                <li key={`${kind} ${to}`}>
                  <Badge tone={tone}>{kind}</Badge>
                  <Link to={to}>{subject}</Link>
                  <span className="hint">{detail}</span>
                </li>
              ))}
            </ul>
          ) : (
            <Notice tone="ok">
              There is no incident or waiting work, no queue is paused or lacks a worker, and no
              state is stuck.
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

/** Incidents come first, because nothing but an operator moves them on. */
function incidentProblems({ machines }: Schemas["IncidentSummary"]): Problem[] {
  const problems: Problem[] = [];
  for (const { machine, incidents, causes } of machines) {
    const shown = causes.slice(0, SHOWN_CAUSES);
    for (const cause of shown) {
      problems.push({
        kind: "incident",
        tone: "danger",
        subject: `${machine} / ${cause.name}`,
        detail: (
          <>
            <b>{describeCause(cause)}</b> · {describeWork(cause)}
          </>
        ),
        to: routes.incidents(machine, filterOf(cause)),
      });
    }
    const others = incidents - countIncidents(shown);
    if (others > 0) {
      const detail = plural(others, "more incident");
      const to = routes.incidents(machine);
      problems.push({ kind: "incident", tone: "danger", subject: machine, detail, to });
    }
  }
  for (const { machine, waiting } of machines.filter((it) => it.waiting > 0)) {
    const detail = `${plural(waiting, "piece")} of work cannot proceed yet`;
    const to = routes.incidents(machine);
    problems.push({ kind: "waiting", tone: "warn", subject: machine, detail, to });
  }
  return problems;
}

function queueProblems({ queues, time_ms }: Schemas["TaskQueueList"]): Problem[] {
  const problems: Problem[] = [];
  for (const queue of queues) {
    const { machine, task, counts } = queue;
    const subject = `${machine} / ${task}`;
    const to = routes.tasks(machine, { task });
    const ready = `${plural(counts.ready, "task")} ready`;
    if (queue.paused) {
      const detail = `${ready}; paused by an operator`;
      problems.push({ kind: "paused", tone: "warn", subject, detail, to });
    }
    if (isUnpolled(queue, time_ms)) {
      const detail = (
        <>
          {ready}, the oldest for <Age since={queue.oldest_ready_ms ?? time_ms} />
        </>
      );
      problems.push({ kind: "no worker", tone: "warn", subject, detail, to });
    }
  }
  return problems;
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
