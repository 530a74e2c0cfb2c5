import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { Queue, Worker } from "bullmq";

/** A write waits for its fsync, as in Quorate. No snapshot or rewrite of the log falls into a run. */
const SETTINGS = {
  bind: "127.0.0.1",
  appendonly: "yes",
  appendfsync: "always",
  save: "",
  "auto-aof-rewrite-percentage": "0",
};

/** BullMQ with its defaults, which keep finished jobs, and with two retries. */
export function bullmq(binary) {
  const [, version] = /v=(\S+)/.exec(execFileSync(binary, ["--version"]));
  return {
    name: `BullMQ, Valkey ${version}`,
    async start() {
      const server = await startValkey(binary);
      const connection = { host: SETTINGS.bind, port: server.port };
      const queue = new Queue("bench", { connection, defaultJobOptions: { attempts: 3 } });
      return {
        enqueue: (all) => queue.addBulk(all.map((data) => ({ name: "process", data }))),
        work({ concurrency }, handle, onError) {
          const handler = async (job) => void handle(job.data);
          const worker = new Worker("bench", handler, { connection, concurrency });
          worker.on("error", onError);
          worker.on("failed", (_, error) => onError(error));
          return () => worker.close();
        },
        // A failed attempt would have ended the run.
        countFinishedOnce: () => queue.getCompletedCount(),
        async stop() {
          await queue.close();
          await server.stop();
        },
      };
    },
  };
}

export async function startValkey(binary) {
  const listener = createServer().listen(0, SETTINGS.bind);
  await once(listener, "listening");
  const { port } = listener.address();
  await once(listener.close(), "close");

  const dir = mkdtempSync(join(tmpdir(), "valkey-"));
  const settings = Object.entries({ ...SETTINGS, port, dir });
  const args = settings.flatMap(([name, value]) => [`--${name}`, String(value)]);
  const server = spawn(binary, args, { stdio: ["ignore", "pipe", "inherit"] });
  const exited = once(server, "exit");
  const stop = () => {
    process.off("exit", stop);
    server.kill("SIGKILL");
    rmSync(dir, { recursive: true });
    return exited;
  };
  process.on("exit", stop);

  let log = "";
  for await (const line of createInterface({ input: server.stdout })) {
    if (line.includes("Ready to accept connections")) return { port, stop };
    log += `\n${line}`;
  }
  throw new Error(`${binary} did not start:${log}`);
}
