// Uses generated types. `tsc` fails on each `@ts-expect-error` that hides no error.

import { Client, inState } from "quorate";
import { expense } from "./approval.js";
import { machine1 } from "./empty.js";
import { lamp } from "./lamp.js";
import { defaultMachine } from "./nasty.js";
import { subscription } from "./subscription.js";
import { state } from "./wildcard.js";

const client = new Client();

const orders = { a: { lines: [{ sku: "nut" }] } };
await client.create(defaultMachine, {
  id: "1",
  context: { string: "", json: null, bool: null, tier: "\n\0", orders },
});
const { context } = await client.get(defaultMachine, "1");
const qty: number | undefined = context.orders.a?.lines[0]?.qty;
const unset: boolean | undefined = context.bool;
if (qty !== 1 || unset !== undefined) throw new Error(JSON.stringify(context));
await client.append(defaultMachine, "1", "context", [{ text: "hi" }]);
const { records } = await client.readStreamPage(defaultMachine, "1", "context");
if (records[0]?.item?.role !== "user") throw new Error(JSON.stringify(records));
await client.propose(defaultMachine, "1", "invoice paid", { data: { lambda: "" } });
await client.propose(defaultMachine, "1", "invoice.paid", { data: { cents: 1 } });
await client.propose(defaultMachine, "1", "invoice.sent", { data: { id: "" } });
await client.propose(defaultMachine, "1", "invoice", { data: { id: "" } });
await client.propose(defaultMachine, "1", "log.in");
await client.propose(defaultMachine, "1", "2fa");
await client.propose(defaultMachine, "1", "__proto__");
for await (const row of client.list(defaultMachine, { state: "Other" })) {
  if (row.state !== "Other.1") throw new Error(row.state);
}

await client.create(state, { id: "1" });
await client.propose(state, "1", "job.done", { data: { id: 1 } });
await client.propose(state, "1", "anything", { data: { by: "ann" } });
await client.create(machine1, { id: "1" });
await client.create(expense, { id: "1", context: { owner: "ann" } });
await client.create(subscription, { id: "1", context: { email: "ann@example.com" } });
await client.propose(subscription, "1", "card.updated", { data: { token: "t" } });

const worker = client.worker(defaultMachine, { concurrency: 1 });
worker.task("context", async (task) => console.log(task.input.from + 1));
worker.task("2nd-try", async (task) => {
  const items: number[] = task.input.items;
  if (items[0] !== 7 || task.input.flag !== undefined) throw new Error(JSON.stringify(task.input));
  return { id: task.id };
});
worker.task("input", async (task) => {
  void worker.stop();
  const { id, input, outcome, output } = task.input;
  const items: number[] = input.items;
  if (items[0] !== 7 || outcome !== "completed" || output?.id !== id) throw new Error(outcome);
});
await client.propose(defaultMachine, "1", "work");
await worker.run();
const end = await client.wait(defaultMachine, "1", { states: ["Self"], waitMs: 30_000 });
if (end.outcome !== "reached") throw new Error("a task failed");

const lit = await client.create(lamp, { id: "1", context: { tint: "cold" } });
if (!inState(lit.state, "On.Link") || inState(lit.state, "On.Link.Up")) throw new Error(lit.state);
if ((await client.count(lamp)).states["On.Link.Down"] !== 1) throw new Error("not counted");
await client.propose(lamp, "1", "ping", { expect: { state: "On.Link.Down" } });
await client.propose(lamp, "1", "update", { data: { to: "2" } });
const flasher = client.worker(lamp).task("flash", (task) => ({ installed: task.input.version }));
void client.wait(lamp, "1", { waitMs: 30_000 }).then(() => flasher.stop());
await flasher.run();
if ((await client.get(lamp, "1")).context.firmware !== "2") throw new Error("not flashed");
console.log("done");

export async function invalid(): Promise<void> {
  // @ts-expect-error
  inState(lit.state, "On.Link.Dwon");
  // @ts-expect-error
  lit.state === "On.Link.Up";
  // @ts-expect-error
  await client.create(lamp, { context: { firmware: "2" } });
  // @ts-expect-error
  worker.task("contxt", async () => {});
  // @ts-expect-error
  worker.task("context", async (task) => console.log(task.input.form));
  // @ts-expect-error
  worker.task("2nd-try", async () => ({ idd: "" }));
  // @ts-expect-error
  worker.task("2nd-try", async () => ({ id: "", size: "xl" }));
  // @ts-expect-error
  worker.task("2nd-try", async () => {});
  // @ts-expect-error
  worker.task("input", async (task) => console.log(task.input.output.id));
  // @ts-expect-error
  worker.task("input", async (task) => console.log(task.input.outcome === "not_started"));
  // @ts-expect-error
  client.worker(machine1).task("any", async () => {});
  // @ts-expect-error
  await client.propose(defaultMachine, "1", "send.rejected");
  // @ts-expect-error
  await client.append(defaultMachine, "1", "class", ["1"]);
  // @ts-expect-error
  await client.propose(subscription, "1", "cancle");
  // @ts-expect-error
  await client.propose(defaultMachine, "1", "invoices.sent", { data: { id: "" } });
  // @ts-expect-error
  await client.propose(machine1, "1", "any");
  // @ts-expect-error
  await client.propose(subscription, "1", "card.updated", { data: { tokens: "t" } });
  // @ts-expect-error
  await client.propose(subscription, "1", "card.updated");
  // @ts-expect-error
  await client.propose(defaultMachine, "1", "invoice.sent", { data: { cents: 1 } });
  // @ts-expect-error
  client.list(subscription, { state: "Billing.Past" });
  // @ts-expect-error
  (await client.get(subscription, "1")).state === "Billing";
  // @ts-expect-error
  await client.create(subscription, { context: { email: "", acount: "" } });
  // @ts-expect-error
  await client.create(subscription, { context: { card: "" } });
  // @ts-expect-error
  await client.create(subscription, { context: { email: "", failures: null } });
  // @ts-expect-error
  await client.create(defaultMachine, { context: { string: "", json: 1, tier: "2nd" } });
  // @ts-expect-error
  (await client.get(subscription, "1")).context.emial;
}
