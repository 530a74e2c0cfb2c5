import { useQuery } from "@tanstack/react-query";
import type { Schemas } from "quorate";
import { type ReactNode, useState } from "react";
import { Link } from "react-router";
import { readOptions } from "../../api/health";
import type { Incident } from "../../api/incidents";
import { useClient, useRole } from "../../api/session";
import type { Task } from "../../api/tasks";
import { InstanceLink } from "../../components/InstanceLink";
import { Loaded, Notice } from "../../components/Notice";
import { Card } from "../../components/parts";
import { Values } from "../../components/Values";
import { formatCount } from "../../format";
import { routes } from "../../routes";
import { IncidentDetails, Target, WaitingDetails } from "../incidents/details";
import { type Repair, RepairButtons, RepairDialog } from "../incidents/RepairDialog";
import { RunNow } from "../tasks/RunNow";
import { Attempts, TaskDetails } from "../tasks/TaskDetails";
import { Items } from "./Relations";

/** The number of incidents that a card shows. Those of a fan-out mostly have the same cause. */
const SHOWN_INCIDENTS = 5;

/** The number of spawned tasks, and of spawned children, that are shown at first. */
const SHOWN_SPAWNS = 5;

const machinesOf = (incidents: Incident[]) => [...new Set(incidents.map((it) => it.machine))];

/** The incidents, the waiting work, the open tasks and the spawned work of an instance. */
export function Work({ instance, now }: { instance: Schemas["Instance"]; now: number }) {
  const { machine, id, incidents = [], waiting = [] } = instance;
  const isOperator = useRole("operator", machine);
  const [repair, setRepair] = useState<Repair>();
  const {
    own = [],
    below = [],
    redacted = [],
  } = Object.groupBy(incidents, (it) => {
    if (it.instance === "") return "redacted";
    return it.machine === machine && it.instance === id ? "own" : "below";
  });
  // A failed task is shown as its incident.
  const open = (instance.tasks ?? []).filter(({ status }) => status !== "failed");
  const spawns = (instance.invocations ?? []).filter(({ spawned }) => spawned);
  const { tasks = [], spawned = [] } = Object.groupBy(open, ({ state, task }) =>
    !state && spawns.some((it) => it.task === task) ? "spawned" : "tasks",
  );
  return (
    <>
      {own.length > 0 && (
        <Card title="Incidents">
          {own.slice(0, SHOWN_INCIDENTS).map((incident) => (
            <IncidentDetails key={incident.id} incident={incident} now={now}>
              <Target {...incident} />
              <FailedTask {...incident} />
              {isOperator && <RepairButtons subject={incident} onChoose={setRepair} />}
            </IncidentDetails>
          ))}
          {own.length > SHOWN_INCIDENTS && (
            <Link to={routes.incidents(machine, { instance: id })}>
              Show all incidents of this instance
            </Link>
          )}
        </Card>
      )}
      {below.length > 0 && (
        <Card title="Incidents of descendants">
          {below.slice(0, SHOWN_INCIDENTS).map((incident) => (
            <IncidentDetails key={incident.id} incident={incident} now={now}>
              <p className="break">
                In <InstanceLink machine={incident.machine} id={incident.instance} />
              </p>
            </IncidentDetails>
          ))}
          {machinesOf(below.slice(SHOWN_INCIDENTS)).map((name) => (
            <Link key={name} to={routes.incidents(name)}>
              Show all incidents of {name}
            </Link>
          ))}
        </Card>
      )}
      {machinesOf(redacted).map((name) => (
        <Notice key={name} tone="danger">
          A descendant has an incident in {name}, which you may not read.
        </Notice>
      ))}
      {waiting.length > 0 && (
        <Card title="Waiting work">
          {waiting.map((work, index) => (
            <WaitingDetails key={index} work={work} now={now}>
              <Target {...work} />
            </WaitingDetails>
          ))}
        </Card>
      )}
      {tasks.length > 0 && (
        <Card title="Tasks">
          {tasks.map((task) => (
            <OpenTask key={task.id} {...{ machine, task, now }} />
          ))}
        </Card>
      )}
      <Spawned {...{ instance, spawns, now }} tasks={spawned} />
      {repair && (
        <RepairDialog {...repair} machine={machine} onClose={() => setRepair(undefined)} />
      )}
    </>
  );
}

function OpenTask({ machine, task, now }: { machine: string; task: Task; now: number }) {
  return (
    <TaskDetails task={task} now={now}>
      <WholeTask summary="Input" machine={machine} id={task.id}>
        {({ input }) => <Values values={input ?? {}} />}
      </WholeTask>
      <RunNow machine={machine} task={task} />
    </TaskDetails>
  );
}

function Spawned(props: {
  instance: Schemas["Instance"];
  spawns: Schemas["Invocation"][];
  tasks: Task[];
  now: number;
}) {
  const { instance, spawns, tasks, now } = props;
  const [limit, setLimit] = useState(SHOWN_SPAWNS);
  const children = spawns.filter(({ machine }) => machine);
  const hidden = Math.max(0, tasks.length - limit) + Math.max(0, children.length - limit);
  // The server describes only the oldest spawns, and counts the rest.
  const more = hidden + Math.max(0, (instance.spawned_count ?? 0) - spawns.length);
  if (tasks.length + children.length + more === 0) return null;
  return (
    <Card title="Spawned work">
      {tasks.slice(0, limit).map((task) => (
        <OpenTask key={task.id} machine={instance.machine} task={task} now={now} />
      ))}
      {children.slice(0, limit).map((invocation) => (
        <div key={invocation.number} className="task">
          <h3>{invocation.name}</h3>
          <Items instance={instance} invocation={invocation} />
        </div>
      ))}
      {more > 0 && <p className="hint">And {formatCount(more)} more.</p>}
      {hidden > 0 && (
        <button type="button" onClick={() => setLimit(4 * limit)}>
          Show more spawned work
        </button>
      )}
    </Card>
  );
}

function FailedTask({ machine, kind, target }: Incident) {
  if (kind !== "task" || !target) return null;
  return (
    <WholeTask summary="Input and attempts" machine={machine} id={target}>
      {({ input, output, attempts }) => (
        <div className="stack">
          <Values values={input ?? {}} />
          {output != null && <Values values={{ "reported output": output }} />}
          <Attempts summary={`Recent attempts of task ${target}`} attempts={attempts} isOpen />
        </div>
      )}
    </WholeTask>
  );
}

/** An input can be as large as a context, so the task is read only when this is opened. */
function WholeTask(props: {
  summary: string;
  machine: string;
  id: string;
  children: (task: Task) => ReactNode;
}) {
  const { machine, id } = props;
  const client = useClient();
  const [isOpen, setOpen] = useState(false);
  const query = useQuery({
    queryKey: ["task", machine, id],
    queryFn: (context) => client.tasks.get(machine, id, readOptions(context)),
    enabled: isOpen,
  });
  return (
    <details onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>{props.summary}</summary>
      {isOpen && <Loaded query={query}>{props.children}</Loaded>}
    </details>
  );
}
