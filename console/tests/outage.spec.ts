import { routes } from "../src/routes";
import { type Cluster, expect, expectAccessible, startCluster, test } from "./support";
import { orders } from "./support/order";

let cluster: Cluster;
test.beforeEach(async () => {
  cluster = await startCluster(3);
});
test.afterEach(() => cluster.stop());

/** Kills or starts the processes of nodes. */
async function control(action: "kill" | "start", ...ids: number[]) {
  for (const id of ids) {
    const response = await fetch(new URL(`/dev/nodes/${id}/${action}`, cluster.url("/")), {
      method: "POST",
      headers: { "content-type": "application/json" },
    });
    expect(response.status).toBe(200);
  }
}

test("every view says that the quorum is lost, until it is back", async ({ page }) => {
  const machine = await orders(cluster, "a");
  // The page of a node itself, as in production. That node must have the instance.
  const url = (route: string) => `${cluster.endpoints[0]}/ui/#${route}`;
  const banner = page.getByRole("region", { name: "Outage" });
  const live = page.getByText("live", { exact: true });
  await page.goto(url(routes.machine(machine)));
  await expect(page.getByText("1 instance")).toBeVisible();
  await expect(live).toBeVisible();
  await expect(banner).toBeHidden();

  await control("kill", 2, 3);
  await expect(banner).toContainText(/lost its quorum.*start 1 more node.*may be out of date/);
  await expect(page.getByText("out of date", { exact: true })).toBeVisible();
  await expectAccessible(page);

  // A page that is opened during the outage still shows what the node has.
  await page.reload();
  const views = [
    [routes.overview, "1 instance"],
    [routes.machines, "oldest"],
    [routes.machine(machine), "timeout 2h"],
    [routes.instances(machine), "Time in state"],
    [routes.instance(machine, "a"), "in this state"],
    [routes.tasks(machine), "This machine has no tasks"],
    [routes.definition(machine), "onTimeout"],
    [routes.simulator(machine), "Step through version 1"],
    [routes.workers(), "0 workers"],
    [routes.feed(), "cannot be shown until the cluster is back"],
    [routes.webhooks, "There are no webhooks"],
    [routes.cluster, "The cluster cannot accept changes"],
  ] as const;
  for (const [route, content] of views) {
    await page.goto(url(route));
    await expect(page.locator("main"), route).toContainText(content);
    await expect(banner, route).toContainText("lost its quorum");
    await expect(page.locator("main.is-stale")).toHaveCount(route === routes.cluster ? 0 : 1);
  }

  await page.goto(url(routes.feed()));
  await control("start", 2);
  await expect(banner).toBeHidden();
  await expect(page.getByRole("link", { name: `${machine}/a` })).toBeVisible();
  await expect(live).toBeVisible();
  await expect(page.locator("main.is-stale")).toHaveCount(0);
});

test("a page whose node has gone says so", async ({ page }) => {
  const banner = page.getByRole("region", { name: "Outage" });
  await page.goto(`${cluster.endpoints[0]}/ui/#${routes.machines}`);
  await expect(page.getByRole("heading", { name: "lifecycle" })).toBeVisible();
  await control("kill", 1);
  await expect(banner).toContainText("cannot reach the cluster");
  await control("start", 1);
  await expect(banner).toBeHidden();
});
