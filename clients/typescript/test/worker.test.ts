// What the conformance tests do not cover; see e2e/tests/it/clients.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { Client, type ClientOptions, LeaseLostError, type WorkerOptions } from "quorate";
import { collect, gate, sharedServer, until } from "./support.js";

const { client, endpoints } = await sharedServer();
let machines = 0;

/** A `fetch` whose takes report a lease of `ms`, so that only the worker's own clock runs out. */
function withLease(ms: number, onTaken = async () => {}) {
  return async (url: string, init: RequestInit) => {
    const response = await fetch(url, init);
    if (!url.includes("/take")) return response;
    const text = await response.text();
    if (text.includes("lease_ms")) await onTaken();
    return new Response(text.replace(/"lease_ms":\d+/g, `"lease_ms":${ms}`), response);
  };
}

/** Defines a new queue with `count` jobs. */
async function queue(count: number, timeout = "1h") {
  const machine = `queue${++machines}`;
  const on = { finish: "Done", fail: "Failed", release: "Queued", park: "Failed" };
  await client.apply(machine, {
    ...{ format: 1, machine, version: 1, initial: "Queued" },
    events: { finish: { payload: { result: { type: "int", default: 0 } } } },
    states: {
      Queued: { on: { start: "Running" } },
      Running: { timeout, onTimeout: "Queued", on: { ...on, "note.*": "Done", step: "Running" } },
      Done: { type: "final" },
      Failed: { type: "final" },
    },
  });
  await client.proposeAll(Array.from({ length: count }, (_, id) => ({ machine, id: `${id}` })));
  const errors: unknown[] = [];
  return {
    machine,
    errors,
    count: async (state: string) => (await client.count(machine)).states[state],
    /** An `onError` for `withLease`, with which a slow host can lose a job that is still leased. */
    requeue(error: unknown, job?: { id: string }) {
      if (!job || !(error instanceof LeaseLostError)) return;
      client.propose(machine, job.id, "release").catch(() => {});
    },
    history: (id: string) => collect(client.history(machine, id)),
    worker: (options: Partial<WorkerOptions>, fetch?: ClientOptions["fetch"]) =>
      new Client({ endpoints, fetch }).worker(machine, {
        ...{ state: "Queued", start: "start", done: "finish", error: "fail" },
        handler() {},
        onError: (error) => errors.push(error),
        ...options,
      }),
  };
}

test("a worker fills its slots, never exceeds them, and sends results in batches", async () => {
  const { worker, count, errors } = await queue(600);
  const { open, opened } = gate();
  const [started, batches] = [[] as string[], new Set<unknown>()];
  const abort = new AbortController();
  const handler = async ({ id }: { id: string }) => {
    started.push(id);
    await opened;
  };
  const running = worker({ concurrency: 250, handler }, (url, init) => {
    if (url.endsWith("/v1/proposals")) batches.add(init.body);
    return fetch(url, init);
  }).run({ signal: abort.signal });
  await until(() => started.length >= 250);
  assert.deepEqual([await count("Running"), started.length], [250, 250]);
  open();
  await until(async () => (await count("Done")) === 600);
  abort.abort();
  await running;
  assert.deepEqual([started.length, new Set(started).size, errors], [600, 600, []]);
  assert(batches.size < 100, `${batches.size} batches`);
});

test("a result that cannot be sent or is rejected fails the job", async () => {
  const cases: [() => unknown, RegExp][] = [
    [() => 7, /must return an object/],
    [() => new Map([["result", 1]]), /Map/],
    [() => ({ result: new Set([1]) }), /Set/],
    [() => ({ result: 1n }), /BigInt/],
    [() => ({ result: "text" }), /payload_invalid/],
    [() => ({ result: "x".repeat(70_000) }), /too_large/],
    [() => Promise.reject(new Error(`\ud800${"😀".repeat(5000)}`)), /^\ufffd😀{999}$/u],
    [() => Promise.reject(Object.create(null)), /unknown error/],
  ];
  const { worker, count, history, errors } = await queue(cases.length);
  const failing = worker({ handler: (job) => cases[Number(job.id)]?.[0]() as undefined });
  const running = failing.run();
  await until(async () => (await count("Failed")) === cases.length);
  await failing.stop();
  await running;
  for (const [id, [, message]] of cases.entries()) {
    assert.match(String((await history(`${id}`)).at(-1)?.data?.error), message);
  }
  assert.equal(errors.length, cases.length);
});

test("without heartbeats, the signal is aborted when the lease runs out", async () => {
  const { worker, history, errors } = await queue(1, "100ms");
  let reason: unknown;
  const slow = worker({
    async handler({ signal }) {
      await once(signal, "abort");
      reason ??= signal.reason;
      void slow.stop();
    },
  });
  await slow.run();
  assert(reason instanceof LeaseLostError);
  assert(errors.includes(reason));
  assert(!(await history("0")).some((record) => "event" in record && record.event === "finish"));
});

test("without heartbeats, a job goes on for as long as the cluster confirms its lease", async (t) => {
  const { machine, worker, count } = await queue(1);
  let now = performance.now();
  // The clock stands still unless the test moves it, so a slow check does not count as failed.
  t.mock.method(performance, "now", () => now);
  let [checks, signal] = [0, undefined as AbortSignal | undefined];
  const { open, opened } = gate();
  const short = withLease(30);
  const slow = worker(
    {
      handler(job) {
        signal = job.signal;
        return opened;
      },
    },
    async (url, init) => {
      const response = await short(url, init);
      if (url.endsWith("/v1/proposals")) checks++;
      return response;
    },
  );
  t.after(open);
  t.after(() => slow.stop());
  const running = slow.run();
  await until(() => signal);
  await client.propose(machine, "0", "step");
  for (const expected of [1, 2]) {
    let steps = 0;
    await until(() => {
      if (steps++ < 15 || steps % 100 === 0) now += 31;
      return checks >= expected || signal?.aborted;
    });
  }
  assert.equal(signal?.aborted, false);
  assert.equal((await client.get(machine, "0")).revision, 3, "a check changes nothing");
  now += 31;
  open();
  await slow.stop();
  await running;
  assert.equal(await count("Done"), 1);
});

test("without heartbeats, a lease that cannot be checked is lost", async () => {
  const { worker, requeue } = await queue(1);
  const short = withLease(1000);
  let [isCut, reason] = [false, undefined as unknown];
  const cut = worker(
    {
      onError: requeue,
      async handler({ signal }) {
        isCut = true;
        await once(signal, "abort");
        reason = signal.reason;
        void cut.stop();
      },
    },
    (url, init) => (isCut ? Promise.reject(new Error("cut")) : short(url, init)),
  );
  await cut.run();
  assert(reason instanceof LeaseLostError);
});

test("without heartbeats, an unchanged job is lost even if the cluster's timer is late", async () => {
  const { worker, errors } = await queue(1);
  const slow = worker(
    { handler: async ({ signal }) => void (await once(signal, "abort")) },
    withLease(50),
  );
  const running = slow.run();
  await until(() => errors.some((error) => error instanceof LeaseLostError));
  await slow.stop();
  await running;
});

test("stop reports a job that it cancels and cannot release", async () => {
  const { worker, errors } = await queue(1);
  const stuck = worker({ graceMs: 0, handler: () => new Promise<void>(() => void stuck.stop()) });
  await stuck.run();
  assert.match(String(errors), /without `release`/);
});

for (const heartbeat of [false, "step"] as const) {
  test(`a late take starts only the jobs that it still holds (heartbeat: ${heartbeat})`, async (t) => {
    const { machine, worker, errors } = await queue(2);
    const started: string[] = [];
    const now = performance.now.bind(performance);
    let pausedMs = 0;
    t.mock.method(performance, "now", () => now() + pausedMs);
    const late = worker(
      { concurrency: 2, heartbeat, handler: ({ id }) => void started.push(id) },
      withLease(30_000, async () => {
        await client.propose(machine, "0", "park", { key: machine });
        // As if the process had been paused for more than a third of the lease.
        pausedMs = 11_000;
      }),
    );
    const running = late.run();
    await until(() => started.includes("1") && errors.length > 0);
    await late.stop();
    await running;
    assert.deepEqual(started, ["1"]);
    assert(errors.some((error) => error instanceof LeaseLostError));
  });
}

test("a heartbeat event that a later version adds is used", async () => {
  const { machine, worker, count, history, requeue } = await queue(1);
  const hasHeartbeat = async () =>
    (await history("new")).some((record) => "event" in record && record.event === "heartbeat");
  const old = worker(
    {
      onError: requeue,
      async handler({ id, signal }) {
        if (id === "0") return;
        while (!signal.aborted && !(await hasHeartbeat())) await setTimeout(20);
      },
    },
    withLease(1500),
  );
  const running = old.run();
  await until(async () => (await count("Done")) === 1);
  const { definition } = await client.machines.get(machine);
  const text = JSON.stringify({ ...definition, version: 2 });
  await client.apply(machine, JSON.parse(text.replace('"park":', '"heartbeat":"Running","park":')));
  await client.create(machine, { id: "new" });
  await until(hasHeartbeat).finally(() => old.stop());
  await running;
});

test("a result that is too large for a whole batch fails the job, not the worker", async () => {
  const { worker, count } = await queue(1);
  const refusal = { code: "too_large", detail: "the batch exceeds 67108864 bytes", applied: "no" };
  const large = worker({ handler: () => void large.stop() }, async (url, init) =>
    String(init.body).includes('"finish"')
      ? Response.json(refusal, { status: 413 })
      : fetch(url, init),
  );
  await large.run();
  assert.equal(await count("Failed"), 1);
});

test("an error hook that rejects is logged", async (t) => {
  const log = t.mock.method(console, "error", () => {});
  const { worker } = await queue(1);
  const failure = new Error("hook");
  const failing = worker({
    handler() {
      void failing.stop();
      throw new Error("handler");
    },
    onError: () => Promise.reject(failure),
  });
  await failing.run();
  assert.equal(log.mock.calls[0]?.arguments[1], failure);
});

test("a job that is taken as the worker stops is not stranded", async () => {
  for (const [release, state] of [
    [undefined, "Done"],
    ["release", "Queued"],
  ] as const) {
    const { worker, count, history } = await queue(1);
    let isFirst = true;
    const stopping = worker({ release }, async (url, init) => {
      const response = await fetch(url, init);
      if (url.includes("/take") && isFirst) {
        isFirst = false;
        void stopping.stop();
        init.signal?.throwIfAborted();
        await once(init.signal as AbortSignal, "abort");
      }
      return response;
    });
    await stopping.run();
    assert.deepEqual([await count(state), (await history("0")).length], [1, 3]);
  }
});

test("stop does not wait for a handler that ignores its signal", async () => {
  const { worker, count } = await queue(1);
  const { open, opened } = gate();
  const handler = () => new Promise<void>(open);
  const stuck = worker({ handler, graceMs: 0, release: "release" });
  const running = stuck.run();
  await opened;
  await stuck.stop();
  await running;
  assert.equal(await count("Queued"), 1);
  await assert.rejects(stuck.run(), /only once/);
});

test("options are checked, and an event may match a wildcard", async () => {
  const { worker, count } = await queue(1);
  assert.throws(() => worker({ concurrency: 0 }), TypeError);
  assert.throws(() => worker({ workers: 2 } as object), /unknown option/);
  await assert.rejects(worker({ done: "notes" }).run(), /"notes" in the option `done`/);
  await assert.rejects(worker({ where: "ctx." }).run(), /where|condition|expression/);
  await worker({}).run({ signal: AbortSignal.abort() });
  assert.equal(await count("Queued"), 1);
  const noting = worker({ done: "note.added", handler: () => void noting.stop() });
  await noting.run();
  assert.equal(await count("Done"), 1);
});
