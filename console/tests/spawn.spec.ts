import { routes } from "../src/routes";
import { type Cluster, click, expect, expectAccessible, skipToRefresh, test } from "./support";

/** Defines an approval that spawns reminders, and whose decision goes to the machine `NAME-log`. */
async function approvals({ client }: Cluster, machine: string) {
  const log = `${machine}-log`;
  await client.apply(log, {
    ...{ format: 1, machine: log, version: 1, initial: "Open" },
    events: { note: { payload: { text: { type: "string" } } } },
    states: { Open: { on: { note: "Open", close: "Closed" } }, Closed: { type: "final" } },
  });
  await client.create(log, { id: "all" });
  const remind = {
    name: "reminder",
    task: "email",
    input: { to: "ctx.approver" },
    onDone: { assign: { reminded: "ctx.reminded + 1" } },
  };
  const send = { machine: log, id: "'all'", event: "note", data: { text: "'approved ' + id" } };
  await client.apply(machine, {
    ...{ format: 1, machine, version: 1, initial: "Waiting" },
    context: {
      approver: { type: "string" },
      // The second reminder that completes exceeds the maximum, which raises an incident.
      reminded: { type: "int", default: 0, max: 1, internal: true },
    },
    states: {
      Waiting: { on: { nudge: { spawn: remind }, approve: { target: "Approved", send } } },
      Approved: { type: "final", entry: { spawn: { name: "audit", machine: log, id: "id" } } },
    },
  });
}

async function completeEmail({ client }: Cluster, machine: string) {
  const { tasks } = await client.tasks.poll(machine, { worker: "w", tasks: ["email"], max: 1 });
  const reports = tasks.map(({ lease }) => ({ lease, action: "complete" as const }));
  await client.tasks.report(machine, reports);
}

test("an instance shows what it has sent and spawned", async ({ page, cluster }) => {
  const { client } = cluster;
  await approvals(cluster, "approval");
  await page.goto(cluster.url(routes.instances("approval")));
  await click(page, "Create…");
  await page.getByLabel("Id", { exact: true }).fill("a");
  await page.getByRole("dialog").getByLabel("approver").fill("ann");
  await expect(page.getByRole("dialog").getByLabel("reminded")).toHaveCount(0);
  await click(page, "Create");
  await expect(page.getByTestId("state")).toHaveText("Waiting");

  await client.propose("approval", "a", "nudge");
  await completeEmail(cluster, "approval");
  for (let sent = 0; sent < 3; sent++) await client.propose("approval", "a", "nudge");
  await client.propose("approval", "a", "approve");
  await skipToRefresh(page);
  const history = page.getByRole("list", { name: "History" });
  await expect(history).toContainText("Sent note to approval-log/alltextapproved a");
  await expect(history).toContainText("Spawned child approval-log/a as audit");
  await expect(history).toContainText("Spawned task email as reminder");
  await history.getByText("Task email completed after 1 attempt").click();
  await expect(history.getByText("Input toann")).toBeVisible();
  await expect(page.locator(".lane-task")).toHaveText([/completed/, /ready/, /ready/, /ready/]);
  const spawned = page.getByRole("region", { name: "Spawned work" });
  await expect(spawned.getByRole("article")).toHaveCount(3);
  await expect(spawned.getByRole("link", { name: "approval-log/a" })).toBeVisible();
  await expectAccessible(page);
  await history.getByRole("link", { name: "approval-log/all" }).click();
  await expect(page.getByText("Caused by a message from")).toBeVisible();

  await page.goto(cluster.url(routes.machine("approval", { select: "Waiting>Waiting" })));
  await expect(page.getByRole("region", { name: "Details" })).toContainText("spawns reminder");
  await expect(page.locator('[data-shape="*>*"]')).toHaveAccessibleName(/done reminder, count: 1/);
});

test("spawned work is counted beyond what is shown, and can be discarded", async ({
  page,
  cluster,
}) => {
  const { client } = cluster;
  await approvals(cluster, "nagging");
  await client.create("nagging", { id: "n", context: { approver: "bob" } });
  await Promise.all(Array.from({ length: 110 }, () => client.propose("nagging", "n", "nudge")));
  await page.goto(cluster.url(routes.instance("nagging", "n")));
  await expect(page.getByRole("region", { name: "Spawned work" })).toContainText("And 105 more.");

  await completeEmail(cluster, "nagging");
  await completeEmail(cluster, "nagging");
  await page.goto(cluster.url(routes.incidents("nagging")));
  await expect(page.getByRole("cell", { name: "transition reminder" })).toHaveCount(2);
  await click(page, "Discard…");
  await click(page, "Dry run");
  await click(page, "Discard");
  await expect.poll(async () => (await client.get("nagging", "n")).spawned_count).toBe(108);
});
