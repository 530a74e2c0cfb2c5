// One incident and one piece of waiting work, as the instance page and the simulator show them.

import type { Schemas } from "quorate";
import type { ReactNode } from "react";
import { describeWork, type Incident } from "../../api/incidents";
import { Age } from "../../components/Age";
import { InstanceLink } from "../../components/InstanceLink";
import { Badge } from "../../components/parts";
import { plural } from "../../format";
import { TaskError } from "../tasks/TaskDetails";

export function IncidentDetails(props: { incident: Incident; now: number; children?: ReactNode }) {
  const { incident, now } = props;
  return (
    <article className="task" aria-label={`Incident ${incident.name}`}>
      <div className="row">
        <h3>{describeWork(incident)}</h3>
        <Badge tone="danger">incident {incident.id}</Badge>
        <span className="hint">
          for <Age since={incident.created_ms} now={now} />
          {incident.failures > 1 && ` · failed ${plural(incident.failures, "time")}`}
        </span>
      </div>
      <TaskError error={incident.error} />
      {incident.input != null && (
        <p className="break">
          Input: <code>{JSON.stringify(incident.input)}</code>
        </p>
      )}
      {props.children}
    </article>
  );
}

/** A link to the child or to the receiver of the message, if the work has one. */
export function Target({ kind, target }: Pick<Incident, "kind" | "target">) {
  if (!target || kind === "task") return null;
  // An id may contain slashes, but the name of a machine cannot.
  const [machine = "", ...id] = target.split("/");
  return (
    <p className="hint">
      {kind === "child" ? "Child" : "Receiver"}:{" "}
      <InstanceLink machine={machine} id={id.join("/")} />
    </p>
  );
}

export function WaitReason({ reason, message, held }: Schemas["WaitingWork"]) {
  return (
    <p className="break">
      <Badge tone="warn">{reason.replace("_", " ")}</Badge> {message}
      {held > 0 && <span className="hint"> · blocks {plural(held, "later message")}</span>}
    </p>
  );
}

export function WaitingDetails(props: {
  work: Schemas["WaitingWork"];
  now: number;
  children?: ReactNode;
}) {
  const { work, now } = props;
  return (
    <article className="task">
      <div className="row">
        <h3>{describeWork(work)}</h3>
        <span className="hint">
          for <Age since={work.since_ms} now={now} />
        </span>
      </div>
      <WaitReason {...work} />
      {props.children}
    </article>
  );
}
