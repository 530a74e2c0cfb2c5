import { routes } from "../src/routes";
import { type Cluster, expect, expectAccessible, skipToRefresh, test } from "./support";

/** Defines a machine `name` that invokes two children of the machine `name-part`. */
async function define({ client }: Cluster, name: string) {
  const header = (machine: string) => ({ format: 1, machine, version: 1, initial: "Working" });
  await client.apply(`${name}-part`, {
    ...header(`${name}-part`),
    states: {
      Working: { on: { finish: "Done", cancel: "Done", jam: "Jammed" } },
      Jammed: { on: { finish: "Done" } },
      Done: { type: "final" },
    },
  });
  await client.apply(name, {
    ...header(name),
    states: {
      Working: {
        invoke: { machine: `${name}-part`, forEach: "2", id: "index", onDone: "Done" },
        on: { stop: "Stopping", note: "defer" },
      },
      Stopping: { compensate: true, onDone: "Done", on: { note: "ignore" } },
      Done: { type: "final" },
    },
  });
}

test("a parent shows its children, and an operator abandons one", async ({ page, cluster }) => {
  const { client } = cluster;
  await define(cluster, "batch");
  await client.create("batch", { id: "b" });
  await page.goto(cluster.url(routes.instance("batch", "b")));
  await expect(page.getByText("0 of 2 completed, 2 running")).toBeVisible();
  expect(await client.propose("batch", "b", "note")).toMatchObject({ outcome: "deferred" });
  await skipToRefresh(page);
  await expect(page.getByRole("heading", { name: "Deferred events" })).toBeVisible();

  await page.getByRole("link", { name: "batch-part/1" }).click();
  await expect(page.getByText("Caused by its parent")).toBeVisible();
  await client.propose("batch-part", "1", "jam");
  await client.propose("batch", "b", "stop");
  await client.wait("batch-part", "0");
  await page.goto(cluster.url(routes.instance("batch", "b")));
  await expect(page.getByRole("button", { name: "Abandon" })).toHaveCount(1);
  await expectAccessible(page);
  await page.getByRole("button", { name: "Abandon" }).click();
  await expect(page.getByTestId("state")).toHaveText("Done");
});

test("the simulator runs a parent with its children", async ({ page, cluster }) => {
  await define(cluster, "trial");
  await page.goto(cluster.url(routes.simulator("trial")));
  await page.getByRole("button", { name: "Start", exact: true }).click();
  for (const completed of [0, 1]) {
    await expect(page.getByText(`${completed} of 2 completed`)).toBeVisible();
    await page.getByRole("button", { name: "finish", exact: true }).first().click();
    await page.getByRole("button", { name: "Send finish" }).click();
  }
  await expect(page.getByTestId("state")).toHaveText("Done");
});
