import { keyed, path, query, split } from "../transport/api.js";
import type { CallOptions, MachineRef, ReadOptions, Schemas, WriteOptions } from "../types.js";
import { checkDuration, toJson } from "../util.js";
import { GeneratedTasks } from "./generated.js";
import { type BulkJob, type JobOptions, runJob } from "./jobs.js";

/** The options of `poll`. */
export interface PollOptions extends WriteOptions, Omit<Schemas["Poll"], "key"> {
  /** Only tasks that have this key. (`key` is the idempotency key of the call.) */
  taskKey?: string | undefined;
  /** How long to wait for a task, in milliseconds. Defaults to 0. A poll with reports never waits. */
  waitMs?: number | undefined;
}

/**
 * Tasks and their queues: `client.tasks`. The first five methods are the protocol of a worker; most
 * programs use `client.worker` instead.
 */
export class Tasks extends GeneratedTasks {
  /**
   * Applies `reports`, and then leases up to `max` tasks. It may return without a task before
   * `waitMs` has passed. Throws `NotFoundError` if the machine has no task with one of the names.
   *
   * @example
   * const { tasks } = await client.tasks.poll("jobs", { worker: "me", tasks: ["process"] });
   */
  async poll(machine: MachineRef, options: PollOptions): Promise<Schemas["Polled"]> {
    const { waitMs = 0, taskKey, ...rest } = options;
    const { call, fields } = split(rest);
    const { transport } = this.api;
    return transport.json<Schemas["Polled"]>(transport.begin(keyed(call), waitMs), {
      method: "POST",
      path: path`/v1/machines/${machine}/tasks/poll` + waitQuery(waitMs),
      body: toJson({ ...fields, key: taskKey }),
      waitMs,
    });
  }

  /**
   * Completes, fails or releases up to 1,000 tasks. A report that is not applied does not throw:
   * check each result, and send those that are `unprocessed` again.
   */
  async report(
    machine: MachineRef,
    reports: Schemas["Report"][],
    options: WriteOptions = {},
  ): Promise<Schemas["ReportResult"][]> {
    const url = path`/v1/machines/${machine}/tasks/report`;
    return (await this.api.write<Schemas["Reported"]>("POST", url, options, { reports })).results;
  }

  /** Renews up to 10,000 leases, records their progress, and returns the status of each. */
  async renew(
    machine: MachineRef,
    leases: Schemas["Renewal"][],
    options: WriteOptions = {},
  ): Promise<Schemas["RenewalResult"][]> {
    const url = path`/v1/machines/${machine}/tasks/renew`;
    return (await this.api.write<Schemas["Renewed"]>("POST", url, options, { leases })).leases;
  }

  /** Returns the machines for which a poll could start a task: once there is one, or after `waitMs`. */
  async waitForTasks(
    options: CallOptions &
      Omit<Schemas["WaitForTasks"], "key"> &
      Pick<PollOptions, "taskKey" | "waitMs">,
  ): Promise<Schemas["ReadyMachines"]> {
    const { waitMs = 0, taskKey, ...rest } = options;
    const { call, fields } = split(rest);
    const { transport } = this.api;
    return transport.json<Schemas["ReadyMachines"]>(transport.begin(call, waitMs), {
      method: "POST",
      path: `/v1/tasks/ready${waitQuery(waitMs)}`,
      body: toJson({ ...fields, key: taskKey }),
      waitMs,
      isRead: true,
    });
  }

  /**
   * Returns the leases of a worker whose tasks are cancelled: as soon as one of them is not in
   * `known`, which is the previous result, or else after `waitMs`.
   */
  async waitForCancellations(
    machine: MachineRef,
    options: CallOptions & Schemas["WaitForCancellations"] & { waitMs?: number | undefined },
  ): Promise<string[]> {
    const { waitMs = 0, ...rest } = options;
    const { call, fields } = split(rest);
    const { transport } = this.api;
    const response = await transport.json<Schemas["Cancellations"]>(transport.begin(call, waitMs), {
      method: "POST",
      path: path`/v1/machines/${machine}/tasks/cancellations` + waitQuery(waitMs),
      body: toJson(fields),
      waitMs,
      isRead: true,
    });
    return response.leases;
  }

  /** Yields the open tasks of a machine without their inputs, with automatic pagination. */
  async *list(
    machine: MachineRef,
    options: ReadOptions & {
      task?: string | undefined;
      status?: Schemas["TaskStatus"] | undefined;
      pageSize?: number | undefined;
    } = {},
  ): AsyncGenerator<Schemas["Task"], void> {
    const { pageSize, ...rest } = options;
    const parameters = { ...rest, limit: pageSize };
    const url = path`/v1/machines/${machine}/tasks`;
    for await (const page of this.api.pages<Schemas["TaskList"]>(url, parameters))
      yield* page.tasks;
  }

  /** Reads an open task with its input. Throws `NotFoundError` if it has ended. */
  async get(machine: MachineRef, id: string, options: ReadOptions = {}): Promise<Schemas["Task"]> {
    return this.api.get<Schemas["Task"]>(path`/v1/machines/${machine}/tasks/${id}`, options);
  }

  /**
   * Operators only: pauses or resumes a task queue, or overrides the limits of its definition.
   * `overrides` replaces all earlier ones, so `{}` removes them.
   */
  async updateQueue(
    machine: MachineRef,
    task: string,
    options: WriteOptions & Schemas["UpdateTaskQueue"],
  ): Promise<void> {
    await this.api.write("PATCH", path`/v1/machines/${machine}/task-queues/${task}`, options);
  }

  /**
   * Starts a bulk job that immediately retries all tasks in backoff, and waits until it has ended.
   */
  async retryAll(
    machine: MachineRef,
    options: JobOptions & Pick<Schemas["RetryAllTasks"], "task"> = {},
  ): Promise<BulkJob> {
    return runJob(this.api, path`/v1/machines/${machine}/tasks/retry-all`, options);
  }
}

function waitQuery(waitMs: number): string {
  return checkDuration("waitMs", waitMs) > 0 ? query({ wait: `${Math.ceil(waitMs)}ms` }) : "";
}
