// What the conformance tests cannot see of shared requests: values, classes and traces.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { Client, type ClientOptions, NotFoundError, QuorateError } from "quorate";
import { collect, gate, sharedServer, until } from "./support.js";

const server = await sharedServer();
const machine = "door";
await server.client.apply(machine, {
  format: 1,
  machine,
  version: 1,
  initial: "Shut",
  context: { note: { type: "string", default: "" } },
  states: {
    Shut: { on: { open: "Open", remove: "Gone" } },
    Open: { on: { shut: "Shut" } },
    Gone: { type: "final" },
  },
});

type Sent = { path: string; body: string; headers: Headers; signal: AbortSignal };
type Respond = (forward: () => Promise<Response>, number: number, sent: Sent) => Promise<Response>;

/** A client whose requests are recorded, and pass through `respond`. They are numbered from 1. */
function spy(respond: Respond = (forward) => forward(), options: ClientOptions = {}) {
  const requests: Sent[] = [];
  const record = (url: string, init: RequestInit) => {
    const sent = {
      path: url.slice(url.indexOf("/v1/")),
      body: String(init.body ?? ""),
      headers: new Headers(init.headers),
      signal: init.signal as AbortSignal,
    };
    return respond(() => fetch(url, init), requests.push(sent), sent);
  };
  return {
    requests,
    client: new Client({ ...options, endpoints: server.endpoints, fetch: record }),
  };
}

const parseLines = (text = "") =>
  text
    .trimEnd()
    .split("\n")
    .map((line) => JSON.parse(line));
const respondWith = (...lines: object[]) =>
  new Response(lines.map((line) => `${JSON.stringify(line)}\n`).join(""));
const problem = (code: string, applied = "no") => ({ code, applied, detail: "", hint: "" });
const times = <T>(length: number, make: (index: number) => T) =>
  Array.from({ length }, (_, index) => make(index));

async function createDoors(count: number): Promise<string[]> {
  const created = await Promise.all(times(count, () => server.client.create(machine)));
  return created.map(({ id }) => id);
}

test("a call has the same result in a shared request as alone", async () => {
  const [id = "", other = ""] = await createDoors(2);
  const { client, requests } = spy();
  const calls: (() => Promise<unknown>)[] = [
    () => client.create(machine, { key: "generated" }),
    () => client.create(machine, { id, key: "exists" }),
    () => client.create(machine, { id: " ", key: "blank" }),
    () => client.create(machine, { id, event: "open" } as object),
    () => client.create(machine, { context: { note: 1n } }),
    () => client.propose(machine, id, "open", { key: "opens", actor: "ann" }),
    () => client.propose(machine, "absent", undefined as never),
    () => client.proposeTo(machine, "absent", "Open", { key: "absent" }),
    () => client.get(machine, other),
    () => client.get(machine, "absent"),
    () => client.get("absent", id),
  ];
  const together = await Promise.allSettled(calls.map((call) => call()));
  const sharedPaths = () =>
    requests.map(({ path }) => path).filter((path) => !/machines/.test(path));
  for (const [index, call] of calls.entries()) {
    assert.deepEqual([together[index]], await Promise.allSettled([call()]), String(call));
  }
  assert.deepEqual(sharedPaths(), ["/v1/proposals", "/v1/reads"]);
  assert.equal((await collect(client.history(machine, id))).at(-1)?.actor, "ann");
});

test("each call has its own trace, and a shared request has none", async () => {
  const { client, requests } = spy();
  const trace = { traceparent: `00-${"3".repeat(32)}-${"4".repeat(16)}-00`, baggage: "a=1" };
  const [{ id }] = await Promise.all([client.create(machine, trace), client.create(machine)]);
  await Promise.all([client.get(machine, id, trace), client.get(machine, id)]);
  await Promise.all([trace, {}].map((it) => client.wait(machine, id, { ...it, states: ["Shut"] })));
  assert.equal(requests.length, 3);
  for (const { body, headers } of requests) {
    const items = parseLines(body).flatMap((line) => line.reads ?? line.waits ?? line);
    assert.deepEqual(
      items.map((item) => item.trace),
      [trace, undefined],
    );
    assert(!headers.has("traceparent") && !headers.has("baggage"));
  }
});

test("only reads of the same consistency share a request, and the reviver sees it", async () => {
  const [id = ""] = await createDoors(1);
  const reviver = (key: string, value: unknown) => (key === "state" ? "revived" : value);
  const { client, requests } = spy(undefined, { reviver });
  const reads = times(4, (n) => client.get(machine, id, n % 2 ? { consistency: "stale" } : {}));
  for (const { state } of await Promise.all(reads)) assert.equal(state, "revived");
  assert.deepEqual(
    requests.map(({ path }) => path),
    ["/v1/reads", "/v1/reads?consistency=stale"],
  );
});

test("only a backlog opens more than two requests, and its bytes are bounded", async () => {
  const { client, requests } = spy((_forward, _number, { signal }) =>
    once(signal, "abort").then(() => Response.error()),
  );
  const controller = new AbortController();
  const { signal } = controller;
  const codes: string[] = [];
  const create = async (count: number, note = "") => {
    times(count, () =>
      client
        .create(machine, { context: { note }, signal, timeoutMs: Number.POSITIVE_INFINITY })
        .catch((error) => codes.push(error.code)),
    );
    await setImmediate();
    return requests.map(({ body }) => parseLines(body).length);
  };
  assert.deepEqual(await create(80), [40, 40]);
  assert.deepEqual(await create(127), [40, 40]);
  assert.deepEqual(await create(1000), [40, 40, ...times(6, () => 128)]);
  await create(269, "x".repeat(250_000));
  assert.deepEqual(codes, ["overloaded"]);
  controller.abort();
  assert(requests.every((request) => request.signal.aborted));
});

test("calls that back off do not hold up others", async () => {
  const refusal = { status: 429, headers: { "retry-after": "3600" } };
  const { client } = spy(async (forward, number) =>
    number <= 8 ? Response.json(problem("overloaded"), refusal) : forward(),
  );
  const controller = new AbortController();
  const options = { signal: controller.signal, timeoutMs: Number.POSITIVE_INFINITY };
  const paused = times(8 * 128, () => client.create(machine, options).catch((error) => error.name));
  assert.equal((await client.create(machine)).outcome, "created");
  controller.abort();
  assert.deepEqual(new Set(await Promise.all(paused)), new Set(["AbortError"]));
});

test("each line has its own age and commit status", async () => {
  const { client, requests } = spy(async (_, number) => {
    if (number > 1) return Response.json(problem("unauthenticated"), { status: 401 });
    return respondWith(
      { line: 1, ...problem("timed_out", "unknown") },
      { line: 2, ...problem("overloaded") },
      { complete: true, responses: 2 },
    );
  });
  const calls = times(2, () => client.create(machine).catch((error) => error.applied));
  assert.deepEqual(await Promise.all(calls), ["unknown", "no"]);
  const [unknown, refused] = parseLines(requests[1]?.body);
  assert(unknown.age_ms > 0 && unknown.age_ms % 1000 === 0);
  assert.deepEqual(refused, parseLines(requests[0]?.body)[1]);
});

test("a call that runs out of time has the last error of its own line", async () => {
  const codes = ["timed_out", "overloaded"];
  const { client } = spy(async (_forward, number, { signal }) => {
    if (number > 1) return once(signal, "abort").then(() => Response.error());
    const lines = codes.map((code, index) => ({ line: index + 1, ...problem(code) }));
    return respondWith(...lines, { complete: true, responses: 2 });
  });
  const create = () => client.create(machine, { timeoutMs: 2000 }).catch((error) => error.code);
  assert.deepEqual(await Promise.all(times(2, create)), codes);
});

test("calls get through a proxy that has a lower limit on the size", async () => {
  const { client } = spy(async (forward, _, { body }) =>
    body.length > 150 ? new Response("<html>", { status: 413 }) : forward(),
  );
  const waited = await Promise.all(
    times(4, () => client.createAndWait(machine, { states: ["Shut"] })),
  );
  const ids = waited.map(({ write }) => write.id);
  assert.deepEqual(
    (await client.getMany(machine, ids)).map((instance) => instance?.id),
    ids,
  );
  await Promise.all(ids.map((id) => client.wait(machine, id, { states: ["Shut"] })));
});

test("getMany is not limited by the queue, and asks again for what is unprocessed", async () => {
  const [first = "", last = ""] = await createDoors(2);
  const ids = [first, ...times(999, String), last];
  const leaveOut: Respond = async (forward, number) => {
    if (number > 1) return forward();
    const { results } = await (await forward()).json();
    return Response.json({ results: results.fill({ unprocessed: true }, 990) });
  };
  const { client, requests } = spy(leaveOut, { maxQueuedCalls: 1 });
  const found = (await client.getMany(machine, ids)).map((instance) => instance?.id);
  assert.deepEqual(found, [first, ...times(999, () => undefined), last]);
  assert.equal(JSON.parse(requests[1]?.body ?? "").reads.length, 10);
  assert.deepEqual(await client.getMany(machine, []), []);
  await assert.rejects(client.getMany("absent", ["a", "b"]), NotFoundError);
  await assert.rejects(client.getMany(machine, first), TypeError);
});

test("a response with too few reads answers none of them", async () => {
  const { client } = spy(async () => Response.json({ results: [{ instance: { id: "b" } }] }));
  const error = { code: "invalid_response", applied: "no" };
  await Promise.all(["a", "b"].map((id) => assert.rejects(client.get(machine, id), error)));
});

test("a wait sees a state that was passed while its response was cut", async () => {
  const [id = ""] = await createDoors(1);
  const { client } = spy(async (forward, number) => {
    if (number === 2) return respondWith({ index: 0, error: problem("not_ready") });
    if (number > 2) return forward();
    const reader = (await forward()).body?.getReader();
    const start = await reader?.read();
    await reader?.cancel();
    for (const event of ["open", "shut"]) await server.client.propose(machine, id, event);
    return new Response(start?.value);
  });
  const outcome = await client.wait(machine, id, { states: ["Open"], waitMs: 60_000 });
  assert.equal(outcome.outcome === "reached" && outcome.revision, 2);
});

test("new waits take the shorter lanes, and move on to a longer one", async () => {
  const ids = await createDoors(4);
  const held = gate();
  const { client, requests } = spy((forward) => held.opened.then(forward), { maxQueuedCalls: 4 });
  const waits = [];
  for (const id of ids) {
    waits.push(client.wait(machine, id));
    await setImmediate();
  }
  assert.deepEqual(
    requests.map(({ path }) => path.split("=")[1]),
    ["5000ms", "300ms", "20ms"],
  );
  await assert.rejects(client.wait(machine, "fifth"), { code: "overloaded", applied: "no" });
  held.open();
  const hasMoved = ({ path, body }: Sent) => !path.endsWith("=20ms") && body.includes(`${ids[3]}`);
  await until(() => requests.some(hasMoved));
  await Promise.all(ids.map((id) => server.client.propose(machine, id, "remove")));
  for (const { outcome } of await Promise.all(waits)) assert.equal(outcome, "reached");
});

test("an invalid or cancelled wait ends by itself, and the last one ends the request", async () => {
  const [id = ""] = await createDoors(1);
  const { client, requests } = spy();
  const controller = new AbortController();
  const cancelled = client.wait(machine, id, { signal: controller.signal });
  const others = [id, "absent", "\ud800"].map((id) =>
    client.wait(machine, id, { waitMs: 0 }).then(
      ({ outcome }) => outcome,
      ({ code }) => code,
    ),
  );
  assert.deepEqual(await Promise.all(others), [
    "timed_out",
    "instance_not_found",
    "invalid_argument",
  ]);
  controller.abort();
  await assert.rejects(cancelled, { name: "AbortError" });
  await until(() => requests.at(-1)?.signal.aborted);
});

test("a wait fails if no node serves it", async () => {
  const nowhere = new Client({ endpoints: "127.0.0.1:1", timeoutMs: 100 });
  await assert.rejects(nowhere.wait(machine, "a", { waitMs: 0 }), {
    name: "UnavailableError",
    applied: "no",
  });
});

test("a write with a wait attaches by its key, and an error of the wait has the write", async () => {
  const { client } = server;
  const [id = ""] = await createDoors(1);
  const open = () =>
    client.proposeAndWait(machine, id, "open", { key: "attach", states: ["Open"] });
  const first = await open();
  await client.propose(machine, id, "shut");
  assert.deepEqual(await open(), first);
  await assert.rejects(client.proposeAndWait(machine, id, "shut"), {
    code: "no_transition",
    applied: "no",
  });
  await assert.rejects(client.createAndWait(machine, { id: "late", waitMs: -1 }), TypeError);
  await assert.rejects(client.createAndWait(machine, { id: "late", states: ["Ajar"] }), (error) => {
    assert(error instanceof QuorateError);
    assert.deepEqual([error.applied, error.write?.outcome], ["yes", "created"]);
    return true;
  });
});
