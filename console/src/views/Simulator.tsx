import { useMutation } from "@tanstack/react-query";
import type { JsonObject, Schemas } from "quorate";
import { useState } from "react";
import { creationFields } from "../api/fields";
import { useDefinition } from "../api/queries";
import { useClient } from "../api/session";
import { EventForm, FieldInputs, Form, readFields, SubmitButton } from "../components/forms";
import { useMachineName, useUrlState } from "../components/hooks";
import { ErrorNotice, Loaded, Notice } from "../components/Notice";
import { Card } from "../components/parts";
import { StateBadges } from "../components/StateBadges";
import { Values } from "../components/Values";
import { formatDuration } from "../format";
import { Diagram } from "../map";
import { IncidentDetails, WaitingDetails } from "./incidents/details";
import { invocationsOf, Progress, UndoLog } from "./instance/Relations";
import { Records } from "./instance/Streams";
import { Timeline } from "./instance/Timeline";
import { SimulatedTask } from "./tasks/SimulatedTask";
import { TaskDetails } from "./tasks/TaskDetails";

type Script = { context: JsonObject; steps: NonNullable<Schemas["Simulate"]["steps"]> };

/** Steps through a machine. The node runs all steps again each time, and writes nothing. */
export function Simulator() {
  const [{ version }] = useUrlState();
  return (
    <div className="page">
      <Loaded query={useDefinition(useMachineName(), Number(version) || undefined)}>
        {(loaded) => <Simulation key={loaded.hash} {...loaded} />}
      </Loaded>
    </div>
  );
}

function Simulation({ machine, version, definition }: Schemas["MachineDefinition"]) {
  const client = useClient();
  const [run, setRun] = useState<{ script: Script; result: Schemas["Simulated"] }>();
  const [actor, setActor] = useState("");
  const simulate = useMutation({
    mutationFn: ({ context, steps }: Script) =>
      client.machines.simulate(machine, { steps: [{ create: context }, ...steps] }, { version }),
    onSuccess: (result, script) => setRun({ script, result }),
  });
  const fields = creationFields(definition);
  const instance = run?.result.instance;
  const steps = run?.script.steps ?? [];
  const replay = (steps: Script["steps"]) => run && simulate.mutate({ ...run.script, steps });
  const rejection = run?.result.rejections.find(({ step }) => step === steps.length);
  const timers = [instance, ...(run?.result.others ?? [])].flatMap((it) => it?.timers ?? []);
  const deadlines = timers.map(({ deadline_ms }) => deadline_ms);
  const untilTimer = Math.max(0, Math.min(...deadlines) - (run?.result.time_ms ?? 0));

  return (
    <div className="columns">
      <div className="stack">
        <Card
          title={`Step through version ${version}`}
          actions={
            run && (
              <>
                <button
                  type="button"
                  disabled={steps.length === 0}
                  onClick={() => replay(steps.slice(0, -1))}
                >
                  Undo
                </button>
                <button type="button" onClick={() => setRun(undefined)}>
                  Start over
                </button>
              </>
            )
          }
        >
          <p className="hint">The instance is simulated. Nothing is written to the cluster.</p>
          {instance ? (
            <>
              <p role="status">
                State{" "}
                <span data-testid="state">
                  <StateBadges state={instance.state} isActive={!instance.final} />
                </span>
              </p>
              <label>
                Actor, who has every role
                <input
                  value={actor}
                  onChange={(e) => setActor(e.target.value)}
                  autoComplete="off"
                />
              </label>
              <EventForm
                definition={definition}
                allowed={instance.allowed}
                verb="Send"
                isPending={simulate.isPending}
                onSubmit={(proposal) =>
                  replay([...steps, { ...proposal, actor: actor || undefined }])
                }
              />
            </>
          ) : (
            steps.length === 0 && (
              <Form
                label="Start"
                onSubmit={(values) =>
                  simulate.mutate({ context: readFields(fields, values), steps: [] })
                }
              >
                <FieldInputs fields={fields} />
                <div className="row">
                  <SubmitButton isPending={simulate.isPending}>Start</SubmitButton>
                </div>
              </Form>
            )
          )}
          {deadlines.length > 0 && (
            <div className="row">
              <button type="button" onClick={() => replay([...steps, { skip: `${untilTimer}ms` }])}>
                Skip {formatDuration(untilTimer)} to the next timer
              </button>
            </div>
          )}
          {rejection && (
            <Notice tone="danger">
              {rejection.detail} ({rejection.code})
            </Notice>
          )}
          <ErrorNotice error={simulate.error} />
        </Card>
        {run && instance?.incidents && (
          <Card title="Incidents">
            {instance.incidents.map((incident) => (
              <IncidentDetails key={incident.id} incident={incident} now={run.result.time_ms} />
            ))}
          </Card>
        )}
        {run && instance?.waiting && (
          <Card title="Waiting work">
            {instance.waiting.map((work, index) => (
              <WaitingDetails key={index} work={work} now={run.result.time_ms} />
            ))}
          </Card>
        )}
        {run && instance?.tasks && (
          <Card title="Tasks">
            {instance.tasks.map((task) => (
              <TaskDetails key={task.id} task={task} now={run.result.time_ms}>
                <SimulatedTask
                  task={task}
                  definition={definition}
                  isPending={simulate.isPending}
                  onStep={(step) => replay([...steps, step])}
                />
              </TaskDetails>
            ))}
          </Card>
        )}
        {instance && invocationsOf(instance).length > 0 && (
          <Card title="Invocations">
            {invocationsOf(instance).map((invocation) => (
              <Progress key={invocation.number} invocation={invocation} />
            ))}
          </Card>
        )}
        {instance && <UndoLog instance={instance} />}
        {run?.result.others?.map((other) => (
          <OtherInstance
            key={`${other.machine}/${other.id}`}
            instance={other}
            now={run.result.time_ms}
            isPending={simulate.isPending}
            onStep={(step) => replay([...steps, { ...step, machine: other.machine, id: other.id }])}
          />
        ))}
        {Object.entries(run?.result.streams ?? {}).map(([name, records]) => (
          <Card key={name} title={`Stream ${name}`}>
            <Records name={name} records={records} />
          </Card>
        ))}
        {run && instance && (
          <Card title="Timeline">
            <Timeline instance={instance} records={run.result.records} now={run.result.time_ms} />
          </Card>
        )}
      </div>
      <div className="stack">
        <div className="diagram-frame">
          <Diagram
            definition={definition}
            active={instance?.state}
            records={run?.result.records}
            label="Simulated state and path"
          />
        </div>
        {instance && Object.keys(instance.context).length > 0 && (
          <Card title="Context">
            <Values values={instance.context} />
          </Card>
        )}
      </div>
    </div>
  );
}

/** A child of the simulated instance, or a receiver of its messages. */
function OtherInstance(props: {
  instance: Schemas["Instance"];
  now: number;
  isPending: boolean;
  onStep: (step: Schemas["SimulationStep"]) => void;
}) {
  const { instance, now, isPending, onStep } = props;
  const definition = useDefinition(instance.machine, instance.version).data?.definition;
  return (
    <Card
      title={`${instance.machine}/${instance.id}`}
      actions={<StateBadges state={instance.state} isActive={!instance.final} />}
    >
      {definition && instance.allowed.length > 0 && (
        <EventForm
          definition={definition}
          allowed={instance.allowed}
          verb="Send"
          isPending={isPending}
          onSubmit={onStep}
        />
      )}
      {definition &&
        instance.tasks?.map((task) => (
          <TaskDetails key={task.id} task={task} now={now}>
            <SimulatedTask {...{ task, definition, isPending, onStep }} />
          </TaskDetails>
        ))}
    </Card>
  );
}
