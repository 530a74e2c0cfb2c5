// Measures how soon each view shows content, and what an open console costs the nodes.
//
//   QUORATE_BIN=../target/release/quorate npm run bench
//
// INSTANCES (2,000,000), ROUNDS (5) and RATE (1,000 transitions per second) change the defaults.
// It needs Linux, where /proc has the CPU time of the nodes.

import { readdirSync, readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { chromium, type Page } from "@playwright/test";
import { routes } from "../src/routes";
import { chromiumPath, startCluster } from "../tests/support/cluster";
import { orderDefinition } from "../tests/support/order";

const INSTANCES = Number(process.env.INSTANCES ?? 2_000_000);
const ROUNDS = Number(process.env.ROUNDS ?? 5);
const RATE = Number(process.env.RATE ?? 1000);
/** A multiple of the interval at which the views poll. */
const WINDOW_MS = 9000;
const machine = "order";

const search = (filter: Record<string, string>): View => [
  routes.instances(machine, filter),
  "td a",
];

const customer = { where: "ctx.customer == $customer", params: '{"customer": "c7"}' };

/** The route of a view, and a selector for its content. */
type View = [string, string];

const VIEWS = {
  machines: [routes.machines, ".bars a"],
  // The map shows its figures as a table until the layout is ready.
  "map, figures": [routes.machine(machine), "main td, .react-flow__node"],
  map: [routes.machine(machine), ".react-flow__node"],
  instances: search({}),
  "by state and age": search({ state: "Paid", older_than: "1s" }),
  "by prefix": search({ prefix: "o99" }),
  "by customer": search(customer),
  "by customer, newest": search({ ...customer, order_by: "created desc" }),
  instance: [routes.instance(machine, "o0"), ".timeline li"],
  definition: [routes.definition(machine), "pre"],
  simulator: [routes.simulator(machine), "form input"],
  feed: [routes.feed(), "td a"],
  cluster: [routes.cluster, "td .badge"],
} satisfies Record<string, View>;

const median = (values: number[]) =>
  values.toSorted((a, b) => a - b)[Math.floor(values.length / 2)] as number;

const cluster = await startCluster(3);
const { client } = cluster;

let created = 0;
/** Creates `count` orders, and pays every fourth. */
async function write(count: number) {
  const lines = Array.from({ length: count }, () => created++).flatMap((number) => {
    const order = { machine, id: `o${number}` };
    const creation = { ...order, context: { customer: `c${number % 1000}` } };
    return number % 4 ? [creation] : [creation, { ...order, event: "pay", data: { cents: 500 } }];
  });
  // Without idempotency keys, of which a cluster remembers only so many.
  const body = lines.map((line) => JSON.stringify(line)).join("\n");
  const init = { method: "POST", headers: { "content-type": "application/x-ndjson" }, body };
  await (await fetch(`${cluster.endpoints[0]}/v1/proposals`, init)).text();
}

/** Milliseconds from the start of the navigation until the content is in the page. */
async function load(page: Page, [route, content]: View) {
  await page.goto("about:blank");
  await page.goto(`${cluster.endpoints[0]}/ui/#${route}`, { waitUntil: "commit" });
  const shown = await page.waitForFunction(
    (selector) => document.querySelector(selector) && performance.now(),
    content,
  );
  return Math.round(Number(await shown.jsonValue()));
}

/** The nanoseconds for which each thread of the nodes has run. */
function threadTimes() {
  const times = new Map<string, number>();
  for (const pid of cluster.pids) {
    for (const thread of readdirSync(`/proc/${pid}/task`)) {
      try {
        const text = readFileSync(`/proc/${pid}/task/${thread}/schedstat`, "utf8");
        times.set(thread, Number.parseInt(text, 10));
      } catch {
        // An idle thread of a pool has just ended.
      }
    }
  }
  return times;
}

/** The CPU time of all nodes over one window, in milliseconds per second. */
async function cpu() {
  const before = threadTimes();
  await sleep(WINDOW_MS);
  const ns = [...threadTimes()].reduce((sum, [id, ns]) => sum + ns - (before.get(id) ?? 0), 0);
  return ns / 1000 / WINDOW_MS;
}

/** Alternates between a closed console and the views that cost most, and prints the medians. */
async function costs(page: Page) {
  const names = ["map", "feed", "cluster"] as const;
  const runs: { name: string; closed: number; open: number }[] = [];
  await page.goto("about:blank");
  let before = await cpu();
  for (let round = 0; round < ROUNDS; round++) {
    for (const name of names) {
      await load(page, VIEWS[name]);
      const open = await cpu();
      await page.goto("about:blank");
      // The windows on both sides cancel a drift, such as that of compactions.
      const after = await cpu();
      runs.push({ name, open, closed: (before + after) / 2 });
      before = after;
    }
  }
  const rows = names.map((view) => {
    const of = (figure: (run: (typeof runs)[number]) => number) =>
      Number(median(runs.filter(({ name }) => name === view).map(figure)).toFixed(3));
    return {
      view,
      "closed, ms/s": of(({ closed }) => closed),
      "extra, ms/s": of(({ closed, open }) => open - closed),
      ratio: of(({ closed, open }) => open / closed),
      ratios: runs
        .flatMap((run) => (run.name === view ? (run.open / run.closed).toFixed(2) : []))
        .join(" "),
    };
  });
  console.table(rows);
}

const browser = await chromium.launch({ executablePath: chromiumPath() });
try {
  await client.apply(machine, {
    ...orderDefinition(machine),
    indexes: [["ctx.customer", "created"]],
  });
  await Promise.all(
    [1, 2, 3].map(async () => {
      while (created < INSTANCES) await write(Math.min(800, INSTANCES - created));
    }),
  );
  console.log(`${(await client.count(machine)).total} instances`);
  // Let the nodes finish their checkpoints.
  await sleep(2 * WINDOW_MS);

  const options = { viewport: { width: 1440, height: 900 } };
  const times = [];
  for (const [name, view] of Object.entries(VIEWS)) {
    const first: number[] = [];
    const later: number[] = [];
    while (first.length < ROUNDS) {
      // Each page has a cache of its own.
      const page = await browser.newPage(options);
      await sleep(500);
      first.push(await load(page, view));
      later.push(await load(page, view));
      await page.close();
    }
    times.push({ view: name, "empty cache, ms": median(first), "reload, ms": median(later) });
  }
  console.table(times);

  const page = await browser.newPage(options);
  // The noise under load is larger than the console's share, so it is also measured without.
  console.log("CPU time of the nodes without load");
  await costs(page);
  const timer = setInterval(() => write(RATE / 1.25 / 50), 20);
  console.log(`CPU time of the nodes at ${RATE} transitions per second`);
  await costs(page);
  clearInterval(timer);
  await sleep(1000);
} finally {
  await browser.close();
  await cluster.stop();
}
