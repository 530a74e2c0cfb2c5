// Defines the queue, enqueues a job, and waits until worker.ts has finished it.

import { readFile } from "node:fs/promises";
import { Client } from "quorate";
import { jobs } from "./jobs.js";

const client = new Client();
await client.apply(jobs, await readFile("jobs.toml", "utf8"));

const job = await client.createAndWait(jobs, { context: { payload: "hello" } });
if (job.outcome === "reached") console.log(job.state);
