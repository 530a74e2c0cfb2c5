import type { Page } from "@playwright/test";
import { routes } from "../src/routes";
import { expect, test } from "./support";

const machine = "waiting";
const HOUR_MS = 3_600_000;

/** The distinct ages in the view, each with its origin. All are read at the same moment. */
async function ages(page: Page) {
  const all = await page
    .locator("main .age")
    .evaluateAll((spans) => spans.map((it) => `${it.textContent}, ${it.getAttribute("title")}`));
  return [...new Set(all)];
}

test("one wait has one age in every view, whatever the browser's clock says", async ({
  page,
  ownCluster,
}) => {
  const cluster = await ownCluster(1);
  const { client } = cluster;
  const states = {
    Open: { invoke: { task: "work", onDone: "Done" }, on: { note: { assign: { notes: "1" } } } },
    Done: { type: "final" },
  };
  const context = { notes: { type: "int", default: 0 } };
  await client.apply(machine, {
    format: 1,
    machine,
    version: 1,
    initial: "Open",
    context,
    states,
  });
  // Neither the time of the creation nor a later event in the state is the origin.
  await client.create(machine, { id: "slow", state: "Open", created_ms: Date.UTC(2020, 0, 1) });
  const since = (await client.get(machine, "slow")).since_ms ?? 0;
  await expect.poll(Date.now).toBeGreaterThan(since + 1000);
  await client.propose(machine, "slow", "note");

  // The cluster's clock says that two hours have passed. That of the browser is a year behind.
  await page.route("**/task-queues*", async (route) => {
    const json = await (await route.fetch()).json();
    await route.fulfill({ json: { ...json, time_ms: since + 2 * HOUR_MS } });
  });
  await page.clock.setSystemTime(since - 365 * 24 * HOUR_MS);
  const origin = await page.evaluate(
    (ms) => new Date(ms).toLocaleString([], { dateStyle: "medium", timeStyle: "medium" }),
    since,
  );
  // With the number of places in which each view shows the age.
  const views = [
    [routes.overview, 2],
    [routes.machines, 1],
    [routes.machine(machine, { select: "Open" }), 2],
    [routes.machine(machine, { mode: "table" }), 1],
    [routes.instances(machine), 1],
    [routes.instance(machine, "slow"), 5],
    [routes.tasks(machine), 1],
  ] as const;
  for (const [route, places] of views) {
    await page.goto(cluster.url(route));
    await expect(page.locator("main .age"), route).toHaveCount(places);
    await expect.poll(() => ages(page), route).toEqual([`2 h, Since ${origin}`]);
  }
});
