import assert from "node:assert/strict";
import { getEventListeners, once } from "node:events";
import { readFile } from "node:fs/promises";
import { type AddressInfo, createServer } from "node:net";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { context, propagation, trace } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import { W3CTraceContextPropagator } from "@opentelemetry/core";
import {
  AlreadyExistsError,
  BatchError,
  Client,
  ConflictError,
  InvalidDefinitionError,
  LeaseLostError,
  NotFoundError,
  QuorateError,
  RejectedError,
  UnavailableError,
} from "quorate";
import { jobs } from "../examples/jobs.js";
import { collect, ROOT, sharedServer } from "./support.js";

const { client, endpoints } = await sharedServer();
await client.apply(jobs, await readFile(`${ROOT}examples/jobs.toml`, "utf8"));

const idsOf = (rows: { id: string }[]) => rows.map((row) => row.id);

/** A client whose requests are recorded, and receive their response from `respond`. */
function spy(respond: (url: string, init: RequestInit) => Promise<Response> = fetch) {
  const requests: { url: string; headers: Headers }[] = [];
  const record = (url: string, init: RequestInit) => {
    requests.push({ url, headers: new Headers(init.headers) });
    return respond(url, init);
  };
  return { requests, client: new Client({ endpoints, fetch: record }) };
}

test("errors and rejections throw their class", async () => {
  await assert.rejects(client.create("lifecicle"), NotFoundError);
  await assert.rejects(client.get("lifecycle", "none"), NotFoundError);
  const { id } = await client.create(jobs, { context: { payload: "errors" } });
  await assert.rejects(client.create(jobs, { id, context: { payload: "x" } }), ConflictError);
  await assert.rejects(client.proposeTo(jobs, id, "Done"), (error) => {
    assert(error instanceof RejectedError);
    assert.deepEqual([error.applied, error.rejection.state], ["no", "Pending"]);
    return true;
  });
  const { tasks } = await client.tasks.poll(jobs, { worker: "w", tasks: ["process"] });
  const step = { machine: jobs, complete: { lease: tasks[0]?.lease ?? "" } };
  await client.transact([step]);
  await assert.rejects(client.transact([step]), LeaseLostError);
  await assert.rejects(client.tasks.get(jobs, tasks[0]?.id ?? ""), NotFoundError);
  await assert.rejects(client.apply("broken", "format = 1\nmachine = 7"), (error) => {
    assert(error instanceof InvalidDefinitionError);
    assert(error.message.includes(error.errors[0]?.rendered ?? "no errors"));
    return true;
  });
  const transaction = client.transact([{ machine: "lifecycle" }, { machine: "none" }]);
  await assert.rejects(transaction, (error: NotFoundError) => error.rejection?.step === 1);
  const nowhere = new Client({ endpoints: "127.0.0.1:1", timeoutMs: 300 });
  await assert.rejects(nowhere.get("lifecycle", "1"), UnavailableError);
});

test("an error is a RejectedError whenever it has a rejection", async () => {
  const classes = [AlreadyExistsError, ConflictError, LeaseLostError, NotFoundError, RejectedError];
  const classesOf = (call: Promise<unknown>) =>
    call.catch((error) => classes.filter((type) => error instanceof type));
  const { id } = await client.create("lifecycle");
  const other = {
    format: 1,
    machine: "jobs",
    version: 1,
    initial: "A",
    states: { A: { type: "final" } },
  };
  assert.deepEqual(await classesOf(client.apply(jobs, other)), [ConflictError]);
  assert.deepEqual(await classesOf(client.create("lifecycle", { id })), [
    AlreadyExistsError,
    ConflictError,
    RejectedError,
  ]);
  assert.deepEqual(await classesOf(client.get("lifecycle", "none")), [NotFoundError]);
  assert.deepEqual(await classesOf(client.propose("lifecycle", "none", "start")), [
    NotFoundError,
    RejectedError,
  ]);
});

test("bad input is refused and changes nothing", async () => {
  const { id } = await client.create("lifecycle");
  for (const options of [{ revison: 7 }, { expect: { revison: 7 } }] as object[]) {
    await assert.rejects(client.propose("lifecycle", id, "start", options), /revison/);
  }
  await assert.rejects(collect(client.list("lifecycle", { stat: "Init" } as object)), /stat/);
  await assert.rejects(client.propose("lifecycle", id, "start", { key: "a\nb" }), TypeError);
  for (const id of ["", "..", undefined as never]) {
    await assert.rejects(client.delete("lifecycle", id), TypeError);
  }
  assert.equal((await client.get("lifecycle", id)).revision, 1);
  for (const options of [
    { endpoints: "" },
    { endpoints: "ftp://host" },
    { endpoints: "http://host/path" },
    { endpoints: "10.0.0.1", token: "secret" },
    { token: "two words" },
    { timeoutMs: Number.NaN },
    { maxQueuedCalls: 0 },
    { certs: ROOT },
    { timeout: 1 } as object,
  ]) {
    assert.throws(() => new Client(options), TypeError, JSON.stringify(options));
  }
});

test("a password in an endpoint is not repeated in the error", () => {
  for (const endpoints of ["http://ann:secret@host", "ann:secret,1@host", ["a", "b:secret@c"]]) {
    const isDiscreet = (error: Error) =>
      error instanceof TypeError && !/secret/.test(error.message);
    assert.throws(() => new Client({ endpoints }), isDiscreet);
  }
});

test("a Map is refused, because JSON would drop its entries", async () => {
  const context = new Map([["a", 1]]) as never;
  await assert.rejects(client.create("lifecycle", { context }), /Map/);
});

test("a creation with a key and no id is replayed, or refused before it is sent", async () => {
  const machine = "lifecycle";
  const first = await client.create(machine, { key: "again" });
  assert.equal((await client.create(machine, { key: "again" })).id, first.id);
  assert.deepEqual(await client.proposeAll([{ machine, key: "again" }]), [first]);
  const { client: spied, requests } = spy();
  await assert.rejects(spied.transact([{ machine }], { key: "steps" }), /needs an `id`/);

  assert.equal(requests.length, 0);
});

test("an id may be any text", async () => {
  const id = "a/b?c#d %2e é😀";
  const actor = "ann";
  await client.create("lifecycle", { id, actor });
  const [record] = await collect(client.history("lifecycle", id));
  assert.equal(record?.actor, actor);
});

test("settings come from the environment", async (t) => {
  t.after(() => {
    for (const name of ["ENDPOINTS", "TOKEN", "TIMEOUT"]) delete process.env[`QUORATE_${name}`];
  });
  Object.assign(process.env, {
    QUORATE_ENDPOINTS: "localhost",
    QUORATE_TOKEN: "secret",
    QUORATE_TIMEOUT: "0s250ms",
  });
  const silent = (_: string, init: RequestInit) =>
    new Promise<Response>((_, reject) => init.signal?.addEventListener("abort", reject));
  await assert.rejects(new Client({ fetch: silent }).principals.me(), /within 250 ms/);
  const echo = async (url: string, init: RequestInit) =>
    Response.json({ roles: [url, new Headers(init.headers).get("authorization")] });
  const { roles } = await new Client({ fetch: echo }).principals.me({ timeoutMs: 60_000 });
  assert.deepEqual(roles, ["http://localhost:7480/v1/access", "Bearer secret"]);
  process.env.QUORATE_TIMEOUT = "10";
  assert.throws(() => new Client(), /QUORATE_TIMEOUT/);
});

test("the expected name of the cluster comes from the environment", async (t) => {
  t.after(() => delete process.env.QUORATE_EXPECT_CLUSTER);
  process.env.QUORATE_EXPECT_CLUSTER = "production";
  await assert.rejects(new Client({ endpoints }).principals.me(), { code: "wrong_cluster" });
  await new Client({ endpoints, expectCluster: "dev" }).principals.me();
  assert.throws(() => new Client({ expectCluster: "a\nb" }), /invalid cluster name/);
});

test("a batch throws if a line fails, unless it is told not to", async () => {
  const lines = [{ machine: "lifecycle" }, { machine: "lifecicle" }];
  await assert.rejects(client.proposeAll(lines), (error) => {
    assert(error instanceof BatchError);
    assert.deepEqual([error.code, error.applied], ["machine_not_found", "yes"]);
    return error.results.map((result) => result.outcome).join() === "created,rejected";
  });
  assert.equal((await client.proposeAll(lines, { throwOnFailure: false })).length, 2);
  assert.deepEqual(await client.proposeAll([]), []);
});

test("lists, histories, bulk operations and migrations cover all pages", async () => {
  const states = { A: { on: { tick: "A" } } };
  const definition = { format: 1, machine: "many", version: 1, initial: "A", states };
  await client.apply("many", definition);
  const ids = Array.from({ length: 1001 }, (_, index) => String(index));
  await client.proposeAll(ids.map((id) => ({ machine: "many", id })));
  await client.proposeAll(ids.map(() => ({ machine: "many", id: "0", event: "tick" })));
  assert.equal((await collect(client.list("many"))).length, 1001);
  const histories = await collect(client.histories("many"));
  const history = await collect(client.history("many", "0"));
  assert.deepEqual([histories.length, history.length], [1001, 1002]);
  assert.deepEqual(histories[0]?.records, history);
  const tick = { all: true, event: "tick", key: "once" };
  const started = await client.bulk("many", { ...tick, wait: false });
  const job = await client.bulk("many", tick);
  assert.deepEqual([started.status, job.id, job.changed], ["running", started.id, 1001]);
  assert.deepEqual((await client.jobs.list({ machine: "many" })).jobs, [job]);
  await client.proposeAll([{ machine: "many", id: "last" }]);
  await client.apply("many", { ...definition, version: 2 });
  const { changed, rows } = await client.machines.migrate("many", { limit: 1001 });
  assert.deepEqual([changed, rows.map((row) => row.instances)], [1001, [1001]]);
  assert.equal((await client.machines.migrate("many")).changed, 1);
});

test("parameters are bound wherever there is a filter, and need a value", async () => {
  const payload = `' || true || " &ü+`;
  const { id } = await client.create(jobs, { context: { payload } });
  const time = new Date((await client.get(jobs, id)).created_ms);
  const where = "ctx.payload in $texts && created == timestamp($time)";
  const filter = { where, params: { texts: [payload], time } };
  assert.deepEqual(idsOf(await collect(client.list(jobs, filter))), [id]);
  assert.deepEqual(idsOf(await collect(client.histories(jobs, filter))), [id]);
  assert.equal((await client.count(jobs, filter)).states.Pending, 1);
  assert.equal((await client.bulk(jobs, { ...filter, event: "cancel" })).changed, 1);
  const unset = { where, params: { ...filter.params, tenant: undefined as never } };
  const error = new TypeError("the parameter $tenant is undefined");
  await assert.rejects(client.listPage(jobs, unset), error);
  await assert.rejects(client.watch({ machine: jobs, ...unset }), error);
  await assert.rejects(client.machines.migrate(jobs, unset), error);
});

test("a live list has each instance once, and reports departures", async () => {
  const machine = "lifecycle";
  for (const id of ["live1", "live2", "live3", "other"]) await client.create(machine, { id });
  let hasMoved = false;
  const spied = spy(async (url, init) => {
    if (url.includes("cursor=") && !hasMoved) {
      hasMoved = true;
      await setTimeout(2); // The order has a resolution of one millisecond.
      await client.propose(machine, "live1", "start");
    }
    return fetch(url, init);
  });
  const { instances, changes } = await spied.client.listAndWatch(machine, {
    prefix: "live",
    where: "id != $id && state != $state",
    params: { id: "live3", state: "Stopped" },
    order_by: "entered",
    pageSize: 1,
  });
  assert.deepEqual(idsOf(instances), ["live2", "live1"]);
  for (const id of ["live3", "other"]) await client.propose(machine, id, "start");
  await client.delete(machine, "live3", { force: "test", purge: true });
  await client.propose(machine, "live1", "stop");
  await client.delete(machine, "live2", { force: "test" });
  const seen = [];
  for await (const { id, departed } of changes) {
    if (seen.push(departed ? `-${id}` : id) === 3) break;
  }
  assert.deepEqual(seen, ["live1", "-live1", "-live2"]);
});

test("a watch resumes from its position, and ends when it is closed or aborted", async () => {
  const first = await client.watch({ machine: "lifecycle" });
  for (const id of ["w1", "w2"]) await client.create("lifecycle", { id });
  for await (const change of first) {
    assert.equal(change.id, "w1");
    break;
  }
  const abort = new AbortController();
  const options = { machine: "lifecycle", from: first.position, signal: abort.signal };
  const second = await client.watch(options);
  const third = await client.watch();
  assert.equal((await second.next()).value.id, "w2");
  const aborted = second.next();
  const closed = third.next();
  abort.abort(new Error("enough"));
  third.close();
  await assert.rejects(aborted, /enough/);
  assert.equal((await closed).done, true);
  await assert.rejects(client.watch({ machine: "lifecicle" }), NotFoundError);
});

test("a wait ends at its limit or its signal", async () => {
  const { id } = await client.create("lifecycle");
  const states = ["Running"];
  assert.equal((await client.wait("lifecycle", id, { states, waitMs: 20 })).outcome, "timed_out");
  const signal = AbortSignal.timeout(20);
  await assert.rejects(client.wait("lifecycle", id, { states, signal }), { name: "TimeoutError" });
  const { client: cancelled, requests } = spy();
  await assert.rejects(cancelled.create("lifecycle", { signal }), { name: "TimeoutError" });
  assert.deepEqual(requests, []);
});

/** Node 20.20 warns of a leak when a signal has more than ten listeners. */
test("calls that share a signal add one listener to it, and remove it", async () => {
  const { signal } = new AbortController();
  const calls = Array.from({ length: 12 }, () => client.count("lifecycle", { signal }));
  assert.equal(getEventListeners(signal, "abort").length, 1);
  await Promise.all(calls);
  (await client.watch({ signal })).close();
  await assert.rejects(client.watch({ machine: "lifecicle", signal }), NotFoundError);
  assert.equal(getEventListeners(signal, "abort").length, 0);
});

test("a change that is not idempotent is not repeated after an unknown outcome", async () => {
  const { client, requests } = spy(async () => new Response("", { status: 502 }));
  await assert.rejects(client.cluster.removeMember(2), { applied: "unknown" });
  assert.equal(requests.length, 1);
});

test("a dry run follows its cursor, and a failed wait says that the job has started", async () => {
  const responses = [
    Response.json({ outcome: "accepted", id: 0, status: "running", cursor: "c" }),
    Response.json({ outcome: "accepted", id: 0, status: "completed" }),
    Response.json({ outcome: "accepted", id: 1, status: "running" }),
    Response.json({ code: "forbidden", detail: "", applied: "no" }, { status: 403 }),
  ];
  const { client } = spy(async () => responses.shift() ?? assert.fail("too many requests"));
  const tick = { all: true, event: "tick" };
  assert.equal((await client.bulk("m", { ...tick, dry_run: true })).status, "completed");
  await assert.rejects(client.bulk("m", tick), { code: "forbidden", applied: "yes" });
});

test("the active trace context is passed on", async () => {
  const { client, requests } = spy();
  await client.create("lifecycle");
  context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());
  propagation.setGlobalPropagator(new W3CTraceContextPropagator());
  const span = { traceId: "1".repeat(32), spanId: "2".repeat(16), traceFlags: 1 };
  const traceparent = `00-${"3".repeat(32)}-${"4".repeat(16)}-00`;
  await context.with(trace.setSpanContext(context.active(), span), async () => {
    await client.proposeAll([{ machine: "lifecycle" }]);
    await client.count("lifecycle", { traceparent });
  });
  const sent = new Set(requests.map((request) => request.headers.get("traceparent")));
  assert.deepEqual([...sent], [null, `00-${span.traceId}-${span.spanId}-01`, traceparent]);
});

test("a connection that closes after an early response does not end the process", async (t) => {
  const problem = JSON.stringify({ code: "too_large", applied: "no", detail: "too large" });
  const server = createServer((socket) => {
    socket.on("error", () => {});
    socket.once("data", () => {
      socket.pause();
      socket.write(`HTTP/1.1 413 Too Large\r\ncontent-length: ${problem.length}\r\n\r\n${problem}`);
      setImmediate(() => socket.destroy());
    });
  }).listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  const refused = new Client({ endpoints: `127.0.0.1:${port}`, timeoutMs: 300 });
  const context = { text: "x".repeat(6_000_000) };
  for (let round = 0; round < 10; round++) {
    await assert.rejects(refused.create("lifecycle", { context }), QuorateError);
  }
});

test("a transaction that completes a task waits for its instance", async () => {
  const codes = ["instance_busy", "machine_suspended", "lease_lost"];
  const { client } = spy(async () => {
    if (codes[0] === "instance_busy") {
      // This pause exceeds the timeout, so the call has to start again.
      const problem = { code: codes.shift(), detail: "", applied: "no" };
      return Response.json(problem, { status: 429, headers: { "retry-after": "3600" } });
    }
    const rejection = { outcome: "rejected", step: 0, code: codes.shift(), detail: "" };
    return Response.json(rejection, { status: 409 });
  });
  const completion = client.transact([{ machine: "m", complete: { lease: "l" } }], { key: "k" });
  await assert.rejects(completion, LeaseLostError);
});

test("an empty id is refused in a shared request, not replaced", async () => {
  const create = (key: string) => client.create("lifecycle", { id: "", key });
  const refusal = { code: "invalid_argument", applied: "no" };
  await Promise.all(["empty-1", "empty-2"].map((key) => assert.rejects(create(key), refusal)));
});
