import { keepPreviousData, useQuery } from "@tanstack/react-query";
import type { Schemas } from "quorate";
import { useState } from "react";
import { Link } from "react-router";
import { readOptions } from "../../api/health";
import { type Cause, describeWork, filterOf, type Incident, useCauses } from "../../api/incidents";
import { collect, REFRESH_MS } from "../../api/queries";
import { useClient, useRole } from "../../api/session";
import { Age } from "../../components/Age";
import { useMachineName, useUrlState } from "../../components/hooks";
import { Empty, Loaded } from "../../components/Notice";
import { Card, Table } from "../../components/parts";
import { formatCount, plural } from "../../format";
import { routes } from "../../routes";
import { Target, WaitReason } from "./details";
import { type Repair, RepairButtons, RepairDialog } from "./RepairDialog";

const PAGE_SIZE = 50;
const SHOWN_CAUSES = 10;
const FILTERS = ["instance", "kind", "name", "state", "code"];

interface TableProps {
  machine: string;
  /** Absent unless the user is an operator. */
  onRepair?: (repair: Repair) => void;
}

/** The incidents and the waiting work of a machine. The URL holds the `FILTERS`. */
export function Incidents() {
  const machine = useMachineName();
  const [url] = useUrlState();
  const [repair, setRepair] = useState<Repair>();
  const onRepair = useRole("operator", machine) ? setRepair : undefined;
  const filter = Object.fromEntries(
    Object.entries(url).filter(([name, value]) => value && FILTERS.includes(name)),
  );
  return (
    <div className="page">
      <Loaded query={useCauses(machine)}>
        {({ total, causes }) => (
          <>
            <Card title={plural(total, "incident")}>
              {total > 0 ? (
                <Causes {...{ machine, causes, onRepair }} />
              ) : (
                <Empty>No work has failed in a way that the definition does not handle.</Empty>
              )}
            </Card>
            {total > 0 && (
              <Matches key={JSON.stringify(filter)} {...{ machine, filter, onRepair }} />
            )}
          </>
        )}
      </Loaded>
      <Waiting machine={machine} />
      {repair && (
        <RepairDialog {...repair} machine={machine} onClose={() => setRepair(undefined)} />
      )}
    </div>
  );
}

function Causes({ machine, causes, onRepair }: TableProps & { causes: Cause[] }) {
  const [limit, setLimit] = useState(SHOWN_CAUSES);
  const columns = ["Cause", "#Incidents", "Work"];
  return (
    <>
      <Table label="Causes" columns={onRepair ? [...columns, "Actions"] : columns}>
        {causes.slice(0, limit).map((cause) => {
          const to = routes.incidents(machine, filterOf(cause));
          return (
            <tr key={to}>
              <td className="clip">
                <Link to={to}>{cause.code}</Link>
              </td>
              <td className="number">{formatCount(cause.count)}</td>
              <td className="wrap">{describeWork(cause)}</td>
              {onRepair && (
                <td>
                  <RepairButtons subject={cause} onChoose={onRepair} />
                </td>
              )}
            </tr>
          );
        })}
      </Table>
      {causes.length > limit && (
        <button type="button" onClick={() => setLimit(4 * limit)}>
          Show more causes
        </button>
      )}
    </>
  );
}

function Matches({
  machine,
  filter,
  onRepair,
}: TableProps & { filter: Schemas["IncidentFilter"] }) {
  const client = useClient();
  // This limits requests, not matches, or a rare cause would scan all incidents with each refresh.
  const [pages, setPages] = useState(1);
  const query = useQuery({
    queryKey: ["incidents", machine, filter, pages],
    async queryFn(context) {
      const options = { ...filter, ...readOptions(context), pageSize: PAGE_SIZE };
      const incidents: Incident[] = [];
      let cursor: string | undefined;
      for (let read = 0; read < pages; read++) {
        const page = await client.incidents.listPage(machine, { ...options, cursor });
        incidents.push(...page.incidents);
        cursor = page.cursor ?? undefined;
        if (!cursor) break;
      }
      return { incidents, hasMore: cursor !== undefined };
    },
    refetchInterval: REFRESH_MS * pages,
    placeholderData: keepPreviousData,
  });
  const conditions = Object.entries(filter).map(([name, value]) => `${name}: ${value}`);
  const columns = ["Instance", "Work", "Error", "#Age"];
  return (
    <Card
      title={conditions.length > 0 ? "Matching incidents" : "All incidents"}
      actions={
        conditions.length > 0 && (
          <>
            <span className="hint">{conditions.join(" · ")}</span>
            <Link to={routes.incidents(machine)}>Show all</Link>
          </>
        )
      }
    >
      <Loaded query={query}>
        {({ incidents, hasMore }) => (
          <>
            {incidents.length > 0 ? (
              <Table label="Incidents" columns={onRepair ? [...columns, "Actions"] : columns}>
                {incidents.map((incident) => (
                  <tr key={incident.id}>
                    <WorkCells work={incident} />
                    <td className="clip" title={incident.error.message}>
                      <code className="bad">{incident.error.code}</code> {incident.error.message}
                    </td>
                    <td className="number">
                      <Age since={incident.created_ms} />
                    </td>
                    {onRepair && (
                      <td>
                        <RepairButtons subject={incident} onChoose={onRepair} />
                      </td>
                    )}
                  </tr>
                ))}
              </Table>
            ) : (
              <Empty>
                {hasMore ? "None of the oldest incidents matches." : "No incident matches."}
              </Empty>
            )}
            {hasMore && (
              <button type="button" onClick={() => setPages(2 * pages)}>
                Show more incidents
              </button>
            )}
          </>
        )}
      </Loaded>
    </Card>
  );
}

function WorkCells({ work }: { work: Incident | Schemas["WaitingWork"] }) {
  return (
    <>
      <td className="clip">
        <Link to={routes.instance(work.machine, work.instance)}>{work.instance}</Link>
      </td>
      <td className="wrap">
        {describeWork(work)}
        <Target {...work} />
      </td>
    </>
  );
}

function Waiting({ machine }: { machine: string }) {
  const client = useClient();
  const [limit, setLimit] = useState(PAGE_SIZE);
  const query = useQuery({
    queryKey: ["waiting", machine, limit],
    queryFn: (context) =>
      collect(client.incidents.waiting(machine, readOptions(context)), limit + 1),
    refetchInterval: (REFRESH_MS * limit) / PAGE_SIZE,
    placeholderData: keepPreviousData,
  });
  return (
    <Card title="Waiting work">
      <Loaded query={query}>
        {(waiting) =>
          waiting.length > 0 ? (
            <>
              <p className="hint">This work resumes automatically once its cause clears.</p>
              <Table label="Waiting" columns={["Instance", "Work", "Reason", "#Age"]}>
                {waiting.slice(0, limit).map((work, index) => (
                  <tr key={index}>
                    <WorkCells work={work} />
                    <td className="wrap">
                      <WaitReason {...work} />
                    </td>
                    <td className="number">
                      <Age since={work.since_ms} />
                    </td>
                  </tr>
                ))}
              </Table>
              {waiting.length > limit && (
                <button type="button" onClick={() => setLimit(2 * limit)}>
                  Show more waiting work
                </button>
              )}
            </>
          ) : (
            <Empty>No work is waiting.</Empty>
          )
        }
      </Loaded>
    </Card>
  );
}
