// Checks of the types. Compiling this file is the test; nothing runs it.

import type { Client, Machine, Task } from "quorate";
import { type JobsState, jobs } from "../examples/jobs.js";

declare const client: Client;
declare const order: Machine<{
  state: "Open.New" | "Open.Paid" | "Closed";
  parent: "Open";
  events: { pay: { amount: number }; [event: `note.${string}`]: Record<string, unknown> };
  context: Record<string, never>;
  input: Record<string, never>;
  tasks: {
    charge: { input: { cents: number }; output: { id: string } };
    notify: { input: { to: string }; output: { note?: string } };
  };
}>;
const context = { payload: "hello" };

// Names need no types.
await client.create("any");
await client.propose("any", "1", "event", { data: { any: 1 } });
await client.bulk("any", { all: true, delete: true });
client.worker("any").task("any", (task) => task.input.any);

await client.create(order);
await client.create(jobs, { context });
// @ts-expect-error: the context is required
await client.create(jobs);
// @ts-expect-error: unknown field
await client.create(jobs, { context: { payload: "hello", urgency: 1 } });

await client.propose(jobs, "1", "cancel");
await client.propose(order, "1", "pay", { data: { amount: 1 }, expect: { state: "Open.New" } });
await client.propose(order, "1", "note.added");
// @ts-expect-error: misspelt event
await client.propose(jobs, "1", "cancle");
// @ts-expect-error: the payload is required
await client.propose(order, "1", "pay");
// @ts-expect-error: a wrong payload
await client.propose(order, "1", "pay", { data: { at: 1 } });
// @ts-expect-error: unknown state
await client.propose(jobs, "1", "cancel", { expect: { state: "Waiting" } });
// @ts-expect-error: unknown state
await client.proposeTo(jobs, "1", "Waiting");
// @ts-expect-error: misspelt event
await client.bulk(jobs, { all: true, event: "cancle" });

client.list(order, { state: "Open" });
// @ts-expect-error: unknown state
client.list(order, { state: "Shut" });
client.list(order, { order_by: "ctx.cents desc", params: { since: new Date(), ids: ["1"] } });
// @ts-expect-error: a parameter needs a value
client.list(order, { params: { tenant: undefined } });
// @ts-expect-error: unknown state
await client.watch({ machine: order, state: "Shut" });
// @ts-expect-error: unknown state
await client.wait(order, "1", { states: ["Shut"] });

// Each step has the types of its own machine.
await client.transact([
  { machine: jobs, context },
  { machine: order, id: "1", event: "pay", data: { amount: 1 } },
  { machine: "any", id: "1", event: "event" },
]);
await client.transact([
  { machine: order, id: "1", to: "Closed" },
  // @ts-expect-error: the event of another machine
  { machine: jobs, id: "1", event: "pay", data: { amount: 1 } },
]);
await client.proposeAll(["1"].map((id) => ({ machine: jobs, id, event: "cancel" })));
// @ts-expect-error: misspelt event
await client.proposeAll(["1"].map((id) => ({ machine: jobs, id, event: "cancle" })));
// @ts-expect-error: the context is required
await client.proposeAll([{ machine: jobs }]);

await client.proposeAll(new Set([{ machine: jobs, context }]));
await client.proposeAll(new Set([{ machine: "any" }]).values());
// @ts-expect-error: the context is required
await client.proposeAll(new Set([{ machine: jobs }]));

// Results.
for await (const job of client.list(jobs, { context: true })) job.context.payload satisfies string;
// @ts-expect-error: a list has no contexts by default
for await (const job of client.list(jobs)) job.context.payload;
(await client.get(jobs, "1")).state satisfies JobsState;
(await client.get(jobs, "1")).context.payload satisfies string;
(await client.count(jobs)).states.Done satisfies number;
for await (const change of await client.watch({ machine: jobs })) {
  if (change.outcome === "committed") change.to satisfies JobsState;
  if (change.outcome === "committed") change.id satisfies string;
  // @ts-expect-error: not every change has a target
  change.to;
}

// Each handler has the types of its own task.
client.worker(jobs).task("process", async (task) => void (task.input.payload satisfies string));
const worker = client.worker(order);
worker.task("charge", async (task) => ({ id: task.input.cents.toFixed() }));
worker.task("notify", async (task: Task) => console.log(task.id));
// A task without an output may return anything.
worker.machine(jobs).task("process", (task) => fetch(task.input.payload));
// @ts-expect-error: the task of another machine
worker.machine(jobs).task("charge", () => ({ id: "1" }));
// @ts-expect-error: misspelt task
worker.task("chrage", () => ({ id: "1" }));
// @ts-expect-error: the input of another task
worker.task("charge", (task) => ({ id: task.input.to }));
// @ts-expect-error: a wrong output
worker.task("charge", async () => ({ id: 1 }));
// @ts-expect-error: this output is required
worker.task("charge", async () => {});

await client.transact([{ machine: order, complete: { lease: "l", output: { id: "1" } } }]);
// @ts-expect-error: a wrong output
await client.transact([{ machine: order, complete: { lease: "l", output: { id: 1 } } }]);

(await client.getMany(jobs, ["1"]))[0]?.context.payload satisfies string | undefined;
(await client.createAndWait(jobs, { context, states: ["Done"] })).write.id satisfies string;
await client.proposeAndWait(order, "1", "pay", { data: { amount: 1 }, waitMs: 1 });
// @ts-expect-error: the context is required
await client.createAndWait(jobs);
// @ts-expect-error: there is no such state
await client.proposeAndWait(jobs, "1", "cancel", { states: ["Waiting"] });

declare const chat: Machine<{
  state: "Open";
  parent: never;
  events: { close: Record<string, unknown> };
  context: Record<string, never>;
  input: Record<string, never>;
  tasks: { answer: { input: { length: number }; output: unknown } };
  streams: {
    tokens: { item: string; input: string };
    notes: { item: { pinned: boolean }; input: { pinned?: boolean } };
  };
}>;

await client.append(chat, "1", "notes", [{}]);
// @ts-expect-error: misspelt stream
await client.append(chat, "1", "note", [{}]);
// @ts-expect-error: an item of another stream
await client.append(chat, "1", "tokens", [{}]);
await client.transact([{ machine: chat, id: "1", stream: "tokens", items: ["a"] }]);
// @ts-expect-error: a wrong item
await client.proposeAll([{ machine: chat, id: "1", stream: "tokens", items: [1] }]);
for await (const record of client.readStream(chat, "1", "notes")) {
  // @ts-expect-error: the end of an attempt has no item
  record.item.pinned;
  if (!record.ended) record.item.pinned satisfies boolean;
}
client.worker(chat).task("answer", (task) => task.append("tokens", ["a"]));
// @ts-expect-error: a wrong item
client.worker(chat).task("answer", (task) => task.append("tokens", [1]));
// A handler need not name the streams of its machine.
client.worker(chat).task("answer", (task: Task<{ length: number }>) => task.input.length);
