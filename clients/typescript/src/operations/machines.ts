import { keyed, path, query } from "../transport/api.js";
import type { CallOptions, MachineRef, ReadOptions, Schemas, WriteOptions } from "../types.js";
import { toJson } from "../util.js";
import { GeneratedMachines } from "./generated.js";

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

  /** Draws a machine, with the number of instances in each state. */
  async diagram(
    machine: MachineRef,
    options: ReadOptions & { format?: Schemas["DiagramFormat"]; version?: number } = {},
  ): Promise<string> {
    return this.api.text({ method: "GET", path: path`/v1/machines/${machine}/diagram` }, options);
  }

  /**
   * Runs one instance in the memory of a node, by default with the latest version. Nothing is
   * stored. Rejected steps do not throw: check `rejections`.
   *
   * @example
   * await client.machines.simulate("order", { steps: [{ event: "pay" }, { advance_ms: 60_000 }] });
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

  /** Deletes a machine. Throws `ConflictError` if it has instances. */
  async delete(machine: MachineRef, options: WriteOptions = {}) {
    return this.api.delete<Schemas["Deletion_DeletedMachine"]>(
      path`/v1/machines/${machine}`,
      options,
    );
  }

  /** Shows where `migrate` would move the instances of each older version and state. */
  async *planMigration(
    machine: MachineRef,
    options: ReadOptions = {},
  ): AsyncGenerator<Schemas["MigrationRow"], void> {
    const url = path`/v1/machines/${machine}/migration`;
    for await (const page of this.api.pages<Schemas["MigrationPlan"]>(url, options)) {
      yield* page.rows;
    }
  }

  /**
   * Migrates all instances to the latest version, in batches of 1,000. Instances that cannot be
   * migrated stay as they are: check `failed`. The timeout applies to each batch. With `version`,
   * it fails with the code `version_conflict` as soon as that is not the latest version.
   */
  async migrate(
    machine: MachineRef,
    options: CallOptions & { version?: number } = {},
  ): Promise<Migrated> {
    const { version, ...rest } = options;
    const total: Migrated = { version: 0, moved: 0, failed: 0 };
    for (let cursor: string | null | undefined; ; ) {
      const url = path`/v1/machines/${machine}/migration` + query({ cursor, version });
      const batch = await this.api.send<Schemas["MigrationBatch"]>(
        { method: "POST", path: url },
        keyed(rest),
      );
      total.version = batch.version;
      total.moved += batch.moved;
      total.failed += batch.failed;
      if (batch.failure) total.failure ??= batch.failure;
      cursor = batch.cursor;
      if (!cursor) return total;
    }
  }
}

/** The totals of a migration, and its first failure. */
export type Migrated = Pick<Schemas["MigrationBatch"], "version" | "moved" | "failed" | "failure">;
