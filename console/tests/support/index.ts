import AxeBuilder from "@axe-core/playwright";
import { test as base, expect, type Page } from "@playwright/test";
import { type Cluster, startCluster } from "./cluster";

export { type Cluster, ROOT, startCluster } from "./cluster";
export { expect };

/**
 * `cluster` is one node that the tests of a worker share, so each test names its own machines. Any
 * test fails on an uncaught error, a breach of the Content-Security-Policy or a request to another
 * host.
 */
export const test = base.extend<object, { cluster: Cluster }>({
  cluster: [
    // biome-ignore lint/correctness/noEmptyPattern: Playwright requires the pattern
    async ({}, use) => {
      const cluster = await startCluster(1);
      await use(cluster);
      await cluster.stop();
    },
    { scope: "worker", timeout: 120_000 },
  ],
  async page({ page }, use) {
    const problems: string[] = [];
    page.on("pageerror", (error) => problems.push(error.message));
    page.on("console", (message) => {
      if (/Content.Security.Policy/.test(message.text())) problems.push(message.text());
    });
    page.on("request", (request) => {
      const { hostname } = new URL(request.url());
      if (!["127.0.0.1", "localhost", ""].includes(hostname)) problems.push(request.url());
    });
    await use(page);
    expect(problems).toEqual([]);
  },
});

export const raftDetails = (page: Page) => page.getByRole("switch", { name: "Raft details" });

/** Fails if axe-core has a serious or critical finding. */
export async function expectAccessible(page: Page) {
  // The legacy mode needs no second page, and differs only for frames.
  const { violations } = await new AxeBuilder({ page })
    .options({ resultTypes: ["violations"], preload: false })
    .setLegacyMode()
    .analyze();
  const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
  const found = serious.flatMap(({ id, nodes }) => nodes.map(({ html }) => `${id}: ${html}`));
  expect.soft(found, page.url()).toEqual([]);
}
