// One open task with its attempts, as the instance page and the simulator show it.

import type { Schemas } from "quorate";
import type { ReactNode } from "react";
import type { Task } from "../../api/tasks";
import { Age } from "../../components/Age";
import type { Tone } from "../../components/Notice";
import { Badge, Scroll } from "../../components/parts";
import { Values } from "../../components/Values";
import { formatDuration, formatTime } from "../../format";

const TONES: Partial<Record<Task["status"], Tone>> = {
  running: "accent",
  scheduled: "warn",
  cancelling: "warn",
  failed: "danger",
};

export function StatusBadge({ status }: Pick<Task, "status">) {
  return <Badge tone={TONES[status]}>{status}</Badge>;
}

/** What a task is doing or waiting for at the time `now`. */
export function Activity({ task, now }: { task: Task; now: number }) {
  switch (task.status) {
    case "ready":
      // Not the age of its instance: a task is ready anew for each attempt.
      return (
        <>
          ready for <Age since={task.ready_ms ?? task.created_ms} now={now} />
          {task.suspect && ", as a suspect"}
        </>
      );
    case "scheduled":
      return `next attempt in ${formatDuration((task.ready_ms ?? now) - now)}`;
    case "running":
      return (
        <>
          on {task.worker} for <Age since={task.started_ms ?? now} now={now} />
        </>
      );
    case "cancelling":
      return `waiting for the worker ${task.worker} to stop`;
    case "failed":
      return "waiting for an operator";
  }
}

export function TaskDetails(props: { task: Task; now: number; children?: ReactNode }) {
  const { task, now } = props;
  const facts = Object.entries({
    id: task.id,
    version: task.version,
    key: task.key || undefined,
    priority: task.priority || undefined,
    lease:
      task.lease_expires_ms &&
      `ends in ${formatDuration(task.lease_expires_ms - now)} unless renewed`,
    progress: task.progress,
    "reported output": task.output,
  }).filter(([, value]) => value != null);
  return (
    <article className="task" aria-label={`Task ${task.task}`}>
      <div className="row">
        <h3>{task.task}</h3>
        <StatusBadge status={task.status} />
        <span className="hint">
          {task.attempt > 0 && `attempt ${task.attempt} of ${task.max_attempts} · `}
          <Activity task={task} now={now} />
        </span>
      </div>
      {task.error && <TaskError error={task.error} />}
      <Values values={Object.fromEntries(facts)} />
      <Attempts summary="Recent attempts" attempts={task.attempts} />
      {props.children}
    </article>
  );
}

export function TaskError({ error }: { error: Schemas["TaskError"] }) {
  return (
    <div className="break">
      <code className="bad">{error.code}</code> {error.message}
      {error.stack && (
        <details>
          <summary>Stack trace</summary>
          <Scroll label="Stack trace" className="source">
            <pre>{error.stack}</pre>
          </Scroll>
        </details>
      )}
    </div>
  );
}

/** The attempts that have ended, newest first, below `children`. */
export function Attempts(props: {
  summary: string;
  attempts: Schemas["Attempt"][];
  isOpen?: boolean;
  children?: ReactNode;
}) {
  if (props.attempts.length === 0 && !props.children) return null;
  const items = props.attempts.map((attempt, index) => (
    <li key={index}>
      Attempt {attempt.attempt} {attempt.outcome} after{" "}
      {formatDuration(attempt.ended_ms - attempt.started_ms)}{" "}
      <span className="hint">
        on {attempt.worker}, {formatTime(attempt.ended_ms)}
      </span>
      {attempt.error && <TaskError error={attempt.error} />}
    </li>
  ));
  return (
    <details open={props.isOpen}>
      <summary>{props.summary}</summary>
      {props.children}
      <ul className="plain">{items.reverse()}</ul>
    </details>
  );
}
