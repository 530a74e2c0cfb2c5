// `quorate/testing`: a throw-away cluster for tests.

/// <reference lib="esnext.disposable" preserve="true" />

import { spawn } from "node:child_process";
import { mkdtemp } from "node:fs/promises";
import { createRequire } from "node:module";
import type { Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import type { Client as AnyClient } from "../client.js";
import { refuseUnknown } from "../util.js";
import { Client } from "./index.js";
import { TestClock } from "./test-clock.js";

export { type AdvanceOptions, TestClock } from "./test-clock.js";

/** The options of `startServer`. */
export interface ServerOptions {
  /** The number of nodes. Defaults to 1. */
  nodes?: number | undefined;
  /** Issues certificates, and uses TLS. */
  tls?: boolean | undefined;
  /** Gives it a `clock` that starts at this time, or with `true` at the present. */
  testClock?: Date | boolean | undefined;
  /** Defaults to `QUORATE_BIN`, the package `quorate-server`, or the one on `PATH`. */
  binary?: string | undefined;
}

/** A running cluster. `await using` stops it at the end of the scope. */
export interface TestServer extends AsyncDisposable {
  /** A client for this cluster, which ignores the environment. */
  readonly client: AnyClient;
  /** With `testClock`, the clock that machines see. */
  readonly clock: TestClock;
  /** The value for `QUORATE_ENDPOINTS`. */
  readonly endpoints: string;
  /** With `tls`, the value for `QUORATE_CERTS`. */
  readonly certs: string | undefined;
  /** Stops the nodes and deletes their data. This also happens if the process ends or is killed. */
  stop(): Promise<void>;
}

/**
 * Starts a cluster on free ports, with its data in a temporary directory, and waits for a leader.
 * Throws with the server's output if it does not start. It does not set `QUORATE_ENDPOINTS`.
 *
 * @example
 * const server = await startServer();
 * after(() => server.stop());
 * await server.client.create("lifecycle");
 */
export async function startServer(options: ServerOptions = {}): Promise<TestServer> {
  const { nodes = 1, tls = false, testClock = false, binary = findBinary(), ...rest } = options;
  refuseUnknown(rest);
  const start = typeof testClock === "boolean" ? "now" : testClock.toISOString();
  const directory = await mkdtemp(join(tmpdir(), "quorate-"));
  const command = [binary, "dev", "--api-port=0", "--quiet", `--nodes=${nodes}`];
  command.push(`--data-dir=${directory}`, ...(tls ? ["--tls"] : []));
  if (testClock) command.push(`--test-clock=${start}`);
  const script = fileURLToPath(new URL("supervisor.js", import.meta.url));
  const supervisor = spawn(process.execPath, [script, directory, ...command], {
    env: { ...process.env, NODE_OPTIONS: "" },
  });
  let log = "";
  supervisor.stderr.on("data", (data) => {
    log = `${log}${data}`.slice(-4000);
  });
  supervisor.on("error", (error) => {
    log += error.message;
  });
  const closed = new Promise((resolve) => supervisor.on("close", resolve));
  const handles = [supervisor, supervisor.stdin, supervisor.stdout, supervisor.stderr] as Socket[];
  const stop = async () => {
    for (const handle of handles) handle.ref();
    supervisor.stdin.destroy();
    await closed;
  };

  for await (const line of createInterface({ input: supervisor.stdout })) {
    const endpoints = /^QUORATE_ENDPOINTS=(.+)/.exec(line)?.[1];
    if (!endpoints) continue;
    supervisor.stdout.resume();
    // A test that forgets to stop the server should still end.
    for (const handle of handles) handle.unref();
    const certs = tls ? join(directory, "certs", "client-dev") : undefined;
    const settings = { certs: certs ?? "", token: "", expectCluster: "", timeoutMs: 30_000 };
    const client = new Client({ endpoints, ...settings });
    const clock = new TestClock(client);
    return { client, clock, endpoints, certs, stop, [Symbol.asyncDispose]: stop };
  }
  await stop();
  throw new Error(`\`${binary} dev\` did not start: ${log.trim()}`);
}

function findBinary(): string {
  if (process.env.QUORATE_BIN) return process.env.QUORATE_BIN;
  for (const from of [import.meta.url, join(process.cwd(), "package.json")]) {
    try {
      return createRequire(from)("quorate-server").binaryPath;
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== "MODULE_NOT_FOUND") throw error;
    }
  }
  return "quorate";
}
