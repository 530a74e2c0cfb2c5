// `npm start`: runs the whole application on your computer. In production, the cluster runs by
// itself, a deployment applies the definitions, and a supervisor starts the server and the workers.

import { type ChildProcess, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, writeFileSync } from "node:fs";
import { type AddressInfo, connect } from "node:net";
import { createInterface } from "node:readline";
import { serve } from "@hono/node-server";
import { AlreadyExistsError, Client } from "quorate";
import { createApp } from "./app.js";
import { podcast } from "./generated/podcast.js";

const PORT = Number(process.env.PORT ?? 3000);
const CLUSTER_PORT = Number(process.env.CLUSTER_PORT ?? 7480);

let cluster: ChildProcess | undefined;
let worker: ChildProcess | undefined;
let isStopping = false;

for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => stop());
await start().catch((error) => stop(error.message));

async function start() {
  if (spawnSync("quorate", ["--version"]).error) {
    throw new Error("`quorate` is not on your PATH. See docs/guides/installation.md.");
  }
  mkdirSync("data/uploads", { recursive: true });

  const { endpoints, consoleUrl } = (await findCluster()) ?? (await startCluster());
  process.env.QUORATE_ENDPOINTS = endpoints;
  const client = new Client();

  quorate(
    ["apply", "machines/episode.toml", "machines/podcast.toml"],
    "If you have edited a definition, raise the `version` in its file, and start again.",
  );
  await client.create(podcast, { id: "main" }).catch((error) => {
    if (!(error instanceof AlreadyExistsError)) throw error;
  });
  // An episode ends in the version in which it began. The podcast never ends, so it must migrate.
  quorate(["migrate", "podcast"], "See docs/reference/deployments.md on migrations.");

  const server = serve({ fetch: createApp(client).fetch, hostname: "127.0.0.1", port: PORT });
  await once(server, "listening").catch((error) => {
    if (error.code !== "EADDRINUSE") throw error;
    throw new Error(`Port ${PORT} is in use. Stop what is using it, or set PORT to another one.`);
  });
  process.env.APP_URL = `http://localhost:${(server.address() as AddressInfo).port}`;
  startWorker();

  console.log(`Application: ${process.env.APP_URL}`);
  console.log(`Console:     ${consoleUrl}`);
  console.log(`Cluster:     ${endpoints}`);
  console.log("Press Ctrl-C to stop.");
}

/** Returns the cluster in QUORATE_ENDPOINTS, or one that is already running on this computer. */
async function findCluster() {
  if (!process.env.QUORATE_ENDPOINTS && !(await isListening(CLUSTER_PORT))) return undefined;
  const endpoints = process.env.QUORATE_ENDPOINTS || `127.0.0.1:${CLUSTER_PORT}`;
  await new Client({ endpoints, timeoutMs: 10_000 }).node.info().catch((error) => {
    const advice = "Set QUORATE_ENDPOINTS to a running cluster, or CLUSTER_PORT to a free port.";
    throw new Error(`No cluster answers at ${endpoints}: ${error.message}\n${advice}`);
  });
  const [node = ""] = endpoints.split(",");
  const scheme = node.includes("://") ? "" : process.env.QUORATE_CERTS ? "https://" : "http://";
  return { endpoints, consoleUrl: `${scheme}${node}/ui/` };
}

function isListening(port: number) {
  return new Promise<boolean>((resolve) => {
    const socket = connect(port, "127.0.0.1", () => socket.end(() => resolve(true)));
    socket.on("error", () => resolve(false));
  });
}

async function startCluster() {
  const options = ["--nodes=1", `--api-port=${CLUSTER_PORT}`, "--data-dir=data/cluster"];
  // Being detached, the cluster does not get Ctrl-C, and is still there when the worker stops.
  // The shell stops it when our end of its stdin closes, which happens even on `kill -9`.
  const script = 'quorate dev "$@" & exec >&-; read _; kill $! 2>/dev/null; wait';
  const child = spawn("sh", ["-c", script, "sh", ...options, "--quiet", "--output=jsonl"], {
    detached: true,
    stdio: ["pipe", "pipe", "inherit"],
  });
  cluster = child;
  for await (const line of createInterface({ input: child.stdout })) {
    const [node] = JSON.parse(line);
    return { endpoints: node.api as string, consoleUrl: node.console as string };
  }
  throw new Error(
    "The cluster did not start. If a port is in use, set CLUSTER_PORT to another one.",
  );
}

/** Runs a command of the CLI, which prints its own errors. */
function quorate(args: string[], advice: string) {
  const { status } = spawnSync("quorate", args, { stdio: ["ignore", "ignore", "inherit"] });
  if (status !== 0) throw new Error(`\`quorate ${args[0]}\` has failed. ${advice}`);
}

/** Starts the worker, and replaces it if it is killed, as systemd or Kubernetes would. */
function startWorker() {
  worker = spawn(process.execPath, ["--import", "tsx", "src/worker.ts"], {
    stdio: ["ignore", "inherit", "inherit", "ipc"],
  });
  writeFileSync("data/worker.pid", `${worker.pid}\n`);
  worker.on("exit", (code, signal) => {
    if (isStopping) return;
    if (code) return stop("The worker has failed.");
    console.log(`The worker has stopped (${signal ?? "no error"}). Starting another one.`);
    startWorker();
  });
}

async function stop(error?: string) {
  if (isStopping) return;
  isStopping = true;
  if (worker?.kill()) await once(worker, "exit");
  if (cluster?.stdin?.end()) await once(cluster, "exit");
  if (error) console.error(error);
  process.exit(error ? 1 : 0);
}
