import { useQuery } from "@tanstack/react-query";
import type { Schemas } from "quorate";
import { useState } from "react";
import { readOptions } from "../../api/health";
import { useClient, useRole } from "../../api/session";
import { Loaded } from "../../components/Notice";
import { Card } from "../../components/parts";
import { Values } from "../../components/Values";
import { type Resolution, ResolveButtons, ResolveDialog } from "../tasks/ResolveDialog";
import { TaskDetails } from "../tasks/TaskDetails";

/** The open tasks of an instance, if it has any. */
export function InstanceTasks({ instance, now }: { instance: Schemas["Instance"]; now: number }) {
  const { machine, tasks = [] } = instance;
  const isOperator = useRole("operator", machine);
  const [resolution, setResolution] = useState<Resolution>();
  return (
    <>
      {tasks.length > 0 && (
        <Card title="Tasks">
          {tasks.map((task) => (
            <TaskDetails key={task.id} task={task} now={now}>
              <Input machine={machine} id={task.id} />
              {isOperator && task.status === "failed" && (
                <ResolveButtons name={task.task} only={task} onChoose={setResolution} />
              )}
            </TaskDetails>
          ))}
        </Card>
      )}
      {resolution && (
        <ResolveDialog {...resolution} machine={machine} onClose={() => setResolution(undefined)} />
      )}
    </>
  );
}

/** An input can be as large as a context, so it is read only when it is opened. */
function Input({ machine, id }: { machine: string; id: string }) {
  const client = useClient();
  const [isOpen, setOpen] = useState(false);
  const query = useQuery({
    queryKey: ["task", machine, id],
    queryFn: (context) => client.tasks.get(machine, id, readOptions(context)),
    enabled: isOpen,
  });
  return (
    <details onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>Input</summary>
      {isOpen && <Loaded query={query}>{({ input }) => <Values values={input ?? {}} />}</Loaded>}
    </details>
  );
}
