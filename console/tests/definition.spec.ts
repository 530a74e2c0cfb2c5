import { join } from "node:path";
import { routes } from "../src/routes";
import { click, expect, ROOT, test } from "./support";
import { orderDefinition, orders } from "./support/order";

test("two versions are compared, and the instances are migrated", async ({ page, cluster }) => {
  const machine = await orders(cluster, "a", "b");
  await cluster.client.apply(machine, orderDefinition(machine, 2));
  await page.goto(cluster.url(routes.definition(machine)));

  // The source that is shown is the same definition for the server.
  const source = await page.getByRole("region", { name: "Text of the definition" }).textContent();
  expect(source).toContain("[states.New]");
  expect((await cluster.client.apply(machine, source ?? "")).created).toBe(false);

  await page.getByLabel("Changes since").selectOption("1");
  await expect(page.locator("del")).toHaveText(["- version = 1", '- timeout = "2h"']);
  await expect(page.locator("ins")).toHaveText(["+ version = 2", '+ timeout = "3h"']);

  await expect(page.getByText("0 of 2 instances have version 2.")).toBeVisible();
  await page.getByRole("button", { name: "Migrate to version 2…" }).click();
  await page.getByRole("button", { name: "Migrate", exact: true }).click();
  await expect(page.getByText("All instances have version 2.")).toBeVisible();
  expect((await cluster.client.get(machine, "b")).version).toBe(2);

  await page.goto(cluster.url(routes.instance(machine, "b")));
  await expect(page.locator(".timeline .created")).toContainText("in New so far");
});

test("the simulator runs guards and timers, and writes nothing", async ({ page, cluster }) => {
  const machine = await orders(cluster);
  await page.goto(cluster.url(routes.simulator(machine)));
  await click(page, "Start");
  await click(page, "pay");
  await page.getByLabel("cents").fill("2");
  await click(page, "Send pay");
  await expect(page.getByRole("alert")).toContainText("guard_failed");
  await click(page, "Skip 2 h to the next timer");
  await expect(page.getByTestId("state")).toHaveText("Cancelled");
  await click(page, "Undo");
  await expect(page.getByTestId("state")).toHaveText("New");
  expect((await cluster.client.count(machine)).total).toBe(0);
});

test("the simulator sends events as an actor", async ({ page, cluster }) => {
  await cluster.run("apply", join(ROOT, "examples/machines/approval.toml"));
  await page.goto(cluster.url(routes.simulator("expense")));
  await page.getByLabel("owner").fill("ann");
  await click(page, "Start");
  await page.getByLabel("Actor").fill("ann");
  await click(page, "item.add");
  await page.getByLabel('"cents": int, "receipt"?: string}').fill('{"category":"meals","cents":9}');
  await click(page, "Send item.add");
  await expect(page.getByRole("region", { name: "Context" })).toContainText("meals");
});

test("the built-in machine is listed only while it has instances", async ({ page, ownCluster }) => {
  const { url } = await ownCluster(1);
  await page.goto(url(routes.overview));
  await expect(page.getByText("There is no machine yet")).toBeVisible();
  const listed = page.getByRole("navigation", { name: "Main" }).getByRole("listitem");
  await expect(listed).toHaveCount(0);
  await page.getByRole("link", { name: "lifecycle" }).click();
  await click(page, "Create…");
  await click(page, "Create");
  await expect(listed).toHaveText(["lifecycle1"]);
});
