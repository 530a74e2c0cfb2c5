// How fast one Node process drains a queue of no-op jobs, beside BullMQ and an earlier Quorate.
// See "Job queues in Node" in docs/explanation/performance.md.

import { resolve } from "node:path";
import { pathToFileURL } from "node:url";
import { parseArgs } from "node:util";
import { quorate } from "./quorate.js";
import {
  alternate,
  exitWithUsage,
  fill,
  format,
  formatRatio,
  median,
  positiveInteger,
  printTable,
} from "./support.js";

/** With few slots, fewer jobs are enough for a run of some seconds. */
const MAX_JOBS_PER_SLOT = 3000;

const USAGE = `Usage: node bench/main.js --quorate FILE [OPTIONS]

  --valkey FILE           Also measure BullMQ, on this valkey-server
  --baseline DIR          Also measure this checkout of Quorate, with its own client (built)
  --baseline-binary FILE  The server of that checkout [DIR/target/release/quorate]
  --slots LIST            The concurrency of the worker [1,10,100,1000]
  --jobs N                Jobs per run, but at most ${MAX_JOBS_PER_SLOT} per slot [100000]
  --nodes N               The size of the Quorate cluster [1]
  --rounds N              [5]`;

const { values } = parseArgs({
  options: {
    quorate: { type: "string" },
    valkey: { type: "string" },
    baseline: { type: "string" },
    "baseline-binary": { type: "string" },
    slots: { type: "string", default: "1,10,100,1000" },
    jobs: { type: "string", default: "100000" },
    nodes: { type: "string", default: "1" },
    rounds: { type: "string", default: "5" },
  },
});
if (!values.quorate) exitWithUsage(USAGE);
const slots = values.slots.split(",").map((text) => positiveInteger(text, USAGE));
const maxJobs = positiveInteger(values.jobs, USAGE);
const nodes = positiveInteger(values.nodes, USAGE);
const rounds = positiveInteger(values.rounds, USAGE);

/** Fills a queue on a new server, and returns the jobs per second at which a worker drains it. */
async function measure(system, concurrency, jobs) {
  const queue = await system.start();
  try {
    let enqueued = 0;
    await fill(queue, jobs, () => ({ number: enqueued++ }));
    const runs = new Uint32Array(jobs);
    let left = jobs;
    let stop;

    const begin = performance.now();
    await new Promise((resolve, reject) => {
      const handle = ({ number }) => runs[number]++ === 0 && --left === 0 && resolve();
      stop = queue.work({ concurrency }, handle, reject);
    });
    // Each of the workers stops only when the server has all results.
    await stop();
    const seconds = (performance.now() - begin) / 1000;

    const finished = await queue.countFinishedOnce();
    if (finished !== jobs || runs.some((count) => count !== 1)) {
      throw new Error(
        `${system.name}: not every job ran once; ${finished} of ${jobs} are finished`,
      );
    }
    return jobs / seconds;
  } finally {
    await queue.stop();
  }
}

const others = [];
if (values.baseline) {
  const file = resolve(values.baseline, "clients/typescript/bench/quorate.js");
  const binary = values["baseline-binary"] ?? resolve(values.baseline, "target/release/quorate");
  const baseline = await import(pathToFileURL(file));
  others.push({ ...baseline.quorate(binary, nodes), name: "Baseline" });
}
if (values.valkey) others.push((await import("./bullmq.js")).bullmq(values.valkey));
const systems = [quorate(values.quorate, nodes), ...others];

console.log(`Node ${process.version}; jobs/s of ${systems.map(({ name }) => name).join(" / ")}`);
// This warms up the JIT compiler.
for (const system of systems) await measure(system, 2, Math.min(maxJobs, MAX_JOBS_PER_SLOT));

const rows = [];
for (const concurrency of slots) {
  const jobs = Math.min(maxJobs, MAX_JOBS_PER_SLOT * concurrency);
  console.log(`concurrency ${concurrency}, ${format(jobs)} jobs per run`);
  const [own, ...theirs] = await alternate(systems, rounds, (system) =>
    measure(system, concurrency, jobs),
  );
  const comparisons = theirs.flatMap((rates) => [format(median(rates)), formatRatio(own, rates)]);
  rows.push([format(concurrency), format(median(own)), ...comparisons]);
}
printTable(["Slots", "Quorate", ...others.flatMap(({ name }) => [name, "Ratio (range)"])], rows);
