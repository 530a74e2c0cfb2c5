// The package as a user receives it: `npm pack`, the README, the examples, the test server.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { cp, mkdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { startServer } from "quorate/testing";
import { BINARY, installedProject, ROOT, run, sharedServer, until } from "./support.js";

const [{ endpoints }, project] = await Promise.all([sharedServer(), installedProject()]);
await cp(`${ROOT}examples`, project, { recursive: true });
const inProject = { cwd: project, env: { ...process.env, QUORATE_ENDPOINTS: endpoints } };

const readme = await readFile(`${ROOT}README.md`, "utf8");
const examples = [...readme.matchAll(/```ts\n(.*?)```\n\n```text\n(.*?)```/gs)];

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
