import type { Page } from "@playwright/test";
import { routes } from "../src/routes";
import { expect, expectAccessible, test } from "./support";
import { numbered, orderDefinition, orders } from "./support/order";

const box = (page: Page) => page.getByRole("combobox", { name: "Find by id" });
const matches = (page: Page) => page.getByRole("listbox", { name: "Matches" }).getByRole("option");
const summary = (page: Page) => page.locator("search").getByRole("status");

test("an id is found in all machines, and opened by keyboard", async ({ page, cluster }) => {
  const longer = await orders(cluster, "find-70");
  const exact = [await orders(cluster, "find-7"), await orders(cluster, "find-7")];
  const [first, second] = exact.sort();
  await page.goto(cluster.url(routes.workers()));
  await expect(box(page)).toBeVisible();
  await page.keyboard.press("/");
  await page.keyboard.type("find-7");
  // With two exact matches, an early Enter must not pick one.
  await page.keyboard.press("Enter");
  await expect(summary(page)).toHaveText("Press Enter to open.");
  await expect(matches(page).locator(".break")).toHaveText([
    `${first}/find-7`,
    `${second}/find-7`,
    `${longer}/find-70`,
  ]);
  await expect(matches(page).first()).toContainText("New");
  await expectAccessible(page);
  await page.keyboard.press("ArrowDown");
  await page.keyboard.press("Enter");
  await expect(page).toHaveURL(cluster.url(routes.instance(`${second}`, "find-7")));

  await page.keyboard.press("Control+k");
  await page.keyboard.type(`${first}/find-7\n`);
  await expect(page).toHaveURL(cluster.url(routes.instance(`${first}`, "find-7")));

  await box(page).fill("find-8");
  await expect(summary(page)).toContainText("No id starts with this");
  await page.keyboard.press("Escape");
  await expect(box(page)).toHaveValue("");
});

// Threat: cross-site scripting (XSS) through an instance id.
test("ids may contain any character", async ({ page, cluster }) => {
  const ids = ["odd/a/b", "odd 50%2F?#&=+", "odd<b>ü😀\\", "../odd", "lifecycle/odd"];
  await orders(cluster, ...ids);
  await page.goto(cluster.url(routes.overview));
  for (const id of ids) {
    await box(page).fill(id);
    await page.keyboard.press("Enter");
    await expect(page.getByRole("heading", { name: id, exact: true })).toBeVisible();
  }
});

test("many machines are searched a few at a time, and a failure is reported", async ({
  page,
  ownCluster,
}) => {
  const cluster = await ownCluster(1);
  const machines = numbered("m", 30);
  await Promise.all(machines.map((it) => cluster.client.apply(it, orderDefinition(it))));
  await cluster.client.create("m029", { id: "needle", context: { customer: "ann" } });
  let open = 0;
  let peak = 0;
  await page.route("**/instances?*", async (route) => {
    peak = Math.max(peak, ++open);
    const response = await route.fetch();
    open--;
    const isBroken = route.request().url().includes("/m015/");
    await route.fulfill(isBroken ? { status: 400 } : { response });
  });
  await page.goto(cluster.url(routes.workers()));
  await box(page).fill("need");
  await expect(summary(page)).toContainText("Could not search m015");
  await expect(matches(page)).toHaveText([/^m029\/needle/]);
  expect(peak).toBeLessThanOrEqual(3);
  await matches(page).click();
  await expect(page.getByRole("heading", { name: "needle" })).toBeVisible();
});
