import { useQuery } from "@tanstack/react-query";
import { isDev } from "../../api/dev";
import { useClusterStatus, useOutage } from "../../api/health";
import { REFRESH_MS } from "../../api/queries";
import { useClient } from "../../api/session";
import { Age } from "../../components/Age";
import { Empty, ErrorNotice, Loaded } from "../../components/Notice";
import { Card, Stat, Table, Time } from "../../components/parts";
import { useRaftDetails } from "../../components/RaftDetails";
import { Title } from "../../components/Title";
import { formatBytes, formatMicros, formatNumber } from "../../format";
import { Chart } from "./Chart";
import { Health } from "./Health";
import { CHARTS, RAFT_CHARTS, useMetrics } from "./metrics";
import { Nodes } from "./Nodes";
import { WriteLoad } from "./WriteLoad";

const MAX_ELECTIONS = 10;

export function Cluster() {
  const query = useClusterStatus(isDev ? 1000 : REFRESH_MS);
  const outage = useOutage();
  const showsRaft = useRaftDetails();
  // An old status would show a leader that may be gone.
  const status = query.error ? undefined : query.data;
  const { query: metrics, samples } = useMetrics();
  const last = metrics.error ? undefined : samples.at(-1);
  const { members = [], failed = [], storage } = status ?? {};
  const leader = members.find(({ id }) => id === status?.leader);
  // A node measures only the writes that clients send to it, and most clients prefer the leader.
  const latencies = members.flatMap(({ commit_p99_us }) => commit_p99_us ?? []);
  return (
    <>
      <Title>Cluster</Title>
      <header className="page-header">
        <h1>Cluster</h1>
        {showsRaft && status?.cluster && <p className="hint mono">{status.cluster}</p>}
      </header>
      <div className="page">
        {outage?.kind !== "unreachable" && <ErrorNotice error={query.error} />}
        {/* The table of nodes needs the whole width for the details of Raft. */}
        <div className={showsRaft ? "stack" : "columns even"}>
          {status && <Health status={status} />}
          <Nodes status={status} />
        </div>
        <dl className="stats">
          <Stat label="Nodes responding">
            {status ? `${members.length} of ${members.length + failed.length}` : "—"}
          </Stat>
          <Stat label="Write rate" hint="transitions in the whole cluster">
            <span data-testid="rate">
              {last?.transitions_per_s == null ? "—" : `${formatNumber(last.transitions_per_s)}/s`}
            </span>
          </Stat>
          <Stat label="Write latency" hint="99% of writes, on the slowest node">
            {latencies.length > 0 ? `≤ ${formatMicros(Math.max(...latencies))}` : "—"}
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
          {showsRaft && (
            <Stat label="Leader" hint={leader && `term ${leader.term}`}>
              {leader ? `Node ${leader.id}` : "—"}
            </Stat>
          )}
        </dl>
        {isDev && <WriteLoad />}
        {showsRaft && <Elections term={leader?.term} />}
        <h2>Up to one hour{metrics.data && `, as recorded by node ${metrics.data.node}`}</h2>
        {!query.error && <ErrorNotice error={metrics.error} />}
        <div className="columns charts">
          {[...CHARTS, ...(showsRaft ? RAFT_CHARTS : [])].map((spec) => (
            <Chart key={spec.title} spec={spec} samples={samples} />
          ))}
        </div>
      </div>
    </>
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
                    <Age since={time_ms} />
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
