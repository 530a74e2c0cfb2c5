// Calls every hand-written method, and generated ones of each shape, on a real node, over TLS.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createHash, generateKeyPairSync, sign } from "node:crypto";
import { subscribe } from "node:diagnostics_channel";
import { copyFile, cp, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { AccessDeniedError, Client, inState } from "quorate";
import { BINARY, collect, ROOT, sharedServer, until } from "./support.js";

const { client, endpoints, certs = "" } = await sharedServer({ tls: true });
/** A path in the server's directory, which is deleted with it. */
const scratch = (name: string) => join(certs, "../..", name);
const quorate = (...args: string[]) => execFileSync(BINARY, args, { stdio: "pipe" });

const requests = new Set<string>();
subscribe("undici:request:create", (message) => {
  const { method, path } = (message as { request: { method: string; path: string } }).request;
  requests.add(`${method} ${path.split("?")[0]}`);
});

test("machines and instances", async () => {
  const states = { A: { on: { go: "B" } }, B: { on: { end: "C" } }, C: { type: "final" } };
  const streams = { log: { items: "int" } };
  const definition = { format: 1, machine: "m", version: 1, initial: "A", states, streams };
  assert.equal((await client.apply("m", definition)).created, true);
  assert((await collect(client.machines.list())).some((one) => one.machine === "m"));

  const changes = await client.watch({ machine: "m" });
  const request = `${await client.openSession()}:1`;
  const created = await client.create("m", { id: "1", request });
  assert.deepEqual(await client.create("m", { id: "1", request }), created);
  assert.equal((await changes.next()).value.id, "1");
  changes.close();
  await client.append("m", "1", "log", [7]);
  assert.equal((await client.readStreamPage("m", "1", "log")).records[0]?.item, 7);
  await client.proposeAll([{ machine: "m", id: "2" }]);
  assert.equal((await client.transact([{ machine: "m", id: "3" }]))[0]?.outcome, "created");
  assert.equal((await client.propose("m", "1", "go")).outcome, "committed");
  assert((await client.proposeTo("m", "1", "C", { explain: true })).explain);
  assert.equal((await client.wait("m", "1")).outcome, "reached");
  assert.equal((await client.get("m", "1", { consistency: "stale" })).final, true);
  assert.equal((await client.getMany("m", ["none", "1"]))[1]?.state, "C");
  assert.deepEqual((await client.count("m")).states, { A: 2, B: 0, C: 1 });
  assert.equal((await collect(client.list("m", { state: "A", pageSize: 1 }))).length, 2);
  assert.equal((await collect(client.list("m", { prefix: "2" }))).length, 1);
  assert.equal((await client.bulk("m", { prefix: "2", event: "go", dry_run: true })).changed, 1);
  const { cursor } = await client.listPage("m", { pageSize: 2 });
  assert.equal((await client.listPage("m", { cursor: cursor ?? "" })).instances[0]?.id, "3");
  const reviver = (key: string, value: unknown) => (key === "state" ? "revived" : value);
  assert.equal((await new Client({ endpoints, certs, reviver }).get("m", "2")).state, "revived");
  assert.equal((await client.events({ machine: "m", state: "A", limit: 1 })).events[0]?.id, "3");
  const simulated = await client.machines.simulate("m", { steps: [{ event: "go" }] });
  assert.equal(simulated.instance?.state, "B");
  assert.equal((await collect(client.history("m", "1", { from: 2 }))).length, 2);
  assert.equal((await collect(client.histories("m", { state: "C" })))[0]?.records.length, 3);
  assert.deepEqual(await collect(client.children("m", "1")), []);
  await assert.rejects(client.abandon("m", "1"), { code: "conflict" });
  assert.equal((await client.delete("m", "1")).state, "C");
  assert.equal((await client.delete("m", "2", { force: "test" })).state, "A");

  const next = [{ ...definition, version: 2 }];
  assert.equal((await client.applyAll(next, { dry_run: true })).applied, false);
  assert.equal((await client.applyAll(next)).machines[0]?.result, "changed");
  assert.equal((await client.machines.get("m", { version: 1 })).version, 1);
  assert.equal((await client.machines.migrate("m", { dry_run: true })).rows[0]?.instances, 1);
  await assert.rejects(client.machines.migrate("m", { version: 1 }), { code: "conflict" });
  const [stale] = await collect(client.list("m"));
  assert.ok(stale);
  assert.equal((await client.machines.migrate("m", { version: 2 })).changed, 1);
  const forced = client.delete("m", stale.id, { force: "test", etag: stale.etag });
  await assert.rejects(forced, { code: "conflict" });
  const { edges } = await client.machines.statistics("m");
  assert.deepEqual(edges[0]?.triggers, { "(create)": edges[0]?.count });
  assert.equal((await client.bulk("m", { all: true, delete: true, force: "test" })).changed, 1);
  assert.equal((await client.machines.suspend("m")).machine, "m");
  assert.equal((await client.machines.resume("m")).was_suspended, true);
  assert.equal((await client.machines.delete("m")).outcome, "deleted");
});

test("skip_undo overrides the protection of the undo log", async () => {
  const states = {
    Booking: { invoke: { task: "book", undo: "cancel", onDone: "Reserved" } },
    Reserved: { on: { abort: "Undoing" } },
    Undoing: { compensate: true, onDone: "Failed" },
    Failed: { type: "final" },
  };
  await client.apply("trip", {
    format: 1,
    machine: "trip",
    version: 1,
    initial: "Booking",
    states,
  });
  await client.create("trip", { id: "1" });
  await client.tasks.poll("trip", { worker: "w", tasks: ["book"] });

  const conflict = { code: "conflict" };
  await assert.rejects(client.proposeTo("trip", "1", "Failed", { force: "test" }), conflict);
  await client.proposeTo("trip", "1", "Failed", { force: "test", skip_undo: true });
  await assert.rejects(client.delete("trip", "1"), conflict);
  await client.delete("trip", "1", { skip_undo: true });
  await assert.rejects(client.create("trip", { state: "Reserved" }), conflict);
  await client.create("trip", { state: "Reserved", skip_undo: true });
});

test("tasks, their queues and their incidents", async () => {
  const { tasks, incidents } = client;
  await client.apply("jobs", await readFile(`${ROOT}examples/jobs.toml`, "utf8"));
  for (const id of ["1", "2", "3"]) await client.create("jobs", { id, context: { payload: id } });
  const poll = { worker: "w", tasks: ["process"], max: 3 };
  await tasks.updateQueue("jobs", "process", { paused: true });
  assert.deepEqual((await tasks.poll("jobs", { ...poll, waitMs: 10 })).tasks, []);
  await tasks.updateQueue("jobs", "process", { paused: false });
  assert.deepEqual((await tasks.poll("jobs", { ...poll, taskKey: "other" })).tasks, []);
  const waiting = { worker: "w", machines: { jobs: ["process"] }, waitMs: 30_000 };
  assert.deepEqual(await tasks.waitForTasks(waiting), { ready: ["jobs"] });
  const [first, second, third] = (await tasks.poll("jobs", poll)).tasks;
  assert(first && second && third);
  assert.equal((await tasks.workers({ machine: "jobs" })).workers[0]?.worker, "w");

  const [renewal] = await tasks.renew("jobs", [{ lease: first.lease, progress: 5 }]);
  assert.equal(renewal?.status, "held");
  assert.equal((await tasks.get("jobs", first.id)).progress, 5);
  const cancellations = tasks.waitForCancellations("jobs", { worker: "w", waitMs: 30_000 });
  await client.propose("jobs", "3", "cancel");
  assert.deepEqual(await cancellations, [third.lease]);

  const failure = { action: "fail", error: { code: "bad", message: "" }, permanent: true } as const;
  const reports = [first, second, third].map(({ lease }) => ({ lease, ...failure }));
  const results = await tasks.report("jobs", reports);
  assert.equal(results.map(({ result }) => result).join(), "failed,failed,cancelled");
  assert.equal((await collect(tasks.list("jobs", { status: "failed", pageSize: 1 }))).length, 2);

  const [one, two] = await collect(incidents.list("jobs", { code: "bad", pageSize: 1 }));
  assert(one && two);
  assert.equal((await incidents.listPage("jobs")).causes[0]?.count, 2);
  assert.deepEqual(await collect(incidents.waiting("jobs")), []);
  const { events } = await client.events({ machine: "jobs", incidents: true });
  assert.equal(events.map(({ outcome }) => outcome).join(), "incident,incident");
  const waited = await client.wait("jobs", "1");
  assert.deepEqual(waited.outcome === "incident" && waited.incidents[0]?.id, one.id);
  const ignored = await client.wait("jobs", "1", { ignore_incidents: true, waitMs: 0 });
  assert.equal(ignored.outcome, "timed_out");

  assert.equal((await incidents.retry("jobs", { filter: {}, dry_run: true })).changed, 2);
  assert.equal((await tasks.retryAll("jobs")).changed, 0);
  await assert.rejects(incidents.retry("jobs", { ids: [] }), /either `ids` or `filter`/);
  assert.equal((await incidents.discard("jobs", { ids: [two.id] })).failures[0]?.id, `${two.id}`);
  const unknown = Array.from({ length: 150 }, (_, index) => two.id + 1 + index);
  const { changed, failed } = await incidents.resolve("jobs", { ids: [one.id, ...unknown] });
  assert.equal(changed, 1);
  assert.equal(failed, unknown.length);
  assert.equal((await incidents.retry("jobs", { filter: { code: "bad" } })).changed, 1);
  assert.equal((await tasks.queues({ machine: "jobs" })).queues[0]?.counts.ready, 1);
});

test("the cluster and the node", async () => {
  const { cluster, node } = client;
  assert.equal((await cluster.status()).leader, 1);
  assert.equal((await cluster.elections()).elections[0]?.leader, 1);
  assert.deepEqual((await cluster.metrics({ afterMs: Date.now() + 600_000 })).samples, []);
  await assert.rejects(cluster.init(), { code: "refused" });
  await assert.rejects(cluster.testClock(), { code: "refused" });
  await assert.rejects(cluster.advanceTestClock({ to_ms: 1 }), { code: "refused" });
  assert.equal((await cluster.transferLeadership({ to: 1 })).leader, 1);
  const { id } = await cluster.addMember({ peer: "127.0.0.1:1", voter: false });
  assert.equal((await cluster.demoteMember(id)).id, id);
  assert.equal((await cluster.removeMember(id)).id, id);
  await assert.rejects(cluster.promoteMember(id), { code: "refused" });
  await cluster.setStorage({ feed_max_age_ms: 86_400_000 });
  await cluster.verifyStorage();
  assert.equal((await cluster.beginUpgrade({ replay: true })).was_waiting, false);
  assert.deepEqual((await cluster.quiesce()).missing, []);
  assert.equal((await cluster.resume()).was_paused, true);
  assert.equal((await cluster.storage()).settings.feed_max_age_ms, 86_400_000);
  await writeFile(scratch("backup"), await cluster.backup());
  quorate("backup", "verify", scratch("backup"));

  assert.equal((await node.info()).node, 1);
  assert.equal((await node.live()).ok, true);
  assert((await node.ready({ verbose: true, exclude: ["disk", "applied"] })).checks?.length);
  assert.match(await node.metrics(), /^quorate_/m);
  assert((await node.openapi()).paths);
  assert.equal((await node.setLogLevel({ level: "warn" })).level, "warn");
});

test("certificates are reloaded, and files that are half replaced are ignored", async () => {
  const directory = scratch("rotating");
  await cp(certs, directory, { recursive: true });
  const rotating = new Client({ endpoints, certs: directory });
  assert.equal((await rotating.principals.me()).name, "dev");
  quorate("cert", "client", "next", "--dir", join(certs, ".."));
  const replace = (name: string) =>
    copyFile(join(certs, "../client-next", name), join(directory, name));
  await replace("tls.crt");
  for (const end = performance.now() + 1100; performance.now() < end; ) {
    assert.equal((await rotating.principals.me()).name, "dev");
  }
  await replace("tls.key");
  await until(async () => (await rotating.principals.me()).name === "next");
});

test("principals, tokens and signatures", async () => {
  const { principals } = client;
  await principals.add("dev", { roles: ["operator"] });
  const token = "quorate_0123456789abcdef";
  const token_sha256 = createHash("sha256").update(token).digest("hex");
  await principals.add("ann", { roles: ["proposer"], token_sha256 });
  assert.equal((await principals.list()).principals.length, 2);
  await cp(join(certs, "ca.crt"), scratch("ca-only/ca.crt"));
  const ann = new Client({ endpoints, certs: scratch("ca-only"), token });
  assert.equal((await ann.principals.me()).name, "ann");

  const { publicKey, privateKey } = generateKeyPairSync("ed25519");
  const public_key = Buffer.from(publicKey.export({ format: "jwk" }).x ?? "", "base64url");
  const { cluster } = await principals.addKey("ann", { public_key: public_key.toString("hex") });
  const { id } = await ann.create("lifecycle");
  const text = JSON.stringify({
    ...{ purpose: "quorate proposal 1", cluster, by: "ann", machine: "lifecycle", id },
    ...{ proposal: { event: "start" }, key: "k", until_ms: Date.now() + 600_000 },
  });
  const signature = sign(null, Buffer.from(text), privateKey).toString("hex");
  assert.equal((await ann.proposeSigned({ text, signature })).outcome, "committed");
  await principals.revokeKey("ann");

  // Only an operator may import.
  const forbidden = { code: "forbidden" };
  await assert.rejects(ann.create("lifecycle", { state: "Running" }), forbidden);

  const ended = ann
    .worker("jobs")
    .task("process", () => {})
    .run();
  const refused = assert.rejects(ended, AccessDeniedError);
  await client.wait("jobs", "2");
  await principals.revoke("ann");
  await refused;
});

test("every operation without a generated method has been called", async () => {
  const document = JSON.parse(
    await readFile(`${ROOT}../../crates/platform/server/openapi.json`, "utf8"),
  );
  const operations = Object.entries<object>(document.paths)
    // These are the files of the web console.
    .filter(([path]) => !path.startsWith("/ui"))
    .flatMap(([path, methods]) =>
      Object.entries(methods)
        .filter(([, operation]) => !operation["x-method"])
        .map(([method]) => `${method.toUpperCase()} ${path}`),
    );
  assert(operations.length > 0);
  const missing = operations.filter((operation) => {
    const pattern = new RegExp(`^${operation.replace(/\{\w+\}/g, "[^/]+")}$`);
    return ![...requests].some((request) => pattern.test(request));
  });
  // Even a lone wait uses `POST /v1/waits`, and readers of streams use long polls.
  assert.deepEqual(missing, [
    "GET /v1/machines/{machine}/instances/{id}/streams/{stream}/events",
    "GET /v1/machines/{machine}/instances/{id}/wait",
  ]);
});

test("inState matches whole names in any region", () => {
  const state: string = "On.Light.Dim,On.Link.Up";
  const paths = ["On", "On.Li", "On.Link.Up", "Link.Up", state, "On.Light,Off"];
  const active = paths.filter((path) => inState(state, path));
  assert.deepEqual(active, ["On", "On.Link.Up", state]);
});

test("a rejection has the error of its guard", async () => {
  await client.apply("till", {
    format: 1,
    machine: "till",
    version: 1,
    initial: "Open",
    context: { cents: { type: "int", default: 0 } },
    states: { Open: { on: { pay: { guard: "ctx.cents > 0", error: { code: "empty" } } } } },
  });
  const { id } = await client.create("till");
  const error = await client.propose("till", id, "pay").catch((error) => error);
  assert.deepEqual([error.code, error.rejection.error_code], ["guard_failed", "empty"]);
});
