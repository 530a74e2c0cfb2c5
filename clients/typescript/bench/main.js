// Compares the worker with pg-boss: how fast one Node process drains a queue of no-op jobs.
// See "Job queues in Node" in docs/performance.md.

import { parseArgs } from "node:util";
import { pgBoss } from "./pg-boss.js";
import { quorate } from "./quorate.js";

const USAGE = `Usage: node bench/main.js --quorate FILE --postgres BINDIR [--jobs N] [--rounds N]

Data goes into TMPDIR, which must be on a real disk and, if you are root, open to the user nobody.`;

const { values } = parseArgs({
  options: {
    quorate: { type: "string" },
    postgres: { type: "string" },
    jobs: { type: "string", default: "100000" },
    rounds: { type: "string", default: "5" },
  },
});
const [jobs, rounds] = [Number(values.jobs), Number(values.rounds)];
if (
  !values.quorate ||
  !values.postgres ||
  ![jobs, rounds].every((n) => Number.isInteger(n) && n > 0)
) {
  console.error(USAGE);
  process.exit(2);
}

/** Fills a queue on a new server, and returns the jobs per second at which a worker drains it. */
async function measure(system, settings) {
  const queue = await system.start();
  try {
    for (let first = 0; first < jobs; first += 1000) {
      const length = Math.min(1000, jobs - first);
      await queue.enqueue(Array.from({ length }, (_, index) => ({ number: first + index })));
    }
    await queue.prepare?.();
    const runs = new Uint32Array(jobs);
    const { promise: handled, resolve, reject } = Promise.withResolvers();
    let left = jobs;
    const handle = ({ number }) => runs[number]++ === 0 && --left === 0 && resolve();

    const begin = performance.now();
    const stop = await queue.work(settings, handle, reject);
    await handled;
    // Both libraries stop only when the server has all results.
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

/** Returns the fastest of a system's candidate settings. This also warms up the JIT compiler. */
async function tune(system) {
  let best = { rate: 0 };
  for (const settings of system.candidates) {
    const rate = await measure(system, settings);
    console.log(`${system.name} ${JSON.stringify(settings)}: ${format(rate)} jobs/s`);
    if (rate > best.rate) best = { rate, settings };
  }
  return best.settings;
}

const format = (rate) => Math.round(rate).toLocaleString("en-US");

function median(numbers) {
  const sorted = numbers.toSorted((a, b) => a - b);
  return (sorted[(sorted.length - 1) >> 1] + sorted[sorted.length >> 1]) / 2;
}

console.log(`Node ${process.version}, ${format(jobs)} jobs per run\n`);
const systems = [pgBoss(values.postgres), quorate(values.quorate, 1), quorate(values.quorate, 3)];
const entries = [];
for (const system of systems) entries.push({ system, settings: await tune(system), rates: [] });

console.log();
for (let round = 0; round < rounds; round++) {
  for (const entry of round % 2 ? entries.toReversed() : entries) {
    entry.rates.push(await measure(entry.system, entry.settings));
  }
  console.log(
    `round ${round + 1}: ${entries.map(({ rates }) => format(rates[round])).join(" / ")}`,
  );
}

console.log("\n| System | Settings | Jobs/s | Ratio to pg-boss (range) |\n|---|---|---|---|");
for (const { system, settings, rates } of entries) {
  const ratios = rates.map((rate, round) => rate / entries[0].rates[round]);
  const [middle, low, high] = [median(ratios), Math.min(...ratios), Math.max(...ratios)];
  const ratio = `${middle.toFixed(2)} (${low.toFixed(2)} to ${high.toFixed(2)})`;
  const options = Object.entries(settings).map(([name, value]) => `\`${name}: ${value}\``);
  console.log(`| ${system.name} | ${options.join(", ")} | ${format(median(rates))} | ${ratio} |`);
}
