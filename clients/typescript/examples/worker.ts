import { Client } from "quorate";
import { jobs } from "./jobs.js";

const worker = new Client().worker(jobs, {
  state: "Queued",
  start: "start",
  done: "finish",
  error: "fail",
  concurrency: 20,
  handler: async (job) => ({ result: job.context.payload.toUpperCase() }),
});
process.once("SIGTERM", () => worker.stop());
await worker.run();
