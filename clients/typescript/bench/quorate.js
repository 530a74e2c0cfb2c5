import { startServer } from "../dist/node/testing.js";

/** Like a default queue of pg-boss: priorities, a lease of 15 minutes, two retries, retention. */
const DEFINITION = `
format = 1
machine = "bench"
version = 1
initial = "Queued"

[context]
number = { type = "int" }
priority = { type = "int", default = 0 }
attempts = { type = "int", default = 0 }

[states.Queued]
order = ["-ctx.priority"]
on.start = { target = "Running", assign.attempts = "ctx.attempts + 1" }

[states.Running]
timeout = "15m"
onTimeout = [{ target = "Queued", guard = "ctx.attempts < 3" }, "Failed"]
on.finish = "Done"
on.fail = [{ target = "Queued", guard = "ctx.attempts < 3" }, "Failed"]

[states.Done]
type = "final"
retain = "7d"

[states.Failed]
type = "final"
retain = "7d"
`;

/** `quorate dev` has the settings of production: a write waits for an fsync on a quorum. */
export function quorate(binary, nodes) {
  return {
    name: `Quorate, ${nodes} ${nodes === 1 ? "node" : "nodes"}`,
    candidates: [400, 1000, 4000].map((concurrency) => ({ concurrency })),
    async start() {
      const { client, stop } = await startServer({ binary, nodes });
      await client.apply("bench", DEFINITION);
      return {
        enqueue: (contexts) =>
          client.proposeAll(contexts.map((context) => ({ machine: "bench", context }))),
        work(settings, handle, onError) {
          const events = { state: "Queued", start: "start", done: "finish", error: "fail" };
          const handler = async (job) => void handle(job.context);
          const worker = client.worker("bench", { ...events, ...settings, handler, onError });
          worker.run().catch(onError);
          return () => worker.stop();
        },
        async countFinishedOnce() {
          let count = 0;
          // A job that was created, started and finished has revision 3.
          for await (const job of client.list("bench", { state: "Done" })) {
            if (job.revision === 3) count++;
          }
          return count;
        },
        stop,
      };
    },
  };
}
