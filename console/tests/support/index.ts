import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { test as base, expect, type Locator, type Page } from "@playwright/test";
import { REFRESH_MS } from "../../src/api/queries";
import { type Cluster, startCluster } from "./cluster";

export { type Cluster, ROOT, startCluster } from "./cluster";
export { expect };

interface Fixtures {
  /** Starts a cluster that ends with the test. Call it at most once. */
  ownCluster: typeof startCluster;
}

/**
 * `cluster` is one node that the tests of a worker share, so each test names its own machines. Any
 * test fails on an uncaught error, a breach of the Content-Security-Policy or a request to another
 * host.
 */
export const test = base.extend<Fixtures, { cluster: Cluster }>({
  cluster: [
    // biome-ignore lint/correctness/noEmptyPattern: Playwright requires the pattern
    async ({}, use) => {
      const cluster = await startCluster(1);
      await use(cluster);
      await cluster.stop();
    },
    { scope: "worker", timeout: 120_000 },
  ],
  // biome-ignore lint/correctness/noEmptyPattern: Playwright requires the pattern
  async ownCluster({}, use) {
    let cluster: Cluster | undefined;
    await use(async (...args) => {
      cluster = await startCluster(...args);
      return cluster;
    });
    await cluster?.stop();
  },
  // The page depends on the cluster so that it ends first.
  async page({ page, ownCluster: _ }, use) {
    const problems: string[] = [];
    page.on("pageerror", (error) => problems.push(error.message));
    page.on("console", (message) => {
      if (/Content.Security.Policy/.test(message.text())) problems.push(message.text());
    });
    page.on("request", (request) => {
      const { hostname } = new URL(request.url());
      if (!["127.0.0.1", "localhost", ""].includes(hostname)) problems.push(request.url());
    });
    await page.clock.install();
    await use(page);
    await page.unrouteAll({ behavior: "ignoreErrors" });
    expect(problems).toEqual([]);
  },
});

/** Moves the browser's clock on to the time at which the views read their figures again. */
export const skipToRefresh = (page: Page) => page.clock.fastForward(REFRESH_MS);

/** Makes the responses of a resource say that the cluster's clock is `ms` ahead. */
export const skipClusterTime = (page: Page, resource: "statistics" | "task-queues", ms: number) =>
  page.route(`**/${resource}*`, async (route) => {
    const json = await (await route.fetch()).json();
    await route.fulfill({ json: { ...json, time_ms: json.time_ms + ms } });
  });

export const button = (within: Page | Locator, name: string) =>
  within.getByRole("button", { name, exact: true });

export const click = (within: Page | Locator, name: string) => button(within, name).click();

export const raftDetails = (page: Page) => page.getByRole("switch", { name: "Raft details" });

const AXE = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");
/** What that script defines in the page. */
declare const axe: typeof import("axe-core");

/** Fails if axe-core has a serious or critical finding. */
export async function expectAccessible(page: Page) {
  // The script is large, so the views of one page share it.
  if (await page.evaluate(() => typeof axe === "undefined")) await page.evaluate(AXE);
  const violations = await page.evaluate(async () => {
    const results = await axe.run({ resultTypes: ["violations"], preload: false });
    return results.violations;
  });
  const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
  const found = serious.flatMap(({ id, nodes }) => nodes.map(({ html }) => `${id}: ${html}`));
  expect.soft(found, page.url()).toEqual([]);
}
