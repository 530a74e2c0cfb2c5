import type { HistoryRecord } from "quorate";
import { describeWork } from "../api/incidents";
import { describeMove, describeState } from "../api/states";
import { Badge } from "./parts";

/** What a record of a history or an event of the feed says, in one line. */
export function Change({ record }: { record: HistoryRecord }) {
  const move = "from" in record && "to" in record && ` ${describeMove(record.from, record.to)}`;
  switch (record.outcome) {
    case "created":
      return (
        <>
          <Badge tone="ok">created</Badge> in {describeState(record.to)}
        </>
      );
    case "committed":
      return (
        <>
          <Badge tone={record.event.startsWith("(error ") ? "danger" : "accent"}>
            {record.event}
          </Badge>
          {move}
        </>
      );
    case "timed_out":
      return (
        <>
          <Badge tone="warn">timer {record.timer}</Badge>
          {move}
        </>
      );
    case "forced":
      return (
        <>
          <Badge tone="danger">forced</Badge>
          {move}
        </>
      );
    case "migrated":
      return (
        <>
          <Badge>migrated</Badge> to version {record.version}, in {describeState(record.to)}
        </>
      );
    case "rejected":
      // Only the events of tasks have parentheses, and they conflict only after a cancellation.
      if (record.code === "conflict" && /^\((done|error) /.test(record.event ?? "")) {
        return (
          <>
            <Badge tone="warn">late</Badge> {record.event} after its cancellation, not applied
          </>
        );
      }
      return (
        <>
          <Badge tone="danger">rejected</Badge> {record.event ?? record.to} in{" "}
          {describeState(record.state)}: <code>{record.error_code ?? record.code}</code>
        </>
      );
    case "incident":
      return (
        <>
          <Badge tone={record.action === "raised" ? "danger" : undefined}>
            incident {record.action}
          </Badge>{" "}
          {describeWork({ kind: record.work, name: record.name })}: <code>{record.code}</code>
        </>
      );
    case "defined":
      return (
        <>
          <Badge>defined</Badge> version {record.version}
        </>
      );
    default:
      return <Badge>{record.outcome}</Badge>;
  }
}
