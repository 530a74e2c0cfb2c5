import { useQuery } from "@tanstack/react-query";
import { Link } from "react-router";
import { REFRESH_MS } from "../api/queries";
import { useClient } from "../api/session";
import { Age } from "../components/Age";
import { useUrlState } from "../components/hooks";
import { Empty, Loaded } from "../components/Notice";
import { Card, Table } from "../components/parts";
import { Title } from "../components/Title";
import { plural } from "../format";
import { routes } from "../routes";

/** The workers that the nodes have heard from. The URL may name a `machine`. */
export function Workers() {
  const client = useClient();
  const [{ machine }] = useUrlState();
  const query = useQuery({
    queryKey: ["workers", machine],
    queryFn: async ({ signal }) => (await client.tasks.workers({ machine, signal })).workers,
    refetchInterval: REFRESH_MS,
  });
  return (
    <>
      <Title>Workers</Title>
      <header className="page-header">
        <h1>Workers{machine && ` of ${machine}`}</h1>
      </header>
      <div className="page">
        <Loaded query={query}>
          {(workers) => (
            <Card title={plural(workers.length, "worker")}>
              {workers.length > 0 ? (
                <Table
                  label="Workers"
                  columns={["Worker", "Machine", "Tasks", "Principal", "#Node", "Last seen"]}
                >
                  {workers.map(({ worker, machine, tasks, principal, node, last_seen_ms }) => (
                    <tr key={`${machine} ${worker}`}>
                      <td className="clip mono" title={worker}>
                        {worker}
                      </td>
                      <td>
                        <Link to={routes.tasks(machine)}>{machine}</Link>
                      </td>
                      <td className="wrap">{tasks.join(", ")}</td>
                      <td>{principal ?? "–"}</td>
                      <td className="number">{node}</td>
                      <td>
                        <Age since={last_seen_ms} /> ago
                      </td>
                    </tr>
                  ))}
                </Table>
              ) : (
                <Empty>
                  To make any program a worker, see <code>quorate task run --help</code>.
                </Empty>
              )}
            </Card>
          )}
        </Loaded>
      </div>
    </>
  );
}
