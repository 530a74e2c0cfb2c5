import { afterEarlierSteps } from "../errors.js";
import { path } from "../transport/api.js";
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
   * if another machine names it, or its messages are on their way.
   */
  async delete(machine: MachineRef, options: WriteOptions & { force?: boolean } = {}) {
    return this.api.delete<Schemas["Deletion_DeletedMachine"]>(
      path`/v1/machines/${machine}`,
      options,
    );
  }

  /**
   * Migrates instances to the latest version, and returns the sum of all steps. The timeout applies
   * to each step, and `limit` to all together. An instance that cannot migrate stays as it is: check
   * `failed`. Fails with the code `version_conflict` if a newer version is applied meanwhile.
   *
   * @example
   * const { failed, version } = await client.machines.migrate("order", { dry_run: true });
   * if (failed === 0) await client.machines.migrate("order", { version });
   */
  async migrate(
    machine: MachineRef,
    options: CallOptions & Omit<Schemas["Migrate"], "cursor"> = {},
  ): Promise<Migrated> {
    const url = path`/v1/machines/${machine}/migration`;
    const total: Migrated = { version: 0, moved: 0, failed: 0, rows: [] };
    for (let next = {}; ; ) {
      const request = { ...options, ...next };
      const step = await this.api
        .write<Schemas["MigrationStep"]>("POST", url, request)
        .catch(afterEarlierSteps(request));
      addStep(total, step);
      const limit = options.limit == null ? undefined : options.limit - total.moved;
      if (!step.cursor || limit === 0) return total;
      next = { cursor: step.cursor, version: step.version, limit };
    }
  }
}

/** The totals of a migration. A row of instances that could not migrate has a `refusal`. */
export type Migrated = Pick<Schemas["MigrationStep"], "version" | "moved" | "failed" | "rows">;

function addStep(total: Migrated, step: Migrated): void {
  total.version = step.version;
  total.moved += step.moved;
  total.failed += step.failed;
  for (const row of step.rows) {
    const sum = total.rows.find(
      (it) => it.version === row.version && it.state === row.state && it.to === row.to,
    );
    if (!sum) {
      total.rows.push(row);
      continue;
    }
    sum.instances += row.instances;
    for (const count of ["kept", "changed", "cancelled", "started"] as const) {
      sum.items[count] += row.items[count];
    }
  }
}
