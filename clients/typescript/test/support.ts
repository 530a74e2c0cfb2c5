import { execFile } from "node:child_process";
import { mkdir, mkdtemp, readFile, rm, symlink, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after } from "node:test";
import { setTimeout } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { type ServerOptions, startServer } from "quorate/testing";

/** The directory of the package. The tests run from build/test. */
export const ROOT = fileURLToPath(new URL("../../", import.meta.url));

for (const name of ["ENDPOINTS", "TOKEN", "CERTS", "EXPECT_CLUSTER", "TIMEOUT"])
  delete process.env[`QUORATE_${name}`];
export const BINARY = process.env.QUORATE_BIN || `${ROOT}../../target/debug/quorate`;
process.env.QUORATE_BIN = BINARY;

/** Starts a server for the rest of the file. */
export async function sharedServer(options?: ServerOptions) {
  const server = await startServer(options);
  after(() => server.stop());
  return server;
}

export const run = promisify(execFile);

/** Creates a project with the packed package, and links its dependencies and the types of Node. */
export async function installedProject(): Promise<string> {
  const project = await mkdtemp(join(tmpdir(), "quorate-project-"));
  after(() => rm(project, { recursive: true, maxRetries: 10 }));
  await run("npm", ["pack", "--ignore-scripts", "--pack-destination", project], { cwd: ROOT });
  const { version, dependencies } = JSON.parse(await readFile(`${ROOT}package.json`, "utf8"));
  const installed = join(project, "node_modules/quorate");
  await mkdir(installed, { recursive: true });
  const archive = join(project, `quorate-${version}.tgz`);
  await run("tar", ["-xzf", archive, "--strip-components=1", "-C", installed]);
  for (const name of ["@types", ...Object.keys(dependencies)]) {
    await symlink(`${ROOT}node_modules/${name}`, join(project, "node_modules", name));
  }
  await writeFile(join(project, "package.json"), '{ "type": "module" }');
  return project;
}

export async function collect<T>(items: AsyncIterable<T>): Promise<T[]> {
  const all: T[] = [];
  for await (const item of items) all.push(item);
  return all;
}

export async function until(condition: () => unknown): Promise<void> {
  const deadline = performance.now() + 120_000;
  while (!(await condition())) {
    if (performance.now() > deadline) throw new Error(`timed out waiting for ${condition}`);
    await setTimeout(20);
  }
}

/** A promise that the test resolves. */
export function gate() {
  let open = () => {};
  const opened = new Promise<void>((resolve) => {
    open = resolve;
  });
  return { open, opened };
}
