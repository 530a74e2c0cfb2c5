import { useQuery } from "@tanstack/react-query";
import { useClient, useRole } from "../../api/session";
import { useWrite } from "../../api/writes";
import { ErrorNotice } from "../../components/Notice";
import { Card, Table, Time } from "../../components/parts";
import { formatCount } from "../../format";

const MAX_ENDED = 3;
const REFRESH_MS = 2_000;

/** Shows the running bulk jobs of a machine, and the last ones that have ended. */
export function BulkJobs({ machine }: { machine: string }) {
  const client = useClient();
  const mayCancel = useRole("proposer", machine);
  const query = useQuery({
    queryKey: ["bulk-jobs", machine],
    queryFn: ({ signal }) => client.jobs.list({ machine, signal }),
    refetchInterval: REFRESH_MS,
  });
  const cancel = useWrite(["cancel-job"], (id: number, identity) =>
    client.jobs.cancel(id, identity),
  );
  const jobs = query.data?.jobs.filter(
    (job, index) => job.status === "running" || index < MAX_ENDED,
  );
  if (!jobs?.length) return null;
  const columns = ["Job", "Action", "Started", "#Scanned", "#Changed", "#Failed", "Status"];
  return (
    <Card title="Bulk jobs">
      <Table label="Running and recent jobs" columns={columns}>
        {jobs.map((job) => (
          <tr key={job.id}>
            <td>{job.id}</td>
            <td className="wrap">
              {job.action}
              {job.actor && ` by ${job.actor}`}
            </td>
            <td>
              <Time ms={job.started_ms} />
            </td>
            <td className="number">{formatCount(job.scanned)}</td>
            <td className="number">{formatCount(job.changed)}</td>
            <td className="number">{formatCount(job.failed)}</td>
            <td className="wrap">
              {job.status}
              {job.error && `: ${job.error.message}`}{" "}
              {mayCancel && job.status === "running" && (
                <button type="button" onClick={() => cancel.mutate(job.id)}>
                  Cancel job {job.id}
                </button>
              )}
            </td>
          </tr>
        ))}
      </Table>
      <ErrorNotice error={cancel.error} />
    </Card>
  );
}
