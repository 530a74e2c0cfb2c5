// The package as a user gets it: `npm pack`, the README, the examples, a browser, the test server.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { cp, mkdir, mkdtemp, readFile, rm, symlink, writeFile } from "node:fs/promises";
import { createServer, request as forward } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { promisify } from "node:util";
import { startServer } from "quorate/testing";
import { BINARY, ROOT, sharedServer, until } from "./support.js";

const run = promisify(execFile);
const project = await mkdtemp(join(tmpdir(), "quorate-project-"));
after(() => rm(project, { recursive: true, maxRetries: 10 }));
const installed = join(project, "node_modules/quorate");
const [{ endpoints }] = await Promise.all([sharedServer(), install()]);
const inProject = { cwd: project, env: { ...process.env, QUORATE_ENDPOINTS: endpoints } };

const readme = await readFile(`${ROOT}README.md`, "utf8");
const examples = [...readme.matchAll(/```ts\n(.*?)```\n\n```text\n(.*?)```/gs)];

/** Unpacks the package, and links its dependencies and the types of Node. */
async function install() {
  await run("npm", ["pack", "--ignore-scripts", "--pack-destination", project], { cwd: ROOT });
  const { version, dependencies } = JSON.parse(await readFile(`${ROOT}package.json`, "utf8"));
  await mkdir(installed, { recursive: true });
  const archive = join(project, `quorate-${version}.tgz`);
  await run("tar", ["-xzf", archive, "--strip-components=1", "-C", installed]);
  for (const name of ["@types", ...Object.keys(dependencies)]) {
    await symlink(`${ROOT}node_modules/${name}`, join(project, "node_modules", name));
  }
  await writeFile(join(project, "package.json"), '{ "type": "module" }');
  await cp(`${ROOT}examples`, project, { recursive: true });
}

test("the examples pass `tsc --strict` of TypeScript 5, and a misspelt task does not", async () => {
  const worker = await readFile(join(project, "worker.ts"), "utf8");
  assert(worker.trimEnd().split("\n").length <= 15);
  await writeFile(join(project, "misspelt.ts"), worker.replace('"process"', '"procses"'));
  assert.equal(examples.length, readme.split("```ts").length - 1);
  for (const [index, [, code = ""]] of examples.entries()) {
    await writeFile(join(project, `readme${index}.ts`), code);
  }
  // Without the types of the DOM, and without `skipLibCheck`.
  const compilerOptions = { strict: true, module: "nodenext", target: "es2022", lib: ["es2022"] };
  await writeFile(join(project, "tsconfig.json"), JSON.stringify({ compilerOptions }));
  const tsc = run(process.execPath, [`${ROOT}node_modules/typescript/bin/tsc`], inProject);
  await assert.rejects(tsc, ({ stdout }) => {
    assert.match(
      stdout,
      /^misspelt\.ts\(\d+,\d+\): error TS\d+: Argument of type '"procses"' [^\n]*\n$/,
    );
    return true;
  });
});

test("the examples of the README print what it says", async () => {
  for (const [index, [, , output]] of examples.entries()) {
    const { stdout, stderr } = await run(process.execPath, [`readme${index}.js`], inProject);
    assert.equal(stdout, output, stderr);
  }
});

test("the example worker finishes a job, and stops on SIGTERM", async (t) => {
  const worker = spawn(process.execPath, ["worker.js"], { ...inProject, stdio: "inherit" });
  t.after(() => worker.kill("SIGKILL"));
  assert.equal((await run(process.execPath, ["enqueue.js"], inProject)).stdout, "Done\n");
  worker.kill("SIGTERM");
  assert.deepEqual(await once(worker, "exit"), [0, null]);
});

test("the test server is found in its package, and dies with its parent", async () => {
  await mkdir(join(project, "node_modules/quorate-server"));
  const stub = `exports.binaryPath = ${JSON.stringify(BINARY)};`;
  await writeFile(join(project, "node_modules/quorate-server/index.js"), stub);
  const script = `
    const { certs } = await (await import("quorate/testing")).startServer({ tls: true });
    process.stdout.write(certs, () => process.kill(process.pid, "SIGKILL"));`;
  const options = { cwd: project, env: { ...process.env, QUORATE_BIN: "" } };
  const args = ["--input-type=module", "-e", script];
  const { stdout } = await run(process.execPath, args, options).catch((killed) => killed);
  assert.match(stdout, /client-dev$/);
  // The directory is deleted after the server has exited.
  await until(() => !existsSync(join(stdout, "../..")));
  await assert.rejects(startServer({ binary: join(project, "none") }), /ENOENT.*QUORATE_BIN/);
});

const PAGE = `<script type="module">
  const report = (body) => fetch("/result", { method: "POST", body });
  try {
    const { Client } = await import("/dist/index.js");
    const urls = [];
    const client = new Client({ fetch: (url, init) => urls.push(url) && fetch(url, init) });
    const { id } = await client.create("jobs", { context: { payload: "browser" } });
    const changes = await client.watch({ machine: "jobs", id, state: "Done" });
    // However many waits there are, they must leave connections for other calls.
    const waits = Array.from({ length: 2001 }, () => client.wait("jobs", id));
    await null;
    const longRequests = urls.filter((url) => url.endsWith("waits?wait=5000ms")).length;
    const worker = client.worker("jobs").task("process", () => {});
    const running = worker.run();
    const { value } = await changes.next();
    await Promise.all([worker.stop(), running, ...waits]);
    const error = await new Client().get("jobs", "none").catch((error) => error);
    report([value.context.payload, error.name, longRequests].join(" "));
  } catch (error) {
    report(error.stack);
  }
</script>`;

test("the client runs in Chromium", async (t) => {
  const node = new URL(endpoints.includes("://") ? endpoints : `http://${endpoints}`);
  const site = createServer(async (request, response) => {
    const { url = "", method, headers } = request;
    if (url.startsWith("/v1/")) {
      const proxied = forward(new URL(url, node), { method, headers }, (reply) => {
        reply.pipe(response.writeHead(reply.statusCode ?? 502, reply.headers));
      });
      request.pipe(proxied).on("error", () => response.destroy());
      response.on("close", () => proxied.destroy());
    } else if (url === "/result") {
      site.emit("result", (await request.toArray()).join(""));
    } else if (url.startsWith("/dist/")) {
      response.setHeader("content-type", "text/javascript").end(await readFile(installed + url));
    } else {
      response.setHeader("content-type", "text/html").end(PAGE);
    }
  });
  await once(site.listen(0, "127.0.0.1"), "listening");
  t.after(() => site.close().closeAllConnections());
  const flags = ["no-sandbox", "disable-gpu", "no-proxy-server"];
  flags.push("remote-debugging-port=0", `user-data-dir=${join(project, "chromium")}`);
  const page = `http://127.0.0.1:${(site.address() as AddressInfo).port}/`;
  const args = [...flags.map((flag) => `--${flag}`), page];
  const browser = spawn("chromium-headless-shell", args, { stdio: "ignore", detached: true });
  const exited = once(browser, "exit");
  const result = await Promise.race([once(site, "result"), exited]);
  if (browser.pid && browser.exitCode === null) process.kill(-browser.pid, "SIGKILL");
  await exited;
  assert.deepEqual(result, ["browser NotFoundError 1"]);
});
