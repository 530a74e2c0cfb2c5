import { path } from "../transport/api.js";
import type { JsonObject, MachineRef, ReadOptions, Schemas } from "../types.js";
import { GeneratedIncidents } from "./generated.js";
import { type BulkJob, type JobOptions, runJob } from "./jobs.js";

/** The options of `incidents.list`. An incident must match all fields of the filter. */
export type IncidentListOptions = ReadOptions &
  Schemas["IncidentFilter"] & {
    /** The number of incidents to fetch at a time, at most 1,000. */
    pageSize?: number | undefined;
  };

/** Selects incidents: up to 1,000 `ids`, or those that match `filter`. The filter `{}` selects all. */
export type RepairOptions = JobOptions &
  ({ ids: number[] } | { filter: Schemas["IncidentFilter"] });

/**
 * Incidents and waiting work: `client.incidents`.
 *
 * `retry`, `resolve` and `discard` need the role `operator`. They start a bulk job, and wait until
 * it has ended. An incident that cannot be repaired does not make them throw: check `failed`.
 */
export class Incidents extends GeneratedIncidents {
  /** Yields the matching incidents of a machine, oldest first, with automatic pagination. */
  async *list(
    machine: MachineRef,
    { pageSize, ...rest }: IncidentListOptions = {},
  ): AsyncGenerator<Schemas["Incident"], void> {
    const parameters = { ...rest, limit: pageSize };
    const url = path`/v1/machines/${machine}/incidents`;
    for await (const page of this.api.pages<Schemas["IncidentList"]>(url, parameters)) {
      yield* page.incidents;
    }
  }

  /** Reads one page of `list`. The first page also has the causes of all incidents of the machine. */
  async listPage(
    machine: MachineRef,
    { pageSize, ...rest }: IncidentListOptions & { cursor?: string | undefined } = {},
  ): Promise<Schemas["IncidentList"]> {
    const url = path`/v1/machines/${machine}/incidents`;
    return this.api.get<Schemas["IncidentList"]>(url, rest, { limit: pageSize });
  }

  /**
   * Yields the work that resumes automatically once its transient `reason` clears, oldest first.
   */
  async *waiting(
    machine: MachineRef,
    options: ReadOptions = {},
  ): AsyncGenerator<Schemas["WaitingWork"], void> {
    const url = path`/v1/machines/${machine}/waiting`;
    for await (const page of this.api.pages<Schemas["WaitingList"]>(url, options)) {
      yield* page.waiting;
    }
  }

  /**
   * Retries the work. A task receives a fresh set of attempts. Work that has been done is repeated
   * only with `rerun`, and only `input` changes the input of a task or a child.
   *
   * @example
   * await client.incidents.retry("checkout", { filter: { name: "charge", code: "timeout" } });
   */
  async retry(
    machine: MachineRef,
    options: RepairOptions & Pick<Schemas["RepairIncidents"], "rerun" | "input">,
  ): Promise<BulkJob> {
    return this.#repair(machine, "retry", options);
  }

  /** Completes tasks or children with `output`, which defaults to `{}`, without running them. */
  async resolve(
    machine: MachineRef,
    options: RepairOptions & { output?: JsonObject | undefined },
  ): Promise<BulkJob> {
    return this.#repair(machine, "resolve", options);
  }

  /** Discards the work, unless an instance would then wait forever. */
  async discard(machine: MachineRef, options: RepairOptions): Promise<BulkJob> {
    return this.#repair(machine, "discard", options);
  }

  #repair(machine: MachineRef, action: Schemas["RepairAction"], options: RepairOptions) {
    const request = { ...options, action };
    return runJob(this.api, path`/v1/machines/${machine}/incidents/repair`, request);
  }
}
