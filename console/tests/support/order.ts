import type { Cluster } from "./cluster";

let applied = 0;

export const orderDefinition = (machine: string, version = 1) => ({
  format: 1,
  machine,
  version,
  initial: "New",
  context: {
    customer: { type: "string" },
    cents: { type: "int", default: 500 },
    tracking: { type: "string", optional: true },
  },
  events: {
    pay: { payload: { cents: { type: "int" } } },
    ship: { payload: { tracking: { type: "string" } } },
  },
  states: {
    New: {
      on: { pay: { target: "Paid", guard: "event.cents == ctx.cents" }, cancel: "Cancelled" },
      timeout: version === 1 ? "2h" : "3h",
      onTimeout: "Cancelled",
    },
    Paid: { on: { ship: { target: "Shipped", assign: { tracking: "event.tracking" } } } },
    Shipped: { type: "final" },
    Cancelled: { type: "final" },
  },
});

/** Defines an order machine under a new name, with an instance for each id, and returns the name. */
export async function orders({ client }: Cluster, ...ids: string[]): Promise<string> {
  const machine = `order${++applied}`;
  await client.apply(machine, orderDefinition(machine));
  const lines = ids.map((id, index) => ({ machine, id, context: { customer: `c${index % 3}` } }));
  await client.proposeAll(lines);
  return machine;
}

/** The ids `prefix000`, `prefix001` and so on. */
export const numbered = (prefix: string, count: number) =>
  Array.from({ length: count }, (_, index) => prefix + String(index).padStart(3, "0"));
