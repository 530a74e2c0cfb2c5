// How fast one parent fans out to no-op tasks and receives their outcome, beside a flow of BullMQ.
// See "Children" in docs/explanation/performance.md.

import { parseArgs } from "node:util";
import { FlowProducer, Worker } from "bullmq";
import { startServer } from "../dist/node/testing.js";
import { startValkey } from "./bullmq.js";
import {
  alternate,
  exitWithUsage,
  format,
  formatRatio,
  median,
  positiveInteger,
  printTable,
} from "./support.js";

const USAGE = `Usage: node bench/flow.js --quorate FILE --valkey FILE [OPTIONS]

  --children N  [10000]
  --slots N     The concurrency of the worker [100]
  --rounds N    [5]`;

const { values } = parseArgs({
  options: {
    quorate: { type: "string" },
    valkey: { type: "string" },
    children: { type: "string", default: "10000" },
    slots: { type: "string", default: "100" },
    rounds: { type: "string", default: "5" },
  },
});
if (!values.quorate || !values.valkey) exitWithUsage(USAGE);
const children = positiveInteger(values.children, USAGE);
const concurrency = positiveInteger(values.slots, USAGE);

const DEFINITION = `
format = 1
machine = "flow"
version = 1
initial = "Waiting"
states.Waiting.invoke = { task = "child", forEach = "${children}", input.number = "item", onDone = "Done" }
states.Done.type = "final"
`;

/** Each system returns the milliseconds from the creation of the parent until it can continue. */
async function quorate(handle) {
  const { client, stop } = await startServer({ binary: values.quorate, nodes: 1 });
  await client.apply("flow", DEFINITION);
  const worker = client.worker("flow", { concurrency });
  worker.task("child", async (task) => void handle(task.input));
  const running = worker.run();

  const begin = performance.now();
  await client.create("flow", { id: "parent" });
  await client.wait("flow", "parent");
  const elapsedMs = performance.now() - begin;
  await Promise.all([worker.stop(), running]);
  await stop();
  return elapsedMs;
}

async function bullmq(handle) {
  const { port, stop } = await startValkey(values.valkey);
  const connection = { host: "127.0.0.1", port };
  const producer = new FlowProducer({ connection });
  const handler = async (job) => void handle(job.data);
  const worker = new Worker("children", handler, { connection, concurrency });
  let parents;
  const parentRuns = new Promise((resolve) => {
    parents = new Worker("parents", async () => resolve(), { connection });
  });
  await Promise.all([producer, worker, parents].map((it) => it.waitUntilReady()));

  const begin = performance.now();
  const child = (_, number) => ({ name: "child", queueName: "children", data: { number } });
  const all = Array.from({ length: children }, child);
  await producer.add({ name: "parent", queueName: "parents", children: all });
  await parentRuns;
  const elapsedMs = performance.now() - begin;
  await Promise.all([producer, worker, parents].map((it) => it.close()));
  await stop();
  return elapsedMs;
}

/** Returns the children per second. */
async function measure(system) {
  const runs = new Uint32Array(children);
  const elapsedMs = await system(({ number }) => runs[number]++);
  if (runs.some((count) => count !== 1))
    throw new Error(`${system.name}: not every child ran once`);
  return children / (elapsedMs / 1000);
}

// This warms up the JIT compiler.
for (const system of [quorate, bullmq]) await measure(system);
const rounds = positiveInteger(values.rounds, USAGE);
const [own, theirs] = await alternate([quorate, bullmq], rounds, measure);
printTable(
  ["Children", "Quorate", "BullMQ", "Ratio (range)"],
  [[format(children), format(median(own)), format(median(theirs)), formatRatio(own, theirs)]],
);
