// A later checkout loads this module as its baseline, so keep what `quorate` takes and returns.

import { startServer } from "../dist/node/testing.js";

/** A usual queue: priorities, two retries, and finished jobs that are kept. */
const definition = (hasKeys) => `
format = 1
machine = "bench"
version = 1
initial = "Pending"

[context]
number = { type = "int" }
priority = { type = "int", default = 0 }
${hasKeys ? 'tenant = { type = "int" }' : ""}

[tasks.process]
priority = "ctx.priority"
retry = { attempts = 3 }
${hasKeys ? 'key = "ctx.tenant"' : ""}

[states]
Pending.invoke = { task = "process", onDone = "Done", onError = "Failed" }
Done = { type = "final", retain = "7d" }
Failed = { type = "final", retain = "7d" }
`;

/** `quorate dev` has the settings of production: a write waits for an fsync on a quorum. */
export function quorate(binary, nodes) {
  return {
    name: "Quorate",
    async start({ hasKeys = false } = {}) {
      const { client, stop } = await startServer({ binary, nodes });
      await client.apply("bench", definition(hasKeys));
      return {
        enqueue: (contexts) =>
          client.proposeAll(contexts.map((context) => ({ machine: "bench", context }))),
        work({ concurrency }, handle, onError) {
          const worker = client.worker("bench", { concurrency, onError });
          worker.task("process", async (task) => void handle(task.input));
          worker.run().catch(onError);
          return () => worker.stop();
        },
        async countFinishedOnce() {
          const { queues } = await client.tasks.queues({ machine: "bench" });
          return (await client.count("bench")).states.Done - queues[0].failed_attempts;
        },
        stop,
      };
    },
  };
}
