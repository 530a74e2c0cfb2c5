// Whether a worker slows down when many tasks wait, in one key or in many.
// See "Job queues in Node" in docs/explanation/performance.md.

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

const SHORT_BACKLOG = 1000;
/** A short backlog lasts only a moment, so all queues are drained in bursts and refilled between. */
const BURST = 1000;

const USAGE = `Usage: node bench/backlog.js --quorate FILE [OPTIONS]

  --waiting N  The length of the long backlogs [1000000]
  --keys N     The number of keys in the second of them [100000]
  --slots N    The concurrency of the worker [100]
  --bursts N   Bursts of ${BURST} jobs per round [30]
  --rounds N   [5]`;

const { values } = parseArgs({
  options: {
    quorate: { type: "string" },
    waiting: { type: "string", default: "1000000" },
    keys: { type: "string", default: "100000" },
    slots: { type: "string", default: "100" },
    bursts: { type: "string", default: "30" },
    rounds: { type: "string", default: "5" },
  },
});
if (!values.quorate) exitWithUsage(USAGE);
const longBacklog = positiveInteger(values.waiting, USAGE);
const manyKeys = positiveInteger(values.keys, USAGE);
const concurrency = positiveInteger(values.slots, USAGE);
const bursts = positiveInteger(values.bursts, USAGE);
const rounds = positiveInteger(values.rounds, USAGE);

async function startBacklog(waiting, keys) {
  const queue = await quorate(values.quorate, 1).start({ hasKeys: true });
  const backlog = { queue, waiting, keys, enqueued: 0, handled: 0 };
  await refill(backlog);
  return backlog;
}

/** Enqueues so many jobs that `waiting` of them are left after the next burst. */
function refill(backlog) {
  const missing = backlog.waiting + BURST - (backlog.enqueued - backlog.handled);
  return fill(backlog.queue, missing, () => {
    const number = backlog.enqueued++;
    return { number, tenant: number % backlog.keys };
  });
}

/** Returns the milliseconds for one burst. Starting and stopping would hide a difference. */
async function burst(backlog) {
  const first = backlog.handled;
  let begin;
  let stop;
  const ms = await new Promise((resolve, reject) => {
    const handle = () => {
      begin ??= performance.now();
      if (backlog.handled++ === first + BURST) resolve(performance.now() - begin);
    };
    stop = backlog.queue.work({ concurrency }, handle, reject);
  });
  await stop();
  await refill(backlog);
  return ms;
}

async function measure(backlog) {
  let ms = 0;
  for (let count = 0; count < bursts; count++) ms += await burst(backlog);
  const finished = await backlog.queue.countFinishedOnce();
  if (finished !== backlog.handled) {
    throw new Error(`${backlog.handled} handlers have run, but ${finished} jobs are finished`);
  }
  return (bursts * BURST) / (ms / 1000);
}

console.log(`Node ${process.version}; jobs/s with concurrency ${concurrency}`);
const backlogs = [
  await startBacklog(SHORT_BACKLOG, 1),
  await startBacklog(longBacklog, 1),
  await startBacklog(longBacklog, manyKeys),
];
// This warms up the JIT compiler.
await measure(backlogs[0]);
const rates = await alternate(backlogs, rounds, measure);
for (const { queue } of backlogs) await queue.stop();

const rows = backlogs.map(({ waiting, keys }, index) => [
  format(waiting),
  format(keys),
  format(median(rates[index])),
  index === 0 ? "" : formatRatio(rates[index], rates[0]),
]);
printTable(["Waiting", "Keys", "Jobs/s", "Ratio (range)"], rows);
