import {
  type MachineRef,
  type MachineTypes,
  nameOf,
  type StreamsOf,
  type TaskName,
} from "../types.js";
import type { Dispatcher } from "./dispatcher.js";
import type { Handler, Task } from "./task.js";

/** The options of `client.worker`. */
export interface WorkerOptions {
  /**
   * The maximum number of tasks that the worker runs concurrently, across all machines. Defaults to
   * 10.
   */
  concurrency?: number | undefined;
  /** The prefix of the worker's id, which operators see. Defaults to the name of the host. */
  name?: string | undefined;
  /** Runs only the tasks that have this key. */
  key?: string | undefined;
  /** How long `stop` lets handlers finish, in milliseconds. Defaults to 30 s. */
  stopTimeoutMs?: number | undefined;
  /**
   * Called for failed handlers, lost leases, outages, and machines or tasks that do not exist. None
   * of these stops the worker. Defaults to `console.error`.
   */
  onError?: ((error: unknown, task?: Task) => void) | undefined;
}

/** Runs the tasks of one or several machines. `client.worker` returns one. */
export class Worker<T extends MachineTypes = MachineTypes> {
  /** Identifies this worker in tasks and histories: `NAME:PID:RANDOM`. */
  readonly id: string;
  readonly #dispatcher: Dispatcher;
  readonly #machine: string;

  constructor(dispatcher: Dispatcher, machine: string) {
    this.id = dispatcher.id;
    this.#dispatcher = dispatcher;
    this.#machine = machine;
  }

  /**
   * Returns a view of this worker whose `task` sets handlers for another machine.
   *
   * All machines share the worker's id, options and slots, and its `run` and `stop`. A free slot
   * goes to the machine that uses the fewest, among those that have a task ready.
   *
   * @example
   * await client.worker(order).task("charge", charge).machine(parcel).task("ship", ship).run();
   */
  machine<Other extends MachineTypes = MachineTypes>(machine: MachineRef<Other>): Worker<Other> {
    return new Worker(this.#dispatcher, nameOf(machine));
  }

  /**
   * Sets the handler of a task. It returns the output, or throws: `PermanentError` to fail without
   * a retry, `Release` to requeue the task, and `TaskError` or anything else to have it retried.
   *
   * Throws `TypeError` if the task has a handler already, or if the worker has started.
   */
  task<Name extends TaskName<T>>(
    name: Name,
    handler: Handler<T["tasks"][Name], StreamsOf<T>>,
  ): this {
    if (typeof handler !== "function") throw new TypeError("expected a name and a function");
    this.#dispatcher.addHandler(this.#machine, name, handler as Handler);
    return this;
  }

  /**
   * Runs until `stop` is called or `signal` is aborted, and resolves when the worker has stopped.
   * It retries through outages, and waits for machines and tasks that do not exist yet. A worker
   * runs only once.
   *
   * Stops and throws a `QuorateError` after a permanent error, as when the credentials are refused.
   */
  run({ signal }: { signal?: AbortSignal | undefined } = {}): Promise<void> {
    return this.#dispatcher.run(signal);
  }

  /**
   * Shuts down gracefully: accepts no more tasks, releases those that have not started, and
   * resolves when the handlers have returned and the cluster has their outcomes.
   *
   * After `stopTimeoutMs` the handlers are cancelled, and the attempt of one that then throws fails
   * with `outcome_unknown`, unless the error is permanent. Five seconds later the worker gives up,
   * and the remaining leases expire.
   */
  stop(): Promise<void> {
    return this.#dispatcher.stop();
  }
}
