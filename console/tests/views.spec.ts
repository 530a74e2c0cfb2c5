// Opens every view on the demo's data. `SCREENSHOTS=DIR` adds the other two combinations of width
// and color scheme, and saves a picture of each view.

import { join } from "node:path";
import { collect } from "../src/api/queries";
import { routes } from "../src/routes";
import {
  type Cluster,
  expect,
  expectAccessible,
  skipClusterTime,
  startCluster,
  test,
} from "./support";

const { SCREENSHOTS } = process.env;
const SCREENS = [
  [1440, "light"],
  [390, "dark"],
  [1440, "dark"],
  [390, "light"],
] as const;

let cluster: Cluster;
/** The route of each view, and a selector for its content. */
let views: Record<string, [string, string]>;

test.beforeAll(async () => {
  cluster = await startCluster(1, "--demo");
  const { client } = cluster;
  // The demo applies this version last.
  await expect(() => client.machines.get("support_ticket", { version: 2 })).toPass();
  const machine = "shop_order";
  const [order] = await collect(client.list(machine, { state: "OutForDelivery" }), 1);
  views = {
    overview: [routes.overview, ".problems a"],
    machines: [routes.machines, ".bars a"],
    map: [routes.machine(machine), ".map-label"],
    instances: [routes.instances(machine), "td a"],
    instance: [routes.instance(machine, order?.id ?? ""), ".map-label"],
    tasks: [routes.tasks(machine), "td code"],
    incidents: [routes.incidents(machine), "td code"],
    task: [routes.instance(machine, "ord-stuck"), ".map-label"],
    workers: [routes.workers(), "td a"],
    definition: [routes.definition("support_ticket"), "pre"],
    simulator: [routes.simulator(machine), ".map-label"],
    feed: [routes.feed(), "td a"],
    cluster: [routes.cluster, "canvas"],
  };
});
test.afterAll(() => cluster.stop());

for (const [width, colorScheme] of SCREENS.slice(0, SCREENSHOTS ? 4 : 2)) {
  test(`every view is accessible and fits ${width} pixels, ${colorScheme}`, async ({ page }) => {
    await page.emulateMedia({ colorScheme });
    for (const [name, [route, content]] of Object.entries(views)) {
      await page.setViewportSize({ width, height: 900 });
      await page.goto(cluster.url(route));
      await expect(page.locator(content).first()).toBeAttached();
      await expect(page.locator(".loading")).toHaveCount(0);
      await expect(page).toHaveTitle(/^\[dev\] \w+ · Quorate$/);
      await expect(page.getByTitle("The name of the cluster").getByText("dev")).toBeInViewport();
      await expectAccessible(page);
      const overflow = (element: Element) => element.scrollWidth - element.clientWidth;
      expect.soft(await page.locator("main").evaluate(overflow), name).toBe(0);
      expect.soft(await page.locator("html").evaluate(overflow), name).toBe(0);
      if (SCREENSHOTS) {
        const path = join(SCREENSHOTS, `${name}-${width}-${colorScheme}.png`);
        // The page itself never scrolls.
        const hidden = await page.locator("main").evaluate((e) => e.scrollHeight - e.clientHeight);
        await page.setViewportSize({ width, height: 900 + Math.min(hidden, 900) });
        await page.screenshot({ path });
      }
    }
  });
}

test("the demo shows an incident and a stuck order", async ({ page }) => {
  // A state is stuck only after 30 seconds.
  await skipClusterTime(page, "statistics", 30_000);
  await page.goto(cluster.url(routes.overview));
  const problems = page.getByRole("region", { name: "Needs attention" }).getByRole("listitem");
  await expect(problems.filter({ hasText: "shop_order / charge" })).toContainText("incident");
  const stuck = problems.filter({ hasText: "shop_order / Fulfillment.Charging" });
  await expect(stuck).toContainText("stuck");
  await stuck.getByRole("link").click();
  const state = page.getByRole("button", {
    name: /^Fulfillment.Charging, .*stuck, charge: .*failed/,
  });
  await expect(state).toHaveAttribute("aria-pressed", "true");
});
