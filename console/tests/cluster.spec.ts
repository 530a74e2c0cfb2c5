import { setTimeout as sleep } from "node:timers/promises";
import type { Page } from "@playwright/test";
import { Client } from "quorate";
import { routes } from "../src/routes";
import { type Cluster, click, expect, raftDetails, startCluster, test } from "./support";

let cluster: Cluster;
test.beforeAll(async () => {
  cluster = await startCluster(3);
});
test.afterAll(() => cluster.stop());

const node = (page: Page, id: number) =>
  page.getByRole("row").filter({ has: page.getByRole("rowheader", { name: `Node ${id}` }) });
const elections = (page: Page) => page.getByRole("region", { name: "Recent elections" });

async function leadership() {
  for (; ; await sleep(100)) {
    const { leader, members } = await cluster.client.cluster.status();
    const term = members.find(({ id }) => id === leader)?.term;
    if (leader && term) return { leader, term };
  }
}

test("the details of Raft are hidden until the switch is on, which is remembered", async ({
  page,
}) => {
  const main = page.locator("main");
  const details = /\b[Tt]erm\b|Committed|Applied|Elections|follower|Lag|Fsync/;
  await page.goto(cluster.url(routes.cluster));
  // A busy host can cause a warning, such as that of a slow disk.
  const health = page.getByRole("region", { name: "Health" });
  await expect(health).toContainText(/The cluster is (healthy|working).*if 1 node fails/);
  await expect(node(page, 3)).toContainText("up");
  // The text of a finding is up to the node.
  const text = async () => (await main.innerText()).replace(await health.innerText(), "");
  await expect.poll(text).not.toMatch(details);
  await expect(page.getByRole("region", { name: "Lag" })).toBeHidden();

  await raftDetails(page).check();
  const other = await page.context().newPage();
  await other.goto(cluster.url(routes.cluster));
  await expect(raftDetails(other)).toBeChecked();
  await expect(other.getByRole("columnheader", { name: "Committed" })).toBeVisible();
  await expect(other.getByRole("region", { name: "Lag" })).toBeVisible();
  await expect(elections(other)).toBeVisible();
  await raftDetails(other).uncheck();
  await expect(elections(other)).toBeHidden();
});

test("the rate is that of the newest sample, and the chart names the peak", async ({ page }) => {
  await page.route("**/cluster/metrics*", async (route) => {
    const json = await (await route.fetch()).json();
    const samples = [
      { time_ms: Date.now() - json.interval_ms, transitions_per_s: 40 },
      { time_ms: Date.now(), transitions_per_s: 25 },
    ];
    await route.fulfill({ json: { ...json, samples } });
  });
  await page.goto(cluster.url(routes.cluster));
  await expect(page.getByTestId("rate")).toHaveText("25/s");
  await expect(page.getByText("Peak: transitions 40/s")).toBeVisible();
});

test("a node that receives no writes shows their rate and latency", async ({ page }) => {
  const { leader } = await leadership();
  const writer = new Client({ endpoints: cluster.endpoints.slice(leader - 1, leader) });
  await page.goto(`${cluster.endpoints[leader % 3]}/ui/#${routes.cluster}`);
  await expect(async () => {
    await writer.create("lifecycle");
    const stats = await page.locator(".stats").innerText();
    expect(stats).toMatch(/Write rate\s+[\d.]*[1-9].*Write latency\s+≤/s);
  }).toPass({ intervals: [100], timeout: 45_000 });
});

test("killing the leader under load shows an election, and loses nothing", async ({ page }) => {
  await page.goto(cluster.url(routes.cluster));
  await raftDetails(page).check();
  await click(page, "Start write load");
  const check = page.getByRole("region", { name: "Write load" }).getByRole("status");
  const acknowledged = async () => Number.parseInt((await check.innerText()).replace(",", ""), 10);
  await expect(check).toContainText("None lost");

  const old = await leadership();
  await click(page, `Kill node ${old.leader}`);
  await expect(node(page, old.leader)).toContainText("stopped");
  await expect(page.getByRole("region", { name: "Health" })).toContainText(
    new RegExp(`It stops if one more node fails.*(node |n)${old.leader}.*What to do`),
  );
  await expect(async () => {
    const { leader, term } = await leadership();
    expect(term).toBeGreaterThan(old.term);
    const newest = await elections(page).getByRole("cell").allTextContents();
    expect(newest.slice(0, 2)).toEqual([`${term}`, `Node ${leader}`]);
  }).toPass();
  await expect.poll(acknowledged).toBeGreaterThan(await acknowledged());

  const other = (old.leader % 3) + 1;
  await click(page, `Pause node ${other}`);
  await expect(page.getByText("The cluster has lost its quorum")).toBeVisible();
  const stalled = await acknowledged();
  await click(page, `Resume node ${other}`);
  await expect(node(page, other)).not.toContainText("paused");
  await click(page, `Start node ${old.leader}`);
  await expect(page.getByText("3 of 3", { exact: true })).toBeVisible();
  await expect.poll(acknowledged).toBeGreaterThan(stalled);
  await expect(check).toContainText("None lost, none applied twice.");
});
