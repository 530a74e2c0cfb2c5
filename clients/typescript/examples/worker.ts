import { Client } from "quorate";
import { jobs } from "./jobs.js";

const worker = new Client().worker(jobs, { concurrency: 20 });
worker.task("process", async (task) => console.log(task.input.payload.toUpperCase()));
process.once("SIGTERM", () => worker.stop());
await worker.run();
