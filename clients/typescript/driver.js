// Lets the conformance tests control this client. ../README.md describes the protocol.

import { once } from "node:events";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import { Client, PermanentError, QuorateError, Release, TaskError } from "quorate";

let client;
/** The watch, and the controller that cancels it. */
let feed;
let worker;
/** The controller of each call in progress, by its `ref`. */
const running = new Map();
/** The handlers that are running, each with its `instance` and the function `resume`. */
const handlers = new Set();

const write = (line) => console.log(JSON.stringify(line));

async function collect(items) {
  const all = [];
  for await (const item of items) all.push(item);
  return all;
}

async function handle(task, workerName) {
  const { instance, id, name, attempt } = task;
  const handler = { instance };
  const resumed = new Promise((resolve) => {
    handler.resume = resolve;
  });
  handlers.add(handler);
  write({
    event: "started",
    instance,
    id,
    name,
    machine: task.machine,
    version: task.version,
    key: task.key ?? null,
    attempt,
    max_attempts: task.maxAttempts,
    last_progress: task.lastProgress ?? null,
  });
  try {
    return await followScript(task, resumed, workerName);
  } finally {
    handlers.delete(handler);
  }
}

async function followScript(task, resumed, workerName) {
  const { instance } = task;
  const script = JSON.parse(task.input.script);
  for (const step of script[task.attempt - 1] ?? script.at(-1) ?? []) {
    const delayMs = step.delay_ms ?? undefined;
    switch (step.do) {
      case "sleep":
        await setTimeout(step.ms);
        break;
      case "compute":
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, step.ms);
        break;
      case "progress":
        task.progress(step.value);
        break;
      case "hold":
        if (!task.cancelled) await Promise.race([resumed, once(task.signal, "abort")]);
        if (task.cancelled) write({ event: "cancelled", instance });
        break;
      case "ignore":
        await resumed;
        break;
      case "complete":
        await client.transact([{ machine: task.machine, complete: { lease: task.lease } }]);
        break;
      case "return":
        return step.value;
      case "return_large":
        return { by: "x".repeat(step.bytes) };
      case "return_unserializable":
        return { by: 1n };
      case "raise":
        throw new Error("boom");
      case "fail":
        throw new TaskError(step.code, "boom", { delayMs });
      case "fail_permanently":
        throw new PermanentError(step.code, "boom");
      case "release":
        throw new Release({ delayMs });
      default:
        throw new Error(`unknown step ${step.do}`);
    }
  }
  write({ event: "finished", instance });
  return { by: workerName };
}

function replaceFeed(changes, controller) {
  feed?.changes.close();
  feed = changes && { changes, controller };
}

const callOptions = ({ timeout_ms: timeoutMs, actor }, signal) => ({ timeoutMs, actor, signal });
const waitOptions = ({ states, wait_ms: waitMs }) => ({ states, waitMs });

function createOptions({ id, context, key, ...rest }, signal) {
  return { id, context, key, ...callOptions(rest, signal) };
}

function proposeOptions({ data, revision, key, ...rest }, signal) {
  return { data, expect: { revision }, key, ...callOptions(rest, signal) };
}

const calls = {
  connect({ endpoints, timeout_ms: timeoutMs, max_queued_calls: maxQueuedCalls, ...rest }) {
    const { certs, token, expect_cluster: expectCluster } = rest;
    client = new Client({ endpoints, timeoutMs, maxQueuedCalls, certs, token, expectCluster });
    replaceFeed();
  },
  apply: ({ machine, definition }) => client.apply(machine, definition),
  create: ({ machine, ...rest }, { signal }) => client.create(machine, createOptions(rest, signal)),
  create_and_wait: ({ machine, ...rest }, { signal }) =>
    client.createAndWait(machine, { ...createOptions(rest, signal), ...waitOptions(rest) }),
  propose: ({ machine, id, event, ...rest }, { signal }) =>
    client.propose(machine, id, event, proposeOptions(rest, signal)),
  propose_and_wait: ({ machine, id, event, ...rest }, { signal }) =>
    client.proposeAndWait(machine, id, event, {
      ...proposeOptions(rest, signal),
      ...waitOptions(rest),
    }),
  propose_all: ({ lines }) => client.proposeAll(lines, { throwOnFailure: false }),
  get: ({ machine, id, ...rest }, { signal }) => client.get(machine, id, callOptions(rest, signal)),
  get_many: ({ machine, ids }, { signal }) => client.getMany(machine, ids, { signal }),
  wait: ({ machine, id, ...rest }, { signal }) =>
    client.wait(machine, id, { ...waitOptions(rest), signal }),
  list: ({ machine, state }) => collect(client.list(machine, { state })),
  count: async ({ machine }) => (await client.count(machine)).states,
  poll: async ({ machine, wait_ms: waitMs, ...rest }, { signal }) =>
    (await client.tasks.poll(machine, { ...rest, waitMs, signal })).tasks,
  cancellations: ({ machine, worker, wait_ms: waitMs }) =>
    client.tasks.waitForCancellations(machine, { worker, waitMs }),
  async watch({ machine, position: from }, controller) {
    replaceFeed(await client.watch({ machine, from, signal: controller.signal }), controller);
  },
  async list_and_watch({ machine }, controller) {
    const { signal } = controller;
    const { instances, changes } = await client.listAndWatch(machine, { signal });
    replaceFeed(changes, controller);
    return instances;
  },
  async next({ count }, { signal }) {
    const { changes, controller } = feed;
    signal.addEventListener("abort", () => controller.abort());
    const all = [];
    while (all.length < count) all.push((await changes.next()).value);
    return all;
  },
  cancel: ({ target }) => running.get(target)?.abort(),
  work({ name, machines, tasks, stop_timeout_ms: stopTimeoutMs, ...rest }) {
    const onError = (error) => write({ event: "warning", message: error.message });
    worker = client.worker(machines[0], { ...rest, name, stopTimeoutMs, onError });
    const handler = (task) => handle(task, name);
    for (const machine of machines) {
      for (const taskName of tasks) worker.machine(machine).task(taskName, handler);
    }
    return worker.run();
  },
  stop: () => void worker.stop(),
  resume({ instance }) {
    for (const handler of handlers) if (handler.instance === instance) handler.resume();
  },
};

function describe(error) {
  if (error?.name === "AbortError") return { cancelled: true };
  if (!(error instanceof QuorateError)) return { exception: String(error) };
  const { code, applied } = error;
  return error.rejection ? { code, rejected: true } : { code, applied };
}

async function respond({ ref, call, ...given }) {
  const args = Object.fromEntries(Object.entries(given).filter(([, value]) => value !== null));
  const controller = new AbortController();
  running.set(ref, controller);
  try {
    write({ ref, result: (await calls[call](args, controller)) ?? null });
  } catch (error) {
    write({ ref, error: describe(error) });
  }
  running.delete(ref);
}

for await (const line of createInterface({ input: process.stdin })) respond(JSON.parse(line));
process.exit();
