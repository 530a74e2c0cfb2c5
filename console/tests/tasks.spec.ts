import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { routes } from "../src/routes";
import {
  button,
  type Cluster,
  click,
  expect,
  expectAccessible,
  ROOT,
  skipClusterTime,
  test,
} from "./support";

/** Defines a queue with a job for each of `ids`, which fails with its id up to a `-` as the code. */
async function failedJobs({ client }: Cluster, machine: string, ...ids: string[]) {
  await client.apply(machine, {
    format: 1,
    machine,
    version: 1,
    initial: "Sending",
    context: { to: { type: "string" }, receipt: { type: "string", optional: true } },
    tasks: { send: { output: { receipt: { type: "string" } } } },
    states: {
      Sending: {
        invoke: {
          task: "send",
          onDone: { target: "Sent", assign: { receipt: "event.output.receipt" } },
        },
      },
      Sent: {
        after: {
          again: { every: "12h", target: "Sending" },
          archive: { cron: "0 9 29 2 *", zone: "Europe/Berlin", target: "Archived" },
        },
      },
      Archived: { type: "final" },
    },
  });
  await client.proposeAll(ids.map((id) => ({ machine, id, context: { to: `${id}@example.com` } })));
  const { tasks } = await client.tasks.poll(machine, {
    worker: "mailer-1",
    tasks: ["send"],
    max: ids.length,
  });
  const reports = tasks.map(({ lease, instance }) => ({
    lease,
    action: "fail" as const,
    error: {
      code: instance.replace(/-.*/, ""),
      message: "the mail was refused",
      stack: "at send (mail.js:7)",
    },
    permanent: true,
  }));
  await client.tasks.report(machine, reports);
}

test("failed tasks lead from the start page to their repair, singly and in bulk", async ({
  page,
  cluster,
}) => {
  await failedJobs(cluster, "mail", "bounced", "full", "spam", "busy-1", "busy-2");
  const dialog = page.getByRole("dialog");
  // They are listed even if the search for stuck states fails.
  await page.route("**/statistics*", (route) => route.fulfill({ status: 400 }));
  await page.goto(cluster.url(routes.overview));
  await expect(page.getByText("Cannot search for stuck states")).toBeVisible();
  await page.getByRole("listitem").filter({ hasText: "2 × busy" }).getByRole("link").click();
  await page.unrouteAll();
  await expect(page.getByRole("heading", { name: "5 incidents" })).toBeVisible();
  const causes = page.getByRole("region", { name: "Causes" });
  const incidents = page.getByRole("region", { name: "Incidents", exact: true });
  await expect(causes.getByRole("row").nth(1)).toHaveAccessibleName(/^busy 2 task send in Sending/);
  await expect(incidents.getByRole("link")).toHaveText(["busy-1", "busy-2"]);

  await page.getByRole("link", { name: "Show all" }).click();
  await incidents.getByRole("link", { name: "bounced" }).click();
  const task = page.getByRole("article", { name: "Incident send" });
  await task.getByText("Input and attempts").click();
  await expect(task).toContainText("bounced@example.com");
  await task.getByText("Stack trace").first().click();
  await expect(task.getByText("mail.js:7").first()).toBeVisible();
  await click(task, "Resolve…");
  await dialog.getByLabel("receipt").fill("by hand");
  await click(dialog, "Dry run");
  await expectAccessible(page);
  await click(dialog, "Resolve");
  await expect(page.getByTestId("state")).toHaveText("Sent");
  expect((await cluster.client.get("mail", "bounced")).context.receipt).toBe("by hand");
  await expect(page.getByText("incident resolved")).toBeVisible();
  await page.getByText("Task send resolved by an operator after 1 attempt").click();
  await expect(page.getByText("on mailer-1")).toBeVisible();

  await page.goBack();
  await click(causes.getByRole("row", { name: "busy" }), "Retry all…");
  await click(dialog, "Dry run");
  await expect(dialog).toContainText("This would retry 2 incidents.");
  expect((await cluster.client.incidents.listPage("mail")).total).toBe(4);
  await click(dialog, "Retry");
  await expect(dialog).toContainText("Retried 2 incidents.");
  await click(dialog, "Close");
  await click(causes.getByRole("row", { name: "spam" }), "Discard all…");
  await click(dialog, "Dry run");
  await expect(dialog).toContainText("This would discard 0 incidents and leave 1.");
  await expect(button(dialog, "Discard")).toHaveCount(0);
  await click(dialog, "Cancel");
  await click(incidents.getByRole("row", { name: "full" }), "Retry…");
  await click(dialog, "Dry run");
  await click(dialog, "Retry");

  await page.getByRole("link", { name: "Map", exact: true }).click();
  const state = page.getByRole("button", {
    name: /^Sending, .*send: 3 ready, 1 failed, 1 incident/,
  });
  await expect(state.locator(".map-counts > span")).toHaveText(["3", "0", "0", "1"]);
  for (const name of ["Sending to Sent, done send, count: 1", "every 12h", "cron 0 9 29 2 *"]) {
    await expect(page.getByRole("button", { name })).toBeAttached();
  }
  await expect(page.locator(".map-arrow.is-undeclared")).toHaveCount(0);
  await state.click();
  await page.getByRole("link", { name: "send: 1 × spam" }).click();
  await expect(incidents.getByRole("link")).toHaveText(["spam"]);
});

test("an operator pauses and limits a queue, and is told what forcing starts", async ({
  page,
  cluster,
}) => {
  const machine = "letters";
  await failedJobs(cluster, machine, "lost");
  const queue = async () => (await cluster.client.tasks.queues({ machine })).queues[0];
  await page.goto(cluster.url(routes.workers({ machine })));
  await page.getByRole("row", { name: "mailer-1" }).getByRole("link").click();
  await click(page, "Pause");
  await click(page, "Limits…");
  await page.getByLabel("Concurrent tasks").fill("3");
  await page.getByLabel("Starts in total").fill("20");
  await page.getByLabel("Within seconds").fill("60");
  await click(page, "Save");
  await expect(page.getByText("3 concurrent, 20 in 1 min (overridden)")).toBeVisible();

  await page.getByRole("link", { name: "Overview" }).click();
  await page
    .getByRole("listitem")
    .filter({ hasText: "paused by an operator" })
    .getByRole("link")
    .click();
  await click(page, "Resume");
  await expect.poll(queue).not.toHaveProperty("paused");
  await click(page, "Limits…");
  await page.getByLabel("Starts in total").clear();
  await click(page, "Save");
  await expect.poll(queue).toHaveProperty("overrides", { concurrency: { max: 3 } });

  await page.getByRole("link", { name: "Instances" }).click();
  await page.getByRole("button", { name: "Bulk" }).click();
  await page.getByRole("combobox", { name: "Action" }).selectOption("Force a state");
  await page.getByLabel("Target state").selectOption("Sending");
  await page.getByLabel("Reason").fill("test");
  await click(page, "Dry run");
  await expect(page.getByRole("dialog")).toContainText("starts its task send");
});

test("the simulator completes, fails and cancels tasks", async ({ page, cluster }) => {
  const { client } = cluster;
  for (const machine of ["shipment", "checkout"]) {
    await client.apply(
      machine,
      await readFile(join(ROOT, `examples/machines/${machine}.toml`), "utf8"),
    );
  }
  await client.create("checkout", { context: { card: "visa", cents: 1, skus: [] } });
  const state = page.getByTestId("state");
  const charge = page.getByRole("article", { name: "Task charge" });
  await page.goto(cluster.url(routes.simulator("checkout")));
  await page.getByLabel("cents").fill("900");
  await page.getByLabel("skus").fill("[]");
  await click(page, "Start");
  await click(page, "Complete…");
  await click(page, "Complete reserve");

  await click(charge, "Fail…");
  await click(charge, "Fail charge");
  await expect(charge).toContainText("attempt 1 of 4 · next attempt in");
  await charge.getByLabel("Error code").fill("declined");
  await charge.getByLabel("Permanent").check();
  await click(charge, "Fail charge");
  await expect(page.getByRole("article", { name: "Task refund" })).toBeVisible();
  await expect(page.getByRole("region", { name: "Undo log" })).toContainText("reserve");

  await click(page, "Undo");
  await click(charge, "Start");
  await expect(charge).toContainText("running");
  await click(page, "cancel");
  await click(page, "Send cancel");
  await expect(state).toHaveText("Undoing");
  await click(charge, "Complete…");
  await charge.getByLabel("id string").fill("ch-1");
  await click(charge, "Complete charge");
  await expect(page.getByRole("article", { name: "Task refund" })).toBeVisible();
  await expect(page.getByRole("list", { name: "History" })).toContainText(
    /late \(done charge\).*ch-1/,
  );

  // The simulated worker is not a real one, so the real order still waits.
  await skipClusterTime(page, "task-queues", 10_000);
  await page.getByRole("link", { name: "Overview" }).click();
  await expect(page.getByRole("listitem").filter({ hasText: "checkout / reserve" })).toContainText(
    "no worker",
  );
});

test("an operator runs a waiting retry now, and pauses a machine", async ({ page, cluster }) => {
  const { client } = cluster;
  await failedJobs(cluster, "later", "first");
  await client.proposeAll([{ machine: "later", id: "second", context: { to: "a@example.com" } }]);
  const poll = async () =>
    (await client.tasks.poll("later", { worker: "w", tasks: ["send"] })).tasks;
  await client.tasks.report(
    "later",
    (await poll()).map(({ lease }) => ({ lease, action: "release", delay_ms: 3_600_000 })),
  );
  await page.goto(cluster.url(routes.tasks("later")));
  await click(page, "Pause all");
  await expect(button(page, "Resume all")).toBeVisible();
  await click(page, "Run now");
  await expect(page.getByText("ready for")).toBeVisible();
  expect(await poll()).toEqual([]);
  await click(page, "Resume all");
  await expect.poll(poll).toHaveLength(1);
});

test("a worker that has stopped is no longer counted", async ({ page, cluster }) => {
  const machine = "drained";
  const states = { A: { invoke: { task: "send", onDone: "B" } }, B: { type: "final" } };
  await cluster.client.apply(machine, { format: 1, machine, version: 1, initial: "A", states });
  const stop = new AbortController();
  const poll = { worker: "leaving", tasks: ["send"], waitMs: 200_000, signal: stop.signal };
  const polled = cluster.client.tasks.poll(machine, poll).catch(() => {});
  await page.goto(cluster.url(routes.tasks(machine)));
  const workers = page.locator('td a[href*="workers"]');
  await expect(workers).toHaveText("1");
  stop.abort();
  await polled;
  await expect(workers).toHaveText("0");
  await workers.click();
  await expect(page.getByRole("heading", { name: "0 workers" })).toBeVisible();
});
