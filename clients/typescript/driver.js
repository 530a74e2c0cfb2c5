// Lets the conformance tests control this client. ../README.md describes the protocol.

import { createInterface } from "node:readline";
import { Client, QuorateError } from "quorate";

let client;
/** The watch, and the controller that cancels it. */
let feed;
let worker;
/** The controller of each call in progress, by its `ref`. */
const running = new Map();
/** For each job that a handler holds, the function that lets it return. */
const held = new Map();

const write = (line) => console.log(JSON.stringify(line));

async function collect(items) {
  const all = [];
  for await (const item of items) all.push(item);
  return all;
}

function handlerFor(script, name) {
  return async ({ id, signal }) => {
    write({ event: "started", id });
    if (script === "raise") throw new Error("boom");
    if (script === "hold") {
      await new Promise((resume) => {
        held.set(id, resume);
        signal.addEventListener("abort", resume);
      });
    }
    write({ event: signal.aborted ? "cancelled" : "finished", id });
    return { by: name };
  };
}

function replaceFeed(changes, controller) {
  feed?.changes.close();
  feed = changes && { changes, controller };
}

const calls = {
  connect({ endpoints, timeout_ms: timeoutMs, certs, token }) {
    client = new Client({ endpoints, timeoutMs, certs, token });
    replaceFeed();
  },
  apply: ({ machine, definition }) => client.apply(machine, definition),
  create: ({ machine, ...rest }, { signal }) => client.create(machine, { ...rest, signal }),
  propose: ({ machine, id, event, revision, lease, ...rest }, { signal }) =>
    client.propose(machine, id, event, { ...rest, expect: { revision, lease }, signal }),
  propose_all: ({ lines }) => client.proposeAll(lines, { throwOnFailure: false }),
  get: ({ machine, id }) => client.get(machine, id),
  list: ({ machine, state }) => collect(client.list(machine, { state })),
  count: async ({ machine }) => (await client.count(machine)).states,
  take: ({ machine, wait_ms: waitMs, ...rest }, { signal }) =>
    client.take(machine, { ...rest, waitMs, signal }),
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
  work({ name, machine, script, grace_ms: graceMs, ...rest }) {
    const onError = (error) => console.error(`${name}: ${error}`);
    const handler = handlerFor(script, name);
    worker = client.worker(machine, { ...rest, graceMs, handler, onError });
    return worker.run();
  },
  stop: () => void worker.stop(),
  resume: ({ id }) => held.get(id)?.(),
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
