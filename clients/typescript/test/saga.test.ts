// Runs examples/machines/checkout.toml with one worker. The card says how its provider behaves.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { after, test } from "node:test";
import { PermanentError, type Task } from "quorate";
import { startServer } from "quorate/testing";
import { collect, gate, ROOT, until } from "./support.js";

const server = await startServer();
const { client } = server;
const example = (name: string) => readFile(`${ROOT}../../examples/machines/${name}.toml`, "utf8");
const saga = await example("checkout");
await client.apply("shipment", await example("shipment"));
await client.apply(
  "checkout",
  saga.replace('"24h"', '"200ms"').replace('delay = "1s"', 'delay = "20ms"'),
);

const started: Task[] = [];
const tasksOf = (id: string) => started.filter((task) => task.instance === id);
const stepsOf = (id: string) => tasksOf(id).map((task) => task.name);
const cancellationHeard = gate();
const slowProvider = gate();

const worker = client.worker("checkout", { onError() {} });
for (const name of ["reserve", "refund", "release"])
  worker.task(name, (task) => started.push(task));
worker.task("charge", async (task) => {
  started.push(task);
  const { card } = task.input;
  if (card === "declined") throw new PermanentError("declined", "insufficient funds");
  if (card === "flaky" && task.attempt < 3) throw new Error("bad gateway");
  if (card === "slow") {
    await once(task.signal, "abort");
    cancellationHeard.open();
    await slowProvider.opened;
  }
  return { id: `ch-${card}` };
});
const running = worker.run();
after(async () => {
  await Promise.all([worker.stop(), running]);
  await server.stop();
});

const order = (card: string, cents = 900) =>
  client.create("checkout", { id: card, context: { card, cents, skus: ["book"] } });

async function reach(id: string, state: string) {
  const { outcome } = await client.wait("checkout", id, { states: [state] });
  assert.equal(outcome, "reached");
}

test("an order is reserved, charged and shipped", async () => {
  await order("good");
  await reach("good", "Shipping");
  const shipper = client.worker("shipment");
  shipper.task("dispatch", () => {});
  const shipping = shipper.run();
  await reach("good", "Done");
  await Promise.all([shipper.stop(), shipping]);
  const { value: child } = await client.children("checkout", "good").next();
  assert.equal(child?.status, "completed");
  await assert.rejects(client.abandon("checkout", "good"), /not a child/);
  const { state, context } = await client.get("checkout", "good");
  assert.equal(state, "Done");
  assert.equal(context.charge_id, "ch-good");
  assert.deepEqual(stepsOf("good"), ["reserve", "charge"]);
  assert.deepEqual(tasksOf("good")[1]?.input, { card: "good", cents: 900 });
});

test("a flaky provider is retried with the same id, and without a transition", async () => {
  await order("flaky");
  await reach("flaky", "Shipping");
  assert.deepEqual(stepsOf("flaky"), ["reserve", "charge", "charge", "charge"]);
  assert.equal(new Set(tasksOf("flaky").map((task) => task.id)).size, 2);
  const history = await collect(client.history("checkout", "flaky"));
  assert.equal(history.length, 3);
  const outcomes = history[2]?.tasks?.[0]?.attempts.map(({ outcome }) => outcome);
  assert.deepEqual(outcomes, ["failed", "failed", "completed"]);
});

test("a declined card is neither retried nor refunded", async () => {
  await order("declined");
  await reach("declined", "Failed");
  assert.deepEqual(stepsOf("declined"), ["reserve", "charge", "release"]);
});

test("a missed approval releases the goods without a charge", async () => {
  await order("large", 90_000);
  await reach("large", "Failed");
  assert.deepEqual(stepsOf("large"), ["reserve", "release"]);
});

test("after a cancellation in the middle of the charge, the refund waits for it", async () => {
  await order("slow");
  await until(() => stepsOf("slow").includes("charge"));
  await client.propose("checkout", "slow", "cancel");
  await cancellationHeard.opened;
  // The worker has time and slots for a whole other order, but there is no refund to run.
  await order("other");
  await reach("other", "Shipping");
  assert.equal((await client.get("checkout", "slow")).state, "Cancelling");
  assert.deepEqual(stepsOf("slow"), ["reserve", "charge"]);

  slowProvider.open();
  await reach("slow", "Failed");
  assert.deepEqual(stepsOf("slow"), ["reserve", "charge", "refund", "release"]);
  const history = await collect(client.history("checkout", "slow"));
  const stopped = history.find((record) => "event" in record && record.event === "invoke.stopped");
  assert.deepEqual(stopped?.data?.tasks, [
    { id: tasksOf("slow")[1]?.id, task: "charge", outcome: "completed", output: { id: "ch-slow" } },
  ]);
});
