import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { Link } from "react-router";
import { useNow } from "../../api/clock";
import { readOptions } from "../../api/health";
import { collect, REFRESH_MS } from "../../api/queries";
import { useClient } from "../../api/session";
import { STATUSES, type Task, type TaskQueue, useTaskQueues } from "../../api/tasks";
import { useMachineName, useUrlState } from "../../components/hooks";
import { Empty, Loaded } from "../../components/Notice";
import { Card, Table } from "../../components/parts";
import { plural } from "../../format";
import { routes } from "../../routes";
import { Queues } from "./Queues";
import { RunNow } from "./RunNow";
import { Activity, StatusBadge } from "./TaskDetails";

const PAGE_SIZE = 50;

/** The queues of a machine and their open tasks. The URL holds the filters `task` and `status`. */
export function Tasks() {
  const machine = useMachineName();
  return (
    <div className="page">
      <Loaded query={useTaskQueues(machine)}>
        {({ queues, time_ms }) =>
          queues.length > 0 ? (
            <>
              <Queues machine={machine} queues={queues} now={time_ms} />
              <OpenTasks machine={machine} queues={queues} />
            </>
          ) : (
            <Empty>
              This machine has no tasks. A state runs one with <code>invoke</code>.
            </Empty>
          )
        }
      </Loaded>
    </div>
  );
}

function OpenTasks({ machine, queues }: { machine: string; queues: TaskQueue[] }) {
  const [url, update] = useUrlState();
  const status = STATUSES.find((it) => it === url.status);
  const selected = queues.filter(({ task }) => !url.task || task === url.task);
  const total = selected
    .flatMap(({ counts }) => (status ? counts[status] : STATUSES.map((it) => counts[it])))
    .reduce((sum, count) => sum + count, 0);
  const filter = (label: string, name: string, choices: readonly string[]) => (
    <select
      aria-label={label}
      value={url[name] ?? ""}
      onChange={({ target }) => update({ [name]: target.value })}
    >
      <option value="">any {name}</option>
      {choices.map((choice) => (
        <option key={choice}>{choice}</option>
      ))}
    </select>
  );
  return (
    <Card
      title={plural(total, `${status ?? "open"} task`)}
      actions={
        <>
          {filter(
            "Task",
            "task",
            queues.map(({ task }) => task),
          )}
          {filter("Status", "status", STATUSES)}
        </>
      }
    >
      {total > 0 ? (
        <TaskTable key={`${url.task} ${status}`} {...{ machine, status, total }} task={url.task} />
      ) : (
        <Empty>A task that has ended is in the timeline of its instance.</Empty>
      )}
    </Card>
  );
}

function TaskTable(props: {
  machine: string;
  task?: string;
  status?: Task["status"];
  /** The number of matches, according to the counts of the queues. */
  total: number;
}) {
  const { machine, task, status, total } = props;
  const client = useClient();
  const now = useNow();
  const [limit, setLimit] = useState(PAGE_SIZE);
  // The list ends with the last match, so that it does not search a long queue for more.
  const count = Math.min(limit, total);
  const query = useQuery({
    queryKey: ["tasks", machine, task, status, count],
    queryFn: (context) =>
      collect(
        client.tasks.list(machine, { task, status, pageSize: PAGE_SIZE, ...readOptions(context) }),
        count,
      ),
    refetchInterval: (REFRESH_MS * limit) / PAGE_SIZE,
    placeholderData: keepPreviousData,
  });
  return (
    <Loaded query={query}>
      {(tasks) => (
        <>
          <Table
            label="Open tasks"
            columns={["Instance", "Task", "Status", "#Attempt", "Last error", "Now"]}
          >
            {tasks.map((task) => (
              <tr key={task.id}>
                <td className="clip">
                  <Link to={routes.instance(machine, task.instance)}>{task.instance}</Link>
                </td>
                <td>{task.task}</td>
                <td>
                  <StatusBadge status={task.status} />
                </td>
                <td className="number">
                  {task.attempt > 0 ? `${task.attempt} of ${task.max_attempts}` : "–"}
                </td>
                <td className="clip" title={task.error?.message}>
                  <code className="bad">{task.error?.code}</code> {task.error?.message}
                </td>
                <td className="clip">
                  {task.status === "failed" ? (
                    <Link to={routes.incidents(machine, { instance: task.instance, kind: "task" })}>
                      Show the incident
                    </Link>
                  ) : (
                    <Activity task={task} now={now} />
                  )}
                  <RunNow machine={machine} task={task} />
                </td>
              </tr>
            ))}
          </Table>
          {total > limit && (
            <button type="button" onClick={() => setLimit(2 * limit)}>
              Show more
            </button>
          )}
        </>
      )}
    </Loaded>
  );
}
