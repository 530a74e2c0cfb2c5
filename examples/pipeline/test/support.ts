// Starts the application as a reader does, but in a temporary copy and on free ports.

import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import {
  cpSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

export const START = "npm start --prefix examples/pipeline";

/** Copies the application, and returns its directory in the copy. */
export function copyApplication() {
  const root = mkdtempSync(join(tmpdir(), "pipeline-"));
  const directory = join(root, "examples/pipeline");
  mkdirSync(directory, { recursive: true });
  symlinkSync(resolve("../../clients"), join(root, "clients"));
  for (const name of ["node_modules", "package-lock.json"]) {
    symlinkSync(resolve(name), join(directory, name));
  }
  for (const name of ["machines", "package.json", "public", "scripts", "src"]) {
    cpSync(name, join(directory, name), { recursive: true });
  }

  function edit(name: string, from: string, to: string) {
    const file = join(directory, name);
    const text = readFileSync(file, "utf8");
    assert(text.includes(from), `${name} lacks ${from}`);
    writeFileSync(file, text.replace(from, to));
  }

  // The encoder pauses so that a reader can interrupt it. In the copy, it waits for `hold` instead.
  edit("src/handlers.ts", "import ", 'import { existsSync } from "node:fs";\nimport ');
  edit(
    "src/handlers.ts",
    "await sleep(500,",
    'while (existsSync(instance + ".hold")) await sleep(50,',
  );

  /** Keeps the encoding of an episode at its first chunk, until the returned function is called. */
  function hold(id: string) {
    const file = join(directory, `${id}.hold`);
    writeFileSync(file, "");
    return () => rmSync(file);
  }

  return { root, directory, edit, hold };
}

/** Runs the start command in a process group of its own, as a terminal does. */
export function launch(root: string, variables: NodeJS.ProcessEnv = {}) {
  const inherited = Object.entries(process.env).filter(([name]) => !name.startsWith("QUORATE_"));
  const env = { ...Object.fromEntries(inherited), PORT: "0", CLUSTER_PORT: "0", ...variables };
  const child = spawn("/bin/sh", ["-c", `exec ${START}`], { cwd: root, env, detached: true });
  let output = "";
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (data) => (output += data));
  // The pipes close only when all processes have ended, including the cluster.
  let isRunning = true;
  const ended = once(child, "close").then(([code]) => {
    isRunning = false;
    return { code, output };
  });
  return {
    ended,
    output: () => output,
    async ready() {
      await eventually("the start", () => output.includes("Press Ctrl-C") || !isRunning);
      assert(isRunning, output);
      const field = (name: string) => new RegExp(`^${name}: +(.+)$`, "m").exec(output)?.[1] ?? "";
      return { url: field("Application"), console: field("Console"), cluster: field("Cluster") };
    },
    /** Kills the process that runs the web server, and waits for the end of the others. */
    killServer(workerPid: string) {
      const parent = spawnSync("ps", ["-o", "ppid=", "-p", workerPid], { encoding: "utf8" });
      process.kill(Number.parseInt(parent.stdout, 10), "SIGKILL");
      return ended;
    },
    pressCtrlC() {
      if (isRunning) process.kill(-Number(child.pid), "SIGINT");
      return ended;
    },
  };
}

/** Polls until `check` returns a truthy value, and returns that. */
export async function eventually<T>(what: string, check: () => T | Promise<T>) {
  for (const deadline = Date.now() + 150_000; Date.now() < deadline; await sleep(100)) {
    const value = await check();
    if (value) return value;
  }
  assert.fail(`timed out waiting for ${what}`);
}

/** Runs a shell command, and returns all that it prints. */
export function shell(command: string, cwd: string, cluster: string) {
  const env = { PATH: process.env.PATH, QUORATE_ENDPOINTS: cluster, QUORATE_TIMEOUT: "1m" };
  const options = { cwd, env, encoding: "utf8", timeout: 150_000 } as const;
  const { status, stdout } = spawnSync("sh", ["-c", `exec 2>&1; ${command}`], options);
  assert.equal(status, 0, `$ ${command}\n${stdout}`);
  return stdout;
}
