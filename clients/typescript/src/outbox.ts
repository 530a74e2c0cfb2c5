import {
  type EventName,
  type Field,
  type MachineRef,
  type MachineTypes,
  nameOf,
  type OptionsParameter,
} from "./types.js";
import { toJson } from "./util.js";

/** A connection to PostgreSQL, such as a `Client` or a `PoolClient` of node-postgres. */
export interface Queryable {
  query(text: string, values: (string | null)[]): Promise<{ rows: unknown[] }>;
}

/** With `create`, a missing instance is first created, with `context`. */
type OrCreate<T extends MachineTypes> =
  | { create: true; context?: T["input"] | undefined }
  | { create?: false | undefined; context?: never };

/**
 * Changes an instance in the same PostgreSQL transaction as your own tables. It inserts a row into
 * the outbox, and once you commit, the connector `quorate-postgres` applies that exactly once.
 *
 * The methods return the id of the row, whose `status` and `outcome` the connector sets later. They
 * throw the errors of the connection.
 *
 * @example
 * await connection.query("BEGIN");
 * await connection.query("UPDATE invoices SET paid = true WHERE id = $1", [42]);
 * await new Outbox(connection).propose("order", "42", "pay", { data: { amount: 30 } });
 * await connection.query("COMMIT");
 */
export class Outbox {
  readonly #connection: Queryable;
  readonly #insert: string;

  /** Pass the connection of your transaction, and not a pool. `schema` is that of the connector. */
  constructor(connection: Queryable, { schema = "quorate" }: { schema?: string | undefined } = {}) {
    this.#connection = connection;
    this.#insert = `INSERT INTO "${schema.replaceAll('"', '""')}".outbox
      (machine, instance_id, event, data, context) VALUES ($1, $2, $3, $4, $5) RETURNING id::text`;
  }

  /** Creates an instance. */
  create<T extends MachineTypes = MachineTypes>(
    machine: MachineRef<T>,
    options: NoInfer<{ id: string } & Field<"context", T["input"]>>,
  ): Promise<string>;
  async create(machine: MachineRef, { id, context }: { id: string; context?: unknown }) {
    return this.#add(machine, id, null, undefined, context);
  }

  /** Proposes an event. */
  propose<T extends MachineTypes = MachineTypes, E extends EventName<T> = EventName<T>>(
    machine: MachineRef<T>,
    id: string,
    event: E,
    ...options: OptionsParameter<NoInfer<OrCreate<T> & Field<"data", T["events"][E]>>>
  ): Promise<string>;
  async propose(
    machine: MachineRef,
    id: string,
    event: string,
    options: { data?: unknown; create?: boolean | undefined; context?: unknown } = {},
  ) {
    // The connector treats the context of a proposal as the request to create the instance.
    const context = options.create ? (options.context ?? {}) : undefined;
    return this.#add(machine, id, event, options.data, context);
  }

  async #add(machine: MachineRef, id: string, event: string | null, ...objects: unknown[]) {
    const texts = objects.map((value) => (value === undefined ? null : toJson(value)));
    const { rows } = await this.#connection.query(this.#insert, [
      nameOf(machine),
      id,
      event,
      ...texts,
    ]);
    return (rows[0] as { id: string }).id;
  }
}
