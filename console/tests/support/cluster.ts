// Starts `quorate dev` for the tests and the scripts.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { delimiter, join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";
import { Client } from "quorate";

/** The root of the repository. */
export const ROOT = resolve(import.meta.dirname, "../../..");
const TARGET = resolve(ROOT, process.env.CARGO_TARGET_DIR ?? "target");
export const BINARY = process.env.QUORATE_BIN ?? join(TARGET, "debug/quorate");

/**
 * `$CHROMIUM`, or the headless shell on the `PATH`, or else the one that Playwright has installed.
 * The whole browser works too, but draws a window that nobody sees for each test.
 */
export function chromiumPath(): string | undefined {
  const paths = (process.env.PATH ?? "")
    .split(delimiter)
    .map((dir) => join(dir, "chromium-headless-shell"));
  return process.env.CHROMIUM ?? paths.find(existsSync);
}

export interface Cluster {
  /** A client of all nodes. It does not work with `--tls`; use `run` there. */
  client: Client;
  endpoints: string[];
  /** The data directory, with the certificates. */
  directory: string;
  /** The process of each node at the start. */
  pids: number[];
  /** The address of a view, such as `/cluster`. */
  url(route: string): string;
  /** Runs a command of the CLI against the cluster, and returns its output. */
  run(...args: string[]): Promise<string>;
  stop(): Promise<void>;
}

/** Starts a cluster on free ports, which serves the bundle in `dist`. */
export const startCluster = (nodes: number, ...flags: string[]) =>
  startClusterWith({}, nodes, ...flags);

/** Like `startCluster`, with settings from the environment. */
export async function startClusterWith(
  environment: Record<string, string>,
  nodes: number,
  ...flags: string[]
): Promise<Cluster> {
  const directory = await mkdtemp(join(tmpdir(), "quorate-console-"));
  const args = ["dev", "--api-port=0", `--nodes=${nodes}`, `--data-dir=${directory}`, ...flags];
  const dev = spawn(BINARY, [...args, "--output=json"], {
    env: { ...process.env, ...environment, QUORATE_CONSOLE_DIR: join(ROOT, "console/dist") },
    stdio: ["ignore", "pipe", "inherit"],
  });
  await once(dev, "spawn");
  const closed = once(dev, "close");
  const interrupt = () => dev.kill("SIGINT");
  process.once("exit", interrupt);

  let text = "";
  for await (const line of createInterface({ input: dev.stdout })) {
    text += line;
    if (line === "]") break;
  }
  dev.stdout.resume();
  if (!text) throw new Error("`quorate dev` did not start");
  const started: { api: string; pid: number; console: string }[] = JSON.parse(text);

  const isTls = flags.includes("--tls");
  const endpoints = started.map(({ api }) => api);
  const page = isTls ? `${endpoints[0]}/ui/` : new URL("/ui/?dev", started[0]?.console);
  const certs = isTls ? ["--certs", join(directory, "certs/client-dev")] : [];
  const connection = ["--endpoint", endpoints.join(","), ...certs];
  return {
    client: new Client({ endpoints, timeoutMs: 120_000 }),
    endpoints,
    directory,
    pids: started.map(({ pid }) => pid),
    url: (route) => `${page}#${route}`,
    run: async (...args) => (await promisify(execFile)(BINARY, [...connection, ...args])).stdout,
    async stop() {
      process.off("exit", interrupt);
      interrupt();
      await closed;
      await rm(directory, { recursive: true });
    },
  };
}
