import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { appendFileSync, chownSync, mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { PgBoss } from "pg-boss";

/** The user and group that run PostgreSQL in place of root, which it refuses. */
const NOBODY = 65_534;

/** `fsync` and `synchronous_commit` are on by default. No checkpoint falls into a run. */
const SETTINGS = `
listen_addresses = '127.0.0.1'
unix_socket_directories = ''
shared_buffers = 512MB
max_wal_size = 4GB
`;

/**
 * The documented way to drain a backlog: batches, several workers, and fetching without a pause
 * while batches are full. The documentation recommends no sizes, so the benchmark tries several.
 */
const BURST = { burstWhenBatchFull: true, pollingIntervalSeconds: 0.5 };
const SIZES = [
  [100, 4],
  [100, 10],
  [500, 2],
  [1000, 2],
  [1000, 4],
  [5000, 2],
];

export function pgBoss(bin) {
  const version = execFileSync(resolve(bin, "postgres"), ["--version"]).toString().trim();
  return {
    name: `pg-boss, PostgreSQL ${version.replace("postgres (PostgreSQL) ", "")}`,
    candidates: SIZES.map(([batchSize, localConcurrency]) => ({ batchSize, localConcurrency })),
    async start() {
      const server = await startPostgres(bin);
      const boss = new PgBoss({ host: "127.0.0.1", port: server.port, user: "postgres" });
      await boss.start();
      await boss.createQueue("bench");
      const sql = (text) => boss.getDb().executeSql(text);
      return {
        enqueue: (all) =>
          boss.insert(
            "bench",
            all.map((data) => ({ data })),
          ),
        // In production, autovacuum would have given the planner its statistics.
        prepare: () => sql("VACUUM ANALYZE"),
        async work(settings, handle, onError) {
          boss.on("error", onError);
          await boss.work("bench", { ...BURST, ...settings }, async (jobs) => {
            for (const job of jobs) handle(job.data);
          });
          return () => boss.offWork("bench", { wait: true });
        },
        async countFinishedOnce() {
          const condition = "name = 'bench' AND state = 'completed' AND retry_count = 0";
          return Number(
            (await sql(`SELECT count(*) FROM pgboss.job WHERE ${condition}`)).rows[0].count,
          );
        },
        async stop() {
          await boss.stop({ graceful: false });
          server.stop();
        },
      };
    },
  };
}

async function startPostgres(bin) {
  const listener = createServer().listen(0, "127.0.0.1");
  await once(listener, "listening");
  const { port } = listener.address();
  await once(listener.close(), "close");

  const cwd = mkdtempSync(join(tmpdir(), "pg-boss-"));
  const user = process.getuid() === 0 ? { uid: NOBODY, gid: NOBODY } : {};
  if (user.uid) chownSync(cwd, NOBODY, NOBODY);
  const run = (program, ...args) =>
    execFileSync(resolve(bin, program), ["--pgdata=data", ...args], {
      cwd,
      stdio: "pipe",
      ...user,
    });
  run("initdb", "--username=postgres", "--auth=trust", "--no-locale", "--encoding=UTF8");
  appendFileSync(join(cwd, "data/postgresql.conf"), `${SETTINGS}port = ${port}\n`);
  run("pg_ctl", "--log=log", "start");
  const interrupt = () => process.exit(130);
  const stop = () => {
    process.off("exit", stop).off("SIGINT", interrupt).off("SIGTERM", interrupt);
    run("pg_ctl", "--mode=immediate", "stop");
    rmSync(cwd, { recursive: true });
  };
  process.on("exit", stop).on("SIGINT", interrupt).on("SIGTERM", interrupt);
  return { port, stop };
}
