import { path } from "../transport/api.js";
import type { MachineRef, Params, ReadOptions, Schemas, WriteOptions } from "../types.js";
import { toJson } from "../util.js";
import { GeneratedMachines } from "./generated.js";
import { type BulkJob, type JobOptions, runJob } from "./jobs.js";

/** The definitions of a cluster: `client.machines`. To upload one, call `client.apply`. */
export class Machines extends GeneratedMachines {
  /** Yields all machines that the caller may read. */
  async *list(options: ReadOptions = {}): AsyncGenerator<Schemas["MachineSummary"], void> {
    for await (const page of this.api.pages<Schemas["MachineList"]>("/v1/machines", options)) {
      yield* page.machines;
    }
  }

  /** Returns a definition in canonical form, by default the latest version. */
  async get(
    machine: MachineRef,
    options: ReadOptions & { version?: number } = {},
  ): Promise<Schemas["MachineDefinition"]> {
    return this.api.get<Schemas["MachineDefinition"]>(path`/v1/machines/${machine}`, options);
  }

  /**
   * Runs one instance in the memory of a node, by default with the latest version. Nothing is
   * stored. Rejected steps do not throw: check `rejections`.
   *
   * @example
   * await client.machines.simulate("order", { steps: [{ event: "pay" }, { skip: "1m" }] });
   */
  async simulate(
    machine: MachineRef,
    body: Schemas["Simulate"],
    options: ReadOptions & { version?: number | undefined } = {},
  ): Promise<Schemas["Simulated"]> {
    const url = path`/v1/machines/${machine}/simulate`;
    const request = { method: "POST", path: url, body: toJson(body) } as const;
    return this.api.send<Schemas["Simulated"]>(request, options);
  }

  /**
   * Deletes a machine. Throws `ConflictError` if it has instances. Without `force`, it also throws
   * if another machine refers to it, or its messages are still in flight.
   */
  async delete(machine: MachineRef, options: WriteOptions & { force?: boolean } = {}) {
    return this.api.delete<Schemas["Deletion_DeletedMachine"]>(
      path`/v1/machines/${machine}`,
      options,
    );
  }

  /**
   * Starts a bulk job that migrates instances to the latest version, and waits until it has ended.
   * An instance that cannot migrate stays as it is: check `failed`. The job fails if a newer version
   * is applied meanwhile.
   *
   * @example
   * const { failed, version } = await client.machines.migrate("order", { dry_run: true });
   * if (failed === 0) await client.machines.migrate("order", { version });
   */
  async migrate(
    machine: MachineRef,
    options: JobOptions &
      Omit<Schemas["Migrate"], "cursor" | "params"> & { params?: Params | undefined } = {},
  ): Promise<BulkJob> {
    return runJob(this.api, path`/v1/machines/${machine}/migration`, options);
  }
}
