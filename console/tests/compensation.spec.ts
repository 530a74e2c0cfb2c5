import { routes } from "../src/routes";
import { type Cluster, click, expect, expectAccessible, skipToRefresh, test } from "./support";

async function complete({ client }: Cluster, machine: string, task: string, count: number) {
  for (let left = count; left > 0; ) {
    const { tasks } = await client.tasks.poll(machine, { worker: "w", tasks: [task], max: left });
    await client.tasks.report(
      machine,
      tasks.map(({ lease }) => ({ lease, action: "complete" })),
    );
    left -= tasks.length;
  }
}

/** Creates the instance `1`, which has booked a flight and two rooms, and waits for `confirm`. */
async function reserve(cluster: Cluster, machine: string) {
  await cluster.client.apply(machine, {
    ...{ format: 1, machine, version: 1, initial: "Flight" },
    states: {
      Flight: { invoke: { task: "fly", undo: "refund", onDone: "Hotel" } },
      Hotel: {
        invoke: {
          task: "book",
          undo: "vacate",
          forEach: "2",
          input: { room: "item" },
          onDone: "Reserved",
        },
      },
      Reserved: { on: { confirm: "Booked", cancel: "Undoing" } },
      Undoing: { compensate: true, onDone: "Failed" },
      Booked: { type: "final", commit: true },
      Failed: { type: "final" },
    },
  });
  await cluster.client.create(machine, { id: "1" });
  await complete(cluster, machine, "fly", 1);
  await complete(cluster, machine, "book", 2);
}

test("an instance shows its undo log, and then the run that is undone", async ({
  page,
  cluster,
}) => {
  await reserve(cluster, "stay");
  await page.goto(cluster.url(routes.instance("stay", "1")));
  const log = page.getByRole("region", { name: "Undo log" }).getByRole("listitem");
  await expect(log).toHaveText(["book: 2 to undo with vacate", "fly: 1 to undo with refund"]);
  await expectAccessible(page);

  await cluster.client.propose("stay", "1", "cancel");
  await complete(cluster, "stay", "vacate", 1);
  await skipToRefresh(page);
  await expect(page.getByText(/vacate in Undoing: 1 of 2 completed.*undoing/)).toBeVisible();
  await expect(log).toHaveText(["book: 1 to undo with vacate", "fly: 1 to undo with refund"]);

  await complete(cluster, "stay", "vacate", 1);
  await complete(cluster, "stay", "refund", 1);
  await skipToRefresh(page);
  await expect(page.getByTestId("state")).toHaveText("Failed");
  await expect(log).toHaveCount(0);
  await expect(page.locator('[data-arrow="Undoing>Failed"]')).not.toHaveClass(/is-undeclared/);
  await expect(page.locator('[data-arrow="Undoing>Undoing"]')).toHaveCount(0);
});

test("the map shows where steps are undone and committed", async ({ page, cluster }) => {
  await reserve(cluster, "tour");
  await cluster.client.propose("tour", "1", "cancel");
  await complete(cluster, "tour", "vacate", 2);
  await complete(cluster, "tour", "refund", 1);
  await page.goto(cluster.url(routes.machine("tour")));
  const state = (path: string) => page.locator(`[data-state="${path}"]`);
  await expect(state("Hotel")).toContainText("undo: vacate");
  await expect(state("Undoing")).toContainText("compensate");
  await expect(state("Booked")).toContainText("commit");
  await expect(page.getByRole("button", { name: /Undoing to Failed.*count: 1/ })).toBeVisible();
  await expect(page.locator(".map-arrow.is-undeclared")).toHaveCount(0);
});

test("deleting an instance with an undo log needs an override", async ({ page, cluster }) => {
  await reserve(cluster, "cruise");
  await page.goto(cluster.url(routes.instance("cruise", "1")));
  await click(page, "Delete…");
  await page.getByLabel("Reason").fill("test");
  await click(page, "Delete");
  await expect(page.getByRole("dialog")).toContainText("conflict");
  await page.getByLabel("Skip undo").check();
  await click(page, "Delete");
  await expect(page.getByRole("dialog")).toBeHidden();
  await expect(cluster.client.get("cruise", "1")).rejects.toMatchObject({
    code: "instance_not_found",
  });
});

test("forcing instances past their compensation needs an override", async ({ page, cluster }) => {
  await reserve(cluster, "safari");
  await page.goto(cluster.url(routes.instances("safari")));
  await page.getByRole("button", { name: "Bulk" }).click();
  await page.getByRole("combobox", { name: "Action" }).selectOption("Force a state");
  await page.getByLabel("Target state").selectOption("Failed");
  await page.getByLabel("Reason").fill("test");
  await click(page, "Dry run");
  await expect(page.getByRole("dialog")).toContainText("1 would be rejected");
  await click(page, "Back");
  await page.getByLabel("Skip undo").check();
  await click(page, "Dry run");
  await expect(page.getByRole("dialog")).toContainText("1 would be changed");
});
