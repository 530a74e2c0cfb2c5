import type { Schemas } from "quorate";
import { useClient, useRole } from "../../api/session";
import type { Task } from "../../api/tasks";
import { useWrite } from "../../api/writes";
import { ErrorNotice } from "../../components/Notice";

/** Lets an operator end the wait of a task for its retry. Shows nothing for other tasks. */
export function RunNow({ machine, task }: { machine: string; task: Task }) {
  const client = useClient();
  const isOperator = useRole("operator", machine);
  const retry = useWrite(["retry-tasks", machine], (request: Schemas["RetryTasks"], identity) =>
    client.tasks.retry(machine, { ...request, ...identity }),
  );
  const isWaiting = task.status === "scheduled" || (task.status === "ready" && task.suspect);
  if (!isOperator || !isWaiting) return null;
  return (
    <div>
      <button type="button" onClick={() => retry.mutate({ ids: [task.id] })}>
        Run now
      </button>
      <ErrorNotice error={retry.error} />
    </div>
  );
}
