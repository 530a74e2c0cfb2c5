import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, type ClientOptions, CompactedError, type Handler, NotFoundError } from "quorate";
import { collect, sharedServer } from "./support.js";

const { client, endpoints } = await sharedServer();
let machines = 0;

/** Defines a machine with streams, creates its instance "1", and returns its name. */
async function define() {
  const machine = `streams${++machines}`;
  await client.apply(machine, {
    format: 1,
    machine,
    version: 1,
    initial: "Pending",
    streams: { log: { items: "int" }, last: { items: "int", retention: { maxItems: 1 } } },
    tasks: { work: { output: { text: { type: "string", default: "" } }, retry: { attempts: 1 } } },
    states: {
      Pending: {
        invoke: { task: "work", onDone: "Done", onError: "Failed" },
        on: { cancel: "Failed" },
      },
      Done: { type: "final" },
      Failed: { type: "final" },
    },
  });
  await client.create(machine, { id: "1" });
  return machine;
}

/** Runs a handler once. Returns what a follower of `log` has seen, and the worker's warnings. */
async function run(handler: Handler, options: ClientOptions = {}) {
  const machine = await define();
  const errors: string[] = [];
  const onError = (error: unknown) => errors.push(String(error));
  const worker = new Client({ endpoints, ...options }).worker(machine, { onError });
  const running = worker.task("work", handler).run();
  try {
    const records = await collect(client.readStream(machine, "1", "log", { follow: true }));
    return { machine, log: records.map((record) => record.ended ?? record.item), errors };
  } finally {
    await Promise.all([worker.stop(), running]);
  }
}

test("a reader resumes within a page, and learns the end", async () => {
  const machine = await define();
  await client.append(machine, "1", "log", [0, 1, 2, 3], { key: machine });
  await client.append(machine, "1", "log", [0, 1, 2, 3], { key: machine });
  const first = client.readStream(machine, "1", "log");
  const two = await Promise.all([first.next(), first.next()]);
  assert.deepEqual(
    two.map(({ value }) => value?.item),
    [0, 1],
  );
  const rest = client.readStream(machine, "1", "log", { after: first.cursor, pageSize: 1 });
  assert.deepEqual(
    (await collect(rest)).map(({ item }) => item),
    [2, 3],
  );
  assert.equal(rest.end, undefined);

  const follower = client.readStream(machine, "1", "log", { from: 3, follow: true });
  assert.equal((await follower.next()).value?.item, 3);
  await client.transact([
    { machine, id: "1", stream: "log", items: [4, 5] },
    { machine, id: "1", event: "cancel" },
  ]);
  const ends = [];
  for await (const _ of follower) ends.push(follower.end);
  assert.deepEqual(ends, [undefined, { state: "Failed" }]);
});

test("bad input, lost records and an abort are errors", async () => {
  const machine = await define();
  await assert.rejects(client.append(machine, "1", "log", [undefined]), TypeError);
  await assert.rejects(client.append(machine, "1", "missing", [1]), NotFoundError);
  await assert.rejects(client.readStreamPage(machine, "1", "missing"), NotFoundError);
  // These share a request.
  const results = await Promise.all(
    [1, 1].map((item) => client.append(machine, "1", "last", [item])),
  );
  assert.deepEqual(results.map(({ offset }) => offset).sort(), [0, 1]);
  await assert.rejects(client.readStream(machine, "1", "last").next(), CompactedError);

  const idle = client.readStream(machine, "1", "log", {
    follow: true,
    signal: AbortSignal.timeout(20),
  });
  await assert.rejects(idle.next(), { name: "TimeoutError" });
  const reader = client.readStream(machine, "1", "last", { from: "oldest", follow: true });
  assert.equal((await reader.next()).value?.offset, 1);
  await client.delete(machine, "1", { force: "test" });
  await assert.rejects(reader.next(), NotFoundError);
});

test("appends are stored once, in order, and before the outcome", async () => {
  const keys: unknown[] = [];
  const failThrice: ClientOptions["fetch"] = async (url, init) => {
    if (!url.includes("/streams/")) return fetch(url, init);
    const number = keys.push(new Headers(init.headers).get("idempotency-key"));
    if (number === 1) {
      const rejection = { outcome: "rejected", code: "machine_suspended", detail: "" };
      return Response.json(rejection, { status: 409 });
    }
    if (number === 3) {
      // This pause exceeds the timeout of the call, so the worker has to make another.
      const problem = { code: "overloaded", detail: "", applied: "no" };
      return Response.json(problem, { status: 429, headers: { "retry-after": "3600" } });
    }
    const response = await fetch(url, init);
    if (number === 2) throw new Error("the response is lost");
    return response;
  };
  const handler: Handler = ({ append }) => {
    void append("log", []);
    // The array is reused, so each call must take what it has at that moment.
    const items: number[] = [];
    for (const item of [0, 1, 2]) {
      items[0] = item;
      void append("log", items);
    }
  };
  const { log, errors } = await run(handler, { fetch: failThrice });
  assert.deepEqual(log, [0, 1, 2, "completed"]);
  assert.equal(keys[0], keys[1]);
  assert.match(errors.join(), /overloaded/);
});

test("a failed append marks the records, and the task completes", async () => {
  const { log, errors } = await run((task) => {
    for (const item of [1, "wrong", 2]) void task.append("log", [item]);
  });
  assert.deepEqual(log, [1, 2, "incomplete"]);
  assert.match(errors.join(), /payload_invalid/);
});

test("a transaction completes a task after an item that is not JSON", async () => {
  const { log } = await run(async (task) => {
    void task.append("log", [1]);
    assert.throws(() => task.append("log", [new Map()]), TypeError);
    await client.transact([{ machine: task.machine, complete: { lease: task.lease } }]);
  });
  assert.deepEqual(log, [1, "incomplete"]);
});

test("an append of a cancelled handler is dropped, and its output is kept", async () => {
  let seen: unknown;
  const { machine, log, errors } = await run(async (task) => {
    await task.append("log", [1]);
    await client.propose(task.machine, "1", "cancel");
    seen = [await task.append("log", [2]), task.cancelled];
    return { text: "charge-7" };
  });
  assert.deepEqual(seen, [undefined, true]);
  assert.deepEqual(log, [1, "cancelled"]);
  assert.deepEqual(errors, []);
  assert.match(JSON.stringify(await collect(client.history(machine, "1"))), /charge-7/);
});
