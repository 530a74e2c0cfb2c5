// What is particular to this worker. The conformance tests in testing/e2e/ check the rules of all workers.

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { context, propagation } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import { W3CTraceContextPropagator } from "@opentelemetry/core";
import {
  InMemorySpanExporter,
  SimpleSpanProcessor,
  TracerProvider,
} from "@opentelemetry/sdk-trace";
import {
  Client,
  type ClientOptions,
  type Handler,
  PermanentError,
  Release,
  TaskError,
  type WorkerOptions,
} from "quorate";
import { collect, gate, sharedServer, until } from "./support.js";

const { client, endpoints } = await sharedServer();
let machines = 0;

/** Defines a queue whose task has `settings`, with jobs whose ids count from 0. */
async function queue(t: TestContext, jobs: number, settings: object = {}) {
  const machine = `queue${++machines}`;
  await client.apply(machine, {
    format: 1,
    machine,
    version: 1,
    initial: "Pending",
    tasks: { work: { retry: { attempts: 1 }, ...settings } },
    states: {
      Pending: { invoke: { task: "work", onDone: "Done" }, on: { cancel: "Cancelled" } },
      Done: { type: "final" },
      Cancelled: { type: "final" },
    },
  });
  await client.proposeAll(Array.from({ length: jobs }, (_, id) => ({ machine, id: `${id}` })));
  const errors: string[] = [];
  const open = () => collect(client.tasks.list(machine));
  return {
    machine,
    errors,
    open,
    /** Waits until only failed tasks are left, and returns them. */
    async drained() {
      await until(async () => (await open()).every(({ status }) => status === "failed"));
      return open();
    },
    start(handler: Handler, options: WorkerOptions & Pick<ClientOptions, "fetch"> = {}) {
      const { fetch, ...rest } = options;
      const onError = (error: unknown) => errors.push(String(error));
      const worker = new Client({ endpoints, fetch }).worker(machine, { onError, ...rest });
      const running = worker.task("work", handler).run();
      t.after(() => Promise.all([worker.stop(), running]));
      return worker;
    },
  };
}

test("a worker fills its slots, and never exceeds them", async (t) => {
  const { start, drained, errors } = await queue(t, 700);
  const full = gate();
  let running = 0;
  const handler = async () => {
    assert(++running <= 300);
    if (running === 300) full.open();
    await full.opened;
    await setTimeout(Math.random() * 20);
    running--;
  };
  start(handler, { concurrency: 300, name: "é".repeat(200) });
  assert.deepEqual(await drained(), []);
  assert.deepEqual(errors, []);
});

test("a handler that has computed is reported before the next one starts", async (t) => {
  const { start, drained } = await queue(t, 3);
  const events = new Set<string>();
  const recording = (url: string, init: RequestInit) => {
    for (const { output } of JSON.parse(String(init.body)).reports ?? []) {
      events.add(`report ${output.instance}`);
    }
    return fetch(url, init);
  };
  const handler: Handler = async ({ instance }) => {
    events.add(`start ${instance}`);
    // The work begins in a later microtask, so it is not enough to time the call of the handler.
    for (let step = 0; step < 10; step++) await null;
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 60);
    return { instance };
  };
  start(handler, { fetch: recording });
  await drained();
  assert.equal([...events].join(), "start 0,report 0,start 1,report 1,start 2,report 2");
});

test("no return value makes a handler run again, or affects another task", async (t) => {
  const circular: Record<string, unknown> = {};
  circular.self = circular;
  const good = [{ text: "x".repeat(5000) }, { undeclared: 1 }, null];
  const bad = [
    "id",
    [1],
    Number.NaN,
    () => {},
    new Response("text"),
    circular,
    { n: 1n },
    new Map(),
    { text: 1 },
    { text: "\ud83d" },
    { text: "x".repeat(2 << 20) },
  ];
  const values = [...bad, ...good];
  const output = { text: { type: "string", optional: true } };
  const { start, drained, errors } = await queue(t, values.length, {
    output,
    retry: { attempts: 5 },
  });
  const handler = t.mock.fn<Handler>((task) => values[Number(task.instance)]);
  start(handler, { concurrency: values.length });
  const failed = (await drained()).map(({ instance, error }) => `${instance} ${error?.code}`);
  assert.deepEqual(failed.sort(), bad.map((_, index) => `${index} output_invalid`).sort());
  assert.equal(handler.mock.callCount(), values.length);
  await until(() => errors.some((error) => /output_invalid.*BigInt/.test(error)));
});

test("anything can be thrown, and an error is recorded with its class, stack and cause", async (t) => {
  const thrown = [
    new Error("outer", { cause: new RangeError("inner") }),
    new PermanentError("declined"),
    new (class CardError extends TypeError {})(),
    Object.assign(new Error(), { name: "Named" }),
    new DOMException("late", "TimeoutError"),
    `\ud83d${"x".repeat(2 << 20)}`,
    Object.create(null),
    undefined,
  ];
  const { start, drained } = await queue(t, thrown.length);
  start((task) => Promise.reject(thrown[Number(task.instance)]), { onError() {} });
  const errors = (await drained()).map(({ error }) => error);
  assert.equal(
    errors.map((error) => error?.code).join(),
    "Error,declined,CardError,Named,TimeoutError,error,error,error",
  );
  assert.match(errors[0]?.stack ?? "", /worker\.test\.js.*Caused by: RangeError: inner/s);
});

test("a release uses no attempt, and the next attempt sees the last progress", async (t) => {
  const { start, drained } = await queue(t, 1, { retry: { attempts: 2, delay: "5m" } });
  const seen: string[] = [];
  start(({ attempt, lastProgress, progress }) => {
    assert.throws(() => progress("x".repeat(4096)), TypeError);
    progress(seen.push(`${attempt} ${lastProgress}`));
    if (seen.length === 1) throw new Release({ delayMs: 0.5 });
    if (seen.length === 2) throw new TaskError("busy", "try again", { delayMs: 1 });
  });
  assert.deepEqual(await drained(), []);
  assert.deepEqual(seen, ["1 undefined", "1 1", "2 2"]);
});

test("progress that the server refuses costs no lease", async (t) => {
  const { start, drained, open, errors } = await queue(t, 1);
  start(async (task) => {
    task.progress("\ud83d");
    await until(() => errors.length > 0);
    task.progress("whole");
    await until(async () => (await open())[0]?.progress === "whole");
  });
  assert.deepEqual(await drained(), []);
  assert.deepEqual(errors, ["Error: progress was not recorded"]);
});

test("a handler that hangs gets an AbortError, and its abandonment is reported", async (t) => {
  const retry = { attempts: 100, delay: "1ms", maxDelay: "1ms" };
  const { start, errors } = await queue(t, 1, { lease: "1s", timeout: "1s", retry });
  let signal: AbortSignal | undefined;
  start(async (task) => {
    if (signal) return;
    signal = task.signal;
    await gate().opened;
  });
  await until(() => errors.join().includes("abandoned a handler"));
  assert.equal(signal?.reason.name, "AbortError");
});

test("stop returns despite a handler that ignores its signal, or a silent node", async (t) => {
  const { start, open, errors } = await queue(t, 1, { lease: "10m" });
  const handler = t.mock.fn<Handler>(() => gate().opened);
  const hung = start(handler, { stopTimeoutMs: 0 });
  await until(() => handler.mock.callCount() === 1);
  const silent = () => new Promise<Response>(() => {});
  const cutOff = start(handler, { fetch: silent, stopTimeoutMs: Number.POSITIVE_INFINITY });
  await Promise.all([hung.stop(), cutOff.stop()]);
  assert(handler.mock.calls[0]?.arguments[0].cancelled);
  assert.match(errors.join(), /stopped before all tasks were reported/);
  assert.equal((await open())[0]?.status, "running");
});

test("the stop timeout does not make a task look as if it never started", async (t) => {
  const { machine, start } = await queue(t, 2);
  const timedOut = gate();
  const signals = new Map<string, AbortSignal>();
  const actions = new Set<string>();
  const recording = (url: string, init: RequestInit) => {
    for (const { action } of JSON.parse(String(init.body)).reports ?? []) actions.add(action);
    return fetch(url, init);
  };
  const handler: Handler = async ({ instance, signal }) => {
    signals.set(instance, signal);
    if (instance === "1") signal.addEventListener("abort", timedOut.open);
    await timedOut.opened;
    signal.throwIfAborted();
  };
  const worker = start(handler, { stopTimeoutMs: 0, fetch: recording });
  await until(() => signals.size === 2);
  await client.propose(machine, "0", "cancel");
  await until(() => signals.get("0")?.aborted);
  await worker.stop();
  assert.deepEqual([...actions], ["fail"]);
});

test("an error hook that rejects is logged", async (t) => {
  const { start, drained } = await queue(t, 1);
  const log = t.mock.method(console, "error", () => {});
  start(() => Promise.reject(new Error("boom")), { onError: () => Promise.reject("hook") });
  await drained();
  assert.equal(log.mock.calls[0]?.arguments.at(-1), "hook");
});

test("mistakes in the setup are errors", async (t) => {
  const { machine } = await queue(t, 0);
  for (const options of [{ concurrency: 0 }, { stopTimeoutMs: -1 }, { slots: 1 } as object]) {
    assert.throws(() => client.worker(machine, options), TypeError);
  }
  assert.throws(() => new Release({ delayMs: Number.NaN }), TypeError);
  const worker = client.worker(machine);
  await assert.rejects(worker.run(), /add a handler/);
  worker.task("work", () => {});
  assert.throws(() => worker.task("work", () => {}), /already/);
  await worker.machine("other").run({ signal: AbortSignal.abort() });
  await assert.rejects(worker.run(), /only once/);
});

test("the spans of a handler join the trace that caused its task", async (t) => {
  context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());
  propagation.setGlobalPropagator(new W3CTraceContextPropagator());
  const exporter = new InMemorySpanExporter();
  const spanProcessors = [new SimpleSpanProcessor({ exporter })];
  const provider = new TracerProvider({ spanProcessors });
  const tracer = provider.getTracer("test");
  const { machine, start, drained } = await queue(t, 0);
  const { traceId, spanId } = await tracer.startActiveSpan("request", async (span) => {
    await client.create(machine, { id: "traced" });
    return span.spanContext();
  });
  await client.create(machine, { id: "untraced" });

  const sent = new Set<string | null>();
  const spy: ClientOptions["fetch"] = (url, init) => {
    sent.add(new Headers(init?.headers).get("traceparent"));
    return fetch(url, init);
  };
  const handler: Handler = async (task) => {
    task.progress("started");
    await until(async () => (await client.tasks.get(machine, task.id)).progress);
    tracer.startSpan(task.instance).end();
  };
  start(handler, { concurrency: 1, fetch: spy });
  await drained();
  await provider.forceFlush();
  const parents = exporter
    .getFinishedSpans()
    .map(({ name, parentSpanContext: parent }) => [name, parent?.traceId, parent?.spanId]);
  assert.deepEqual(parents, [
    ["traced", traceId, spanId],
    ["untraced", undefined, undefined],
  ]);
  assert.deepEqual([...sent], [null], "the worker's own requests are in no trace");
});
