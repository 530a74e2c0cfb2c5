import { useQuery } from "@tanstack/react-query";
import type { Schemas } from "quorate";
import { controlProcess, isDev, listProcesses, type ProcessAction } from "../../api/dev";
import { useWrite } from "../../api/writes";
import { ErrorNotice } from "../../components/Notice";
import { Badge, Card, Table } from "../../components/parts";
import { useRaftDetails } from "../../components/RaftDetails";
import { formatCount, formatMicros } from "../../format";

const ACTIONS: Record<string, ProcessAction[]> = {
  running: ["kill", "pause"],
  paused: ["kill", "resume"],
  ended: ["start"],
};
const LABELS = { kill: "Kill", pause: "Pause", resume: "Resume", start: "Start" };
const RAFT_COLUMNS = ["Role", "#Term", "#Committed", "#Applied", "#Lag", "#Fsync p99"];

/** The members, and under `quorate dev` the controls of their processes. */
export function Nodes({ status }: { status?: Schemas["ClusterStatus"] }) {
  const processes =
    useQuery({
      queryKey: ["processes"],
      queryFn: ({ signal }) => listProcesses(signal),
      enabled: isDev,
      refetchInterval: 1000,
    }).data ?? [];
  const control = useWrite(["process"], ([id, action]: [number, ProcessAction]) =>
    controlProcess(id, action),
  );
  const showsRaft = useRaftDetails();
  const facts = ["Address", "Version", ...(showsRaft ? RAFT_COLUMNS : [])];
  const { members = [], failed = [] } = status ?? {};
  const ids = [...new Set([...members, ...failed, ...processes].map(({ id }) => id))];
  return (
    <Card title="Nodes">
      <ErrorNotice error={control.error} />
      <Table label="Members" columns={["Node", "Status", ...(isDev ? ["Process"] : []), ...facts]}>
        {ids
          .sort((one, other) => one - other)
          .map((id) => {
            const state = processes.find((one) => one.id === id)?.state ?? "running";
            // The state of the process is newer than the last status.
            const member = state === "running" ? members.find((one) => one.id === id) : undefined;
            const absence = { running: "no response", paused: "paused", ended: "stopped" }[state];
            return (
              <tr key={id}>
                <th scope="row">Node {id}</th>
                <td>
                  {member ? (
                    <Condition member={member} isLeader={status?.leader === id} />
                  ) : (
                    (status || state !== "running") && <Badge tone="danger">{absence}</Badge>
                  )}
                </td>
                {isDev && (
                  <td>
                    <div className="row">
                      {ACTIONS[state]?.map((action, index) => (
                        <button
                          key={index}
                          type="button"
                          aria-label={`${LABELS[action]} node ${id}`}
                          onClick={() => control.mutate([id, action])}
                        >
                          {LABELS[action]}
                        </button>
                      ))}
                    </div>
                  </td>
                )}
                {member ? (
                  <>
                    <td className="mono">{member.api}</td>
                    <td>{member.version}</td>
                    {showsRaft && <RaftCells member={member} />}
                  </>
                ) : (
                  <td colSpan={facts.length} className="hint wrap">
                    {state === "running" && failed.find((one) => one.id === id)?.reason}
                  </td>
                )}
              </tr>
            );
          })}
      </Table>
    </Card>
  );
}

function Condition({ member, isLeader }: { member: Schemas["Member"]; isLeader: boolean }) {
  return (
    <>
      <Badge tone="ok">up</Badge> {isLeader && <Badge tone="accent">leader</Badge>}{" "}
      {member.disk_full && <Badge tone="danger">disk full</Badge>}{" "}
      {member.stalled && <Badge tone="danger">{member.stalled} stalled</Badge>}{" "}
      {member.store_damaged && <Badge tone="danger">store damaged</Badge>}{" "}
      {member.catching_up && <Badge tone="warn">catching up</Badge>}
    </>
  );
}

function RaftCells({ member }: { member: Schemas["Member"] }) {
  // A node that has just started knows nothing about commits until it hears from a leader.
  const known = (value: number) => (member.commit ? formatCount(value) : "—");
  return (
    <>
      <td>{member.role}</td>
      <td className="number">{formatCount(member.term)}</td>
      <td className="number">{known(member.commit)}</td>
      <td className="number">{known(member.applied)}</td>
      <td className="number">{known(member.lag)}</td>
      <td className="number">
        {member.fsync_p99_us ? `≤ ${formatMicros(member.fsync_p99_us)}` : "—"}
      </td>
    </>
  );
}
