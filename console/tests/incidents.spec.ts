// Incidents and waiting work across machines. Those of single tasks are in tasks.spec.ts.

import { PermanentError } from "quorate";
import { routes } from "../src/routes";
import { type Cluster, click, expect, expectAccessible, test } from "./support";

function define({ client }: Cluster, machine: string, states: object) {
  return client.apply(machine, {
    format: 1,
    machine,
    version: 1,
    initial: Object.keys(states)[0],
    states: { ...states, Done: { type: "final" } },
  });
}

test("one click leads from a hanging parent to the failed task of its grandchild", async ({
  page,
  cluster,
}) => {
  const { client } = cluster;
  await define(cluster, "page", {
    Printing: { invoke: { task: "print", name: "proof", onDone: "Done" } },
  });
  await define(cluster, "chapter", {
    Setting: { invoke: { machine: "page", id: "'p/1'", onDone: "Done" } },
  });
  await define(cluster, "book", {
    Reading: {
      invoke: { task: "read", forEach: "250", input: { line: "item" }, onDone: "Binding" },
    },
    Binding: { invoke: { machine: "chapter", id: "'c'", onDone: "Done" } },
  });
  await client.create("book", { id: "b" });
  const reader = client.worker("book", { concurrency: 250 }).task("read", () => {});
  const reading = reader.run();
  await client.wait("book", "b", { states: ["Binding"] });
  await Promise.all([reader.stop(), reading]);
  const printer = client.worker("page", { onError() {} }).task("print", () => {
    throw new PermanentError("no_ink", "the cartridge is empty");
  });
  const printing = printer.run();
  expect((await client.wait("book", "b")).outcome).toBe("incident");
  await Promise.all([printer.stop(), printing]);

  await page.goto(cluster.url(routes.instance("book", "b")));
  // The invocation that has ended neither comes first, nor hides the child behind its many items.
  const invocations = page.getByRole("region", { name: "Invocations" });
  await expect(invocations).toContainText(/chapter in Binding.*chapter\/c.*read in Reading/);
  await expectAccessible(page);
  await page.getByRole("link", { name: "page/p/1" }).click();

  const incident = page.getByRole("article", { name: "Incident proof" });
  await expect(incident).toContainText("no_ink the cartridge is empty");
  await click(incident, "Resolve…");
  await click(page, "Dry run");
  await click(page, "Resolve");
  expect((await client.wait("book", "b", { ignore_incidents: true })).outcome).toBe("reached");

  await page.getByRole("link", { name: "Map", exact: true }).click();
  await expect(page.getByRole("button", { name: "done proof, count: 1" })).toBeAttached();
});

test("a migration explains a refusal, and a retry can have a new input", async ({
  page,
  cluster,
}) => {
  const { client } = cluster;
  const apply = (version: number, task: string, cents: string) => {
    const states = { Charging: { invoke: { task, input: { cents } } } };
    return client.apply("fee", { format: 1, machine: "fee", version, initial: "Charging", states });
  };
  await apply(1, "charge", "20");
  await client.create("fee", { id: "f" });
  const worker = client.worker("fee", { onError() {} }).task("charge", () => {
    throw new PermanentError("too_small", "the amount is too small");
  });
  const working = worker.run();
  await client.wait("fee", "f");
  await Promise.all([worker.stop(), working]);

  await apply(2, "debit", "2000");
  await page.goto(cluster.url(routes.definition("fee")));
  await click(page, "Migrate to version 2…");
  await expect(page.getByRole("dialog")).toContainText("quorate migrate fee --restart");
  await expect(page.getByRole("button", { name: /^Migrate( the others)?$/ })).toHaveCount(0);

  await apply(3, "charge", "2000");
  await client.machines.migrate("fee");
  await page.goto(cluster.url(routes.instance("fee", "f")));
  await click(page, "Retry…");
  await page.getByLabel("New input").fill('{"cents":30}');
  await click(page, "Dry run");
  await click(page, "Retry");
  await expect(page.getByRole("dialog")).toHaveCount(0);
  const { tasks } = await client.tasks.poll("fee", { worker: "w", tasks: ["charge"] });
  expect(tasks[0]?.input).toEqual({ cents: 30 });
});

test("a message waits with its reason, and one that is an incident can be discarded", async ({
  page,
  cluster,
}) => {
  const { client } = cluster;
  await define(cluster, "guest", { Outside: { on: { enter: "Done", cancel: "Done" } } });
  const send = { machine: "guest", id: "id", event: "enter" };
  // The message of a group waits for its second guest, who starts only when the first has ended.
  const forEach = "['early', 'late']";
  await define(cluster, "ticket", {
    Valid: { on: { scan: { target: "Done", send }, group: { target: "Group", send } } },
    Group: { invoke: { machine: "guest", forEach, id: "item", maxConcurrency: 1, onDone: "Done" } },
  });
  await client.propose("ticket", "late", "group", { create: true });
  await client.propose("ticket", "missing", "scan", { create: true });

  await page.goto(cluster.url(routes.incidents("ticket")));
  const waiting = page.getByRole("region", { name: "Waiting work" });
  await expect(waiting).toContainText(/message enter.*guest\/late.*invocation/);
  const incident = page.getByRole("row", { name: "guest/missing" });
  await expect(incident.getByRole("button")).toHaveText(["Retry…", "Discard…"]);
  await expectAccessible(page);

  const dialog = page.getByRole("dialog");
  await click(incident, "Retry…");
  await click(dialog, "Dry run");
  await expect(dialog).toContainText(/would retry 0 incidents and leave 1.*instance_not_found/);
  await click(dialog, "Cancel");
  await click(incident, "Discard…");
  await click(dialog, "Dry run");
  await click(dialog, "Discard");
  await expect(page.getByRole("heading", { name: "0 incidents" })).toBeVisible();

  await waiting.getByRole("link", { name: "late", exact: true }).click();
  await expect(waiting.getByRole("article")).toContainText("invocation");
  await client.propose("guest", "early", "enter");
  await expect(waiting).toHaveCount(0);
});
