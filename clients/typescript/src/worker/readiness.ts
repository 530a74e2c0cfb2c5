// The requests with which a worker of several machines waits for tasks. A long poll for one machine
// would keep its slots from the others.

import type { Transport } from "../transport/transport.js";
import type { Schemas } from "../types.js";
import { type MachineOwner, type MachineRun, POLL_WAIT_MS } from "./machine-run.js";
import { Requests, WorkerRequest } from "./requests.js";

/** Keeps each machine that is not ready in an open request. */
export class Readiness {
  readonly #machines: ReadonlyMap<string, MachineRun>;
  readonly #owner: MachineOwner;
  readonly #requests: Requests;

  constructor(
    transport: Transport,
    machines: ReadonlyMap<string, MachineRun>,
    owner: MachineOwner,
  ) {
    this.#machines = machines;
    this.#owner = owner;
    this.#requests = new Requests(transport, "/v1/tasks", (error) => owner.warn(error));
  }

  /** Sends a request for the machines that are in none. With `merge`, it has the others too. */
  update(merge = false): void {
    const idle = [...this.#machines.values()].filter((machine) => !machine.isReady);
    const missing = idle.filter((machine) => !machine.wait);
    if (missing.length > 0 && !this.#owner.stopping.aborted)
      void this.#wait(merge ? idle : missing);
  }

  /** Never rejects. */
  async #wait(machines: MachineRun[]): Promise<void> {
    const { id: worker, key, stopping } = this.#owner;
    const tasks = Object.fromEntries(machines.map((it) => [it.name, [...it.handlers.keys()]]));
    const request = new WorkerRequest("ready", JSON.stringify({ worker, key, machines: tasks }));
    for (const machine of machines) machine.wait = request;
    try {
      const found = await this.#requests.send<Schemas["ReadyMachines"]>(
        request,
        stopping,
        POLL_WAIT_MS,
      );
      const ready = new Set(found.ready);
      const unknown = new Set(found.unknown_machines);
      const unknownTasks = new Map(Object.entries(found.unknown_tasks ?? {}));
      for (const machine of machines) {
        machine.isReady ||= ready.has(machine.name);
        // A later wait or a poll supersedes the unknown names, which date from the start.
        if (machine.wait !== request) continue;
        machine.wait = undefined;
        if (machine.isReady) continue;
        if (unknown.has(machine.name)) machine.setUnknownMachine();
        else machine.setUnknownTasks(unknownTasks.get(machine.name) ?? []);
      }
      this.update(ready.size === 0);
    } catch (error) {
      if (!stopping.aborted) this.#owner.fail(error);
    }
    this.#owner.onResponse();
  }
}
