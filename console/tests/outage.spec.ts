import { routes } from "../src/routes";
import { type Cluster, expect, expectAccessible, skipToRefresh, test } from "./support";
import { orders } from "./support/order";

/** Kills or starts the process of a node. */
async function control(cluster: Cluster, action: "kill" | "start", id: number) {
  const response = await fetch(new URL(`/dev/nodes/${id}/${action}`, cluster.url("/")), {
    method: "POST",
    headers: { "content-type": "application/json" },
  });
  expect(response.status).toBe(200);
}

test("every view says that the quorum is lost, until it is back", async ({ page, ownCluster }) => {
  const cluster = await ownCluster(2);
  const machine = await orders(cluster, "a");
  // The page of a node itself, as in production. That node must have the instance.
  const url = (route: string) => `${cluster.endpoints[0]}/ui/#${route}`;
  const banner = page.getByRole("region", { name: "Outage" });
  const live = page.getByText("live", { exact: true });
  await page.goto(url(routes.machine(machine)));
  await expect(page.getByText("1 instance")).toBeVisible();
  await expect(live).toBeVisible();
  await expect(banner).toBeHidden();

  await control(cluster, "kill", 2);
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
    [routes.cluster, "The cluster cannot accept changes"],
  ] as const;
  for (const [route, content] of views) {
    await page.goto(url(route));
    await expect(page.locator("main"), route).toContainText(content);
    await expect(banner, route).toContainText("lost its quorum");
    await expect(page.locator("main.is-stale")).toHaveCount(route === routes.cluster ? 0 : 1);
  }

  await page.goto(url(routes.feed()));
  await control(cluster, "start", 2);
  await expect(banner).toBeHidden();
  await expect(page.getByRole("link", { name: `${machine}/a` })).toBeVisible();
  await expect(live).toBeVisible();
  await expect(page.locator("main.is-stale")).toHaveCount(0);
});

test("a page whose node has gone says so", async ({ page, ownCluster }) => {
  const cluster = await ownCluster(1);
  const banner = page.getByRole("region", { name: "Outage" });
  await page.goto(`${cluster.endpoints[0]}/ui/#${routes.machines}`);
  await expect(page.getByText("There is no machine yet")).toBeVisible();
  await control(cluster, "kill", 1);
  await skipToRefresh(page);
  await expect(banner).toContainText("cannot reach the cluster");
  await control(cluster, "start", 1);
  await skipToRefresh(page);
  await expect(banner).toBeHidden();
});
