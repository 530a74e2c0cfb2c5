import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { routes } from "../src/routes";
import {
  type Cluster,
  click,
  expect,
  expectAccessible,
  ROOT,
  skipClusterTime,
  test,
} from "./support";

/** Defines a queue with a job for each of `codes`, which is its id and the code that it fails with. */
async function failedJobs({ client }: Cluster, machine: string, ...codes: string[]) {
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
  await client.proposeAll(
    codes.map((id) => ({ machine, id, context: { to: `${id}@example.com` } })),
  );
  const { tasks } = await client.tasks.poll(machine, {
    worker: "mailer-1",
    tasks: ["send"],
    max: codes.length,
  });
  const reports = tasks.map(({ lease, instance }) => ({
    lease,
    action: "fail" as const,
    error: { code: instance, message: "the mail was refused", stack: "at send (mail.js:7)" },
    permanent: true,
  }));
  await client.tasks.report(machine, reports);
}

test("failed tasks lead from the start page to their repair, singly and in bulk", async ({
  page,
  cluster,
}) => {
  await failedJobs(cluster, "mail", "bounced", "full", "spam", "busy");
  const dialog = page.getByRole("dialog");
  // They are listed even if the search for stuck states fails.
  await page.route("**/statistics*", (route) => route.fulfill({ status: 400 }));
  await page.goto(cluster.url(routes.overview));
  await expect(page.getByText("Cannot search for stuck states")).toBeVisible();
  await page.getByRole("link", { name: "mail / send", exact: true }).click();
  await page.unrouteAll();
  await expect(page.getByRole("heading", { name: "4 failed tasks" })).toBeVisible();

  await page.getByRole("link", { name: "bounced" }).click();
  const task = page.getByRole("article", { name: "Task send" });
  await task.getByText("Stack trace").first().click();
  await expect(task.getByText("mail.js:7").first()).toBeVisible();
  await task.getByText("Input").click();
  await expect(task).toContainText("bounced@example.com");
  await click(task, "Complete…");
  await dialog.getByLabel("receipt").fill("by hand");
  await expectAccessible(page);
  await click(dialog, "Complete");
  await expect(page.getByTestId("state")).toHaveText("Sent");
  expect((await cluster.client.get("mail", "bounced")).context.receipt).toBe("by hand");
  await page.getByText("Task send completed by an operator after 1 attempt").click();
  await expect(page.getByText("on mailer-1")).toBeVisible();

  await page.goBack();
  await click(page, "Retry all…");
  await dialog.getByLabel("error code").fill("busy");
  await click(dialog, "Retry");
  await expect(dialog).toContainText("Retried 1 task.");
  await click(dialog, "Close");
  await click(page, "Complete all…");
  await dialog.getByLabel("Use the output").check();
  await click(dialog, "Complete");
  await expect(dialog).toContainText("Completed 0 tasks and skipped 2.");
  await click(dialog, "Close");
  await click(page.getByRole("row", { name: "full" }), "Retry…");
  await click(dialog, "Retry");

  await page.getByRole("link", { name: "Map", exact: true }).click();
  const state = page.getByRole("button", { name: /^Sending, .*send: 2 ready, 1 failed/ });
  await expect(state.locator(".map-counts > span")).toHaveText(["2", "0", "0", "1"]);
  for (const name of ["Sending to Sent, done send, count: 1", "every 12h", "cron 0 9 29 2 *"]) {
    await expect(page.getByRole("button", { name })).toBeAttached();
  }
  await expect(page.locator(".map-arrow.is-undeclared")).toHaveCount(0);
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
  await page.getByLabel("Running at once").fill("3");
  await page.getByLabel("Starts in total").fill("20");
  await page.getByLabel("Within seconds").fill("60");
  await click(page, "Save");
  await expect(page.getByText("3 at once, 20 in 1 min (overridden)")).toBeVisible();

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
  await expect(state).toHaveText("Releasing");

  await click(page, "Undo");
  await click(charge, "Start");
  await expect(charge).toContainText("running");
  await click(page, "cancel");
  await click(page, "Send cancel");
  await expect(state).toHaveText("Cancelling");
  await click(charge, "Complete…");
  await charge.getByLabel("id string").fill("ch-1");
  await click(charge, "Complete charge");
  await expect(state).toHaveText("Refunding");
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
