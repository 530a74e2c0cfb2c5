import { useQuery } from "@tanstack/react-query";
import type { Schemas } from "quorate";
import { isDev } from "../../api/dev";
import { REFRESH_MS } from "../../api/queries";
import { useClient } from "../../api/session";
import { Empty, ErrorNotice, Loaded, Notice } from "../../components/Notice";
import { Age, Card, Stat, Table, Time } from "../../components/parts";
import { formatBytes, formatDuration, formatMicros, formatNumber } from "../../format";
import { Chart } from "./Chart";
import { CHARTS, useMetrics } from "./metrics";
import { Nodes } from "./Nodes";
import { WriteLoad } from "./WriteLoad";

type Status = Schemas["ClusterStatus"];

const MAX_ELECTIONS = 10;

export function Cluster() {
  const client = useClient();
  const query = useQuery({
    queryKey: ["cluster"],
    queryFn: ({ signal }) => client.cluster.status({ signal, timeoutMs: 2000 }),
    refetchInterval: isDev ? 1000 : REFRESH_MS,
  });
  // An old status would show a leader that may be gone.
  const status = query.error ? undefined : query.data;
  const { query: metrics, samples } = useMetrics();
  const last = metrics.error ? undefined : samples.at(-1);
  const { members = [], failed = [], storage } = status ?? {};
  const leader = members.find(({ id }) => id === status?.leader);
  return (
    <>
      <title>Cluster · Quorate</title>
      <header className="page-header">
        <h1>Cluster</h1>
        {status?.cluster && <p className="hint mono">{status.cluster}</p>}
      </header>
      <div className="page">
        <ErrorNotice error={query.error} />
        {status && !leader && <NoLeader status={status} />}
        <dl className="stats">
          <Stat label="Leader" hint={leader && `term ${leader.term}`}>
            {leader ? `Node ${leader.id}` : "—"}
          </Stat>
          <Stat label="Nodes responding">
            {status ? `${members.length} of ${members.length + failed.length}` : "—"}
          </Stat>
          <Stat
            label="Transitions"
            hint={metrics.data && `over ${formatDuration(metrics.data.interval_ms)}`}
          >
            <span data-testid="rate">
              {last?.transitions_per_s == null ? "—" : `${formatNumber(last.transitions_per_s)}/s`}
            </span>
          </Stat>
          <Stat label="Commit p99" hint={metrics.data && `on node ${metrics.data.node}`}>
            {last?.commit_p99_us == null ? "—" : `≤ ${formatMicros(last.commit_p99_us)}`}
          </Stat>
          <Stat
            label="Storage"
            hint={
              storage &&
              `of ${formatBytes(storage.settings.quota_bytes)}; feed ${formatBytes(storage.feed_bytes)}`
            }
          >
            {storage ? formatBytes(storage.used_bytes) : "—"}
          </Stat>
        </dl>
        <Nodes status={status} />
        <div className="columns">
          <div className="stack">
            <Findings status={status} />
            {isDev && <WriteLoad />}
          </div>
          <Elections term={leader?.term} />
        </div>
        <h2>Up to one hour{metrics.data && `, as recorded by node ${metrics.data.node}`}</h2>
        {!query.error && <ErrorNotice error={metrics.error} />}
        <div className="columns pairs">
          {CHARTS.map((spec) => (
            <Chart key={spec.title} spec={spec} samples={samples} />
          ))}
        </div>
      </div>
    </>
  );
}

function NoLeader({ status }: { status: Status }) {
  const voters = status.voters ?? status.members.length + status.failed.length;
  const hasQuorum = 2 * status.members.filter(({ voter }) => voter).length > voters;
  return (
    <Notice tone="danger">
      {hasQuorum
        ? "No leader: writes wait for an election."
        : "No quorum: writes wait until more nodes are up."}
    </Notice>
  );
}

/** Reads the findings again at once when the leader or the set of responding members changes. */
function Findings({ status }: { status?: Status }) {
  const client = useClient();
  const query = useQuery({
    queryKey: ["findings", status?.leader, status?.members.map(({ id }) => id)],
    queryFn: ({ signal }) => client.cluster.findings({ signal }),
    refetchInterval: 3 * REFRESH_MS,
    enabled: status !== undefined,
    gcTime: 0,
  });
  return (
    <Card title="Findings">
      {status ? (
        <Loaded query={query}>
          {({ findings }) =>
            findings.length === 0 ? (
              <Notice tone="ok">
                <code>quorate doctor</code> finds no problem.
              </Notice>
            ) : (
              findings.map(({ severity, message, hint }) => (
                <Notice key={message} tone={severity === "error" ? "danger" : "warn"}>
                  {message}
                  {hint && <p className="hint">{hint}</p>}
                </Notice>
              ))
            )
          }
        </Loaded>
      ) : (
        <p className="hint">Waiting for a node.</p>
      )}
    </Card>
  );
}

function Elections({ term }: { term?: number }) {
  const client = useClient();
  const query = useQuery({
    queryKey: ["elections"],
    queryFn: ({ signal }) => client.cluster.elections({ signal }),
    // The list only changes with the term, so it is read often only while it lacks that.
    refetchInterval: ({ state }) => (state.data?.elections[0]?.term === term ? 30_000 : REFRESH_MS),
  });
  return (
    <Card title="Elections">
      <Loaded query={query}>
        {({ elections }) =>
          elections.length === 0 ? (
            <Empty>No node has a record of an election.</Empty>
          ) : (
            <Table label="Recent elections" columns={["#Term", "Winner", "Time", "#Age"]}>
              {elections.slice(0, MAX_ELECTIONS).map(({ term, leader, time_ms }) => (
                <tr key={term}>
                  <td className="number">{term}</td>
                  <td>Node {leader}</td>
                  <td>
                    <Time ms={time_ms} />
                  </td>
                  <td className="number">
                    <Age ms={time_ms} />
                  </td>
                </tr>
              ))}
            </Table>
          )
        }
      </Loaded>
    </Card>
  );
}
