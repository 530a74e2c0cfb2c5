import type { Locator, Page } from "@playwright/test";
import { routes } from "../src/routes";
import { button, type Cluster, expect, expectAccessible, raftDetails, test } from "./support";
import { numbered, orderDefinition, orders } from "./support/order";

const ids = (page: Page) => page.getByRole("region", { name: "Instances" }).locator("td a");

test("a search is kept in the URL, and an instance opens by URL", async ({ page, cluster }) => {
  const machine = await orders(cluster, ...numbered("a", 60), ...numbered("b", 6));
  await cluster.client.propose(machine, "b000", "cancel");
  await page.goto(cluster.url(routes.instances(machine)));
  await expect(ids(page)).toHaveCount(50);
  await button(page, "Show more").click();
  await expect(ids(page)).toHaveCount(66);

  await page.getByLabel("Id starts with").fill("b");
  await page.getByLabel("Where").fill('ctx.customer == "c0"');
  await page.keyboard.press("Enter");
  await expect(ids(page)).toHaveText(["b000", "b003"]);
  await page.getByRole("combobox", { name: "State" }).selectOption("New");
  await page.getByText("Columns").click();
  await page.getByRole("checkbox", { name: "cents" }).click();
  await expect(page).toHaveURL(/columns=/);
  await page.reload();
  await expect(ids(page)).toHaveText(["b003"]);
  await expect(page.getByRole("columnheader", { name: "customer" })).toBeVisible();
  await expect(page.getByRole("columnheader", { name: "cents" })).toBeHidden();

  await page.getByLabel("for at least").fill("1h");
  await page.keyboard.press("Enter");
  await expect(page.getByText("No instance matches.")).toBeVisible();
  await page.goBack();
  await expect(page.getByLabel("for at least")).toHaveValue("");
  await ids(page).click();
  await page.reload();
  await expect(page.getByRole("heading", { name: "b003" })).toBeVisible();

  await page.goto(cluster.url(routes.instances(machine, { where: "ctx.nope == 1" })));
  await expect(page.getByRole("alert")).toContainText("nope");
});

test("a column sorts the list if an index serves it with the filter", async ({ page, cluster }) => {
  const machine = "sorted";
  const indexes = ["ctx.cents", ["ctx.customer", "created"]];
  await cluster.client.apply(machine, { ...orderDefinition(machine), indexes });
  for (const [id, customer, cents, minutes] of [
    ["a", 'an"n', 30, 20],
    ["b", "bob", 10, 10],
    ["c", 'an"n', 20, 30],
  ] as const) {
    const ms = Date.now() - minutes * 60_000;
    await cluster.client.create(machine, {
      id,
      state: "New",
      context: { customer, cents },
      created_ms: ms,
      entered_ms: ms,
    });
  }
  await page.goto(cluster.url(routes.definition(machine)));
  await expect(page.locator("pre")).toContainText('[ "ctx.customer", "created" ]');
  await page.goto(cluster.url(routes.instances(machine)));
  const sortable = page.getByRole("columnheader").getByRole("button");
  await expect(sortable).toHaveText(["Id", "Time in state", "customer", "cents"]);
  await button(page, "Time in state").click();
  await expect(ids(page)).toHaveText(["b", "a", "c"]);
  await button(page, "cents").click();
  await expect(ids(page)).toHaveText(["b", "c", "a"]);
  await page.keyboard.press("Enter");
  await expect(ids(page)).toHaveText(["a", "c", "b"]);
  await page.reload();
  await expect(page.locator("[aria-sort=descending]")).toHaveText("cents");

  await page.getByLabel("Where").fill("ctx.customer == $name");
  await page.getByLabel("Parameters").fill(JSON.stringify({ name: 'an"n' }));
  await page.keyboard.press("Enter");
  await button(page, "Created").click();
  await expect(ids(page)).toHaveText(["c", "a"]);
  await expect(page.getByText("Read 2 instances by the index ctx.customer, created")).toBeVisible();
  await button(page, "Bulk action…").click();
  await page.getByRole("combobox", { name: "Action" }).selectOption("cancel");
  await button(page, "Dry run").click();
  await expect(button(page, "Change 2 instances")).toBeVisible();
  await page.keyboard.press("Escape");

  await page.getByLabel("Where").fill("ctx.customer != $name");
  await page.keyboard.press("Enter");
  await expect(page.getByRole("alert")).toContainText("index");
  await button(page, "Default order").click();
  await expect(ids(page)).toHaveText(["b"]);
  await expect(button(page, "Created")).toBeHidden();
});

test("proposals show their outcome, their steps and the timeline", async ({ page, cluster }) => {
  const machine = await orders(cluster, "7");
  await page.goto(cluster.url(routes.instance(machine, "7")));
  const history = page.getByRole("list", { name: "History" }).getByRole("listitem");
  await expect(history.first()).toContainText("fires in 2 h");

  await button(page, "pay").click();
  await page.getByLabel("cents").fill("1");
  await button(page, "Propose pay").click();
  await expect(page.getByRole("alert")).toContainText("guard_failed");
  await page.getByLabel("cents").fill("500");
  await button(page, "Propose pay").click();
  await expect(page.getByTestId("state")).toHaveText("Paid");
  const steps = page.getByRole("list", { name: "Steps of the proposal" });
  await expect(page.getByText("Committed pay: New → Paid.")).toBeVisible();
  await expect(steps).toBeHidden();
  await raftDetails(page).check();
  await expect(steps).toContainText(/Node 1 appended entry \d+:\d+[\d.,]+ ms/);

  await cluster.client.propose(machine, "7", "ship", { data: { tracking: "T9" }, actor: "ann" });
  await expect(history).toHaveText([
    /ship Paid → Shipped.*by ann.*ctx\.tracking T9/,
    /pay New → Paid.* in Paid.*cents500/,
    /rejected pay in New: guard_failed/,
    /created in New.*ctx\.customer c0/,
  ]);
});

test("the context is in view on a laptop and on a phone", async ({ page, cluster }) => {
  await page.goto(cluster.url(routes.instance(await orders(cluster, "7"), "7")));
  const context = page.getByRole("region", { name: "Context" });
  await expect(context).toContainText("customerc0");
  for (const width of [1366, 390]) {
    await page.setViewportSize({ width, height: 650 });
    await expect(context).toBeInViewport({ ratio: 1 });
  }
});

/** Defines a machine in which `add` keeps the state and `flip` changes it, with the instance `1`. */
async function toggle({ client }: Cluster, machine: string) {
  const states = { On: { on: { add: "On", flip: "Off" } }, Off: { on: { flip: "On" } } };
  await client.apply(machine, { format: 1, machine, version: 1, initial: "On", states });
  await client.create(machine, { id: "1" });
}

/** Clicks a button whose request fails, and skips the time for which the page would retry it. */
async function clickAndTimeOut(page: Page, name: string) {
  const failed = page.waitForEvent("requestfailed", (request) => request.method() === "POST");
  await button(page, name).click();
  await failed;
  await page.clock.fastForward(10_000);
}

/** Clicks a button, and drops the responses from `url` until the page gives up. */
async function loseResponses(page: Page, url: string, name: string) {
  await page.route(url, async (route) => {
    await route.fetch();
    await route.abort();
  });
  await clickAndTimeOut(page, name);
  await expect(page.getByRole("alert").filter({ hasText: "may have been applied" })).toBeVisible();
  await page.unrouteAll({ behavior: "wait" });
}

test("a proposal whose response was lost is applied once", async ({ page, cluster }) => {
  await toggle(cluster, "lost");
  await page.goto(cluster.url(routes.instance("lost", "1")));
  await button(page, "flip").click();
  await loseResponses(page, "**/proposals*", "Propose flip");
  await page.getByRole("link", { name: "Instances", exact: true }).click();
  await ids(page).click();
  await expect(page.getByTestId("state")).toHaveText("Off");
  await button(page, "flip").click();
  await button(page, "Propose flip").click();
  await expect(page.getByText("Committed flip: On → Off")).toContainText("This was a retry");
  expect((await cluster.client.get("lost", "1")).revision).toBe(2);

  await button(page, "flip").click();
  await button(page, "Propose flip").click();
  await expect(page.getByText("Committed flip: Off → On")).not.toContainText("retry");
  await button(page, "add").click();
  await button(page, "Propose add").dblclick();
  await expect(page.getByText("Committed add")).toBeVisible();
  expect((await cluster.client.get("lost", "1")).revision).toBe(4);
});

test("a proposal that is sent again while it is in flight keeps its key", async ({
  page,
  cluster,
}) => {
  await toggle(cluster, "hung");
  await page.goto(cluster.url(routes.instance("hung", "1")));
  const keys: (string | undefined)[] = [];
  await page.route("**/proposals*", (route) => {
    keys.push(route.request().headers()["idempotency-key"]);
    return route.abort();
  });
  await button(page, "add").click();
  await button(page, "Propose add").click();
  await page.getByRole("link", { name: "Instances", exact: true }).click();
  await ids(page).click();
  await button(page, "add").click();
  await clickAndTimeOut(page, "Propose add");
  await expect(page.getByText("This was a retry")).toBeVisible();
  expect([...new Set(keys)]).toEqual([expect.any(String)]);
});

test("a proposal is refused if the state changes under its form", async ({ page, cluster }) => {
  await toggle(cluster, "raced");
  await page.goto(cluster.url(routes.instance("raced", "1")));
  await button(page, "flip").click();
  await cluster.client.propose("raced", "1", "flip");
  await expect(page.getByTestId("state")).toHaveText("Off");
  await button(page, "Propose flip").click();
  await expect(page.getByRole("alert")).toContainText("conflict");
  await button(page, "Propose flip").click();
  await expect(page.getByTestId("state")).toHaveText("On");
});

test("a creation whose response was lost says that it was retried", async ({ page, cluster }) => {
  const machine = await orders(cluster);
  await page.goto(cluster.url(routes.instances(machine)));
  await button(page, "Create…").click();
  await loseResponses(page, "**/instances", "Create");
  await button(page, "Create").click();
  await expect(page.getByRole("dialog")).toContainText("This was a retry");
  expect((await cluster.client.count(machine)).total).toBe(1);
  await button(page, "Create").click();
  await expect(page.getByTestId("state")).toHaveText("New");
  expect((await cluster.client.count(machine)).total).toBe(2);
});

test("a bulk action starts only one job after a lost response", async ({ page, cluster }) => {
  await toggle(cluster, "resumed");
  await page.goto(cluster.url(routes.instances("resumed")));
  await button(page, "Bulk action…").click();
  await page.getByRole("combobox", { name: "Action" }).selectOption("add");
  await button(page, "Dry run").click();
  await expect(button(page, "Change 1 instance")).toBeVisible();
  await loseResponses(page, "**/bulk*", "Change 1 instance");
  await button(page, "Change 1 instance").click();
  await expect(page.getByRole("dialog")).toContainText("completed: 1 changed");
  expect((await cluster.client.get("resumed", "1")).revision).toBe(2);
});

test("another search under an open dialog replaces the form", async ({ page, cluster }) => {
  const machine = await orders(cluster, "a");
  await page.goto(cluster.url(routes.instances(machine)));
  await button(page, "Bulk action…").click();
  await page.goto(cluster.url(routes.instances(machine, { prefix: "a" })));
  await expect(page.getByLabel("Id starts with")).toHaveValue("a");
});

test("a bulk action shows its dry run first", async ({ page, cluster }) => {
  const machine = await orders(cluster, ...numbered("a", 20), ...numbered("b", 5));
  const { client } = cluster;
  await client.propose(machine, "a001", "pay", { data: { cents: 500 } });
  await page.goto(cluster.url(routes.instances(machine, { prefix: "a" })));
  await button(page, "Bulk action…").click();
  await page.getByRole("combobox", { name: "Action" }).selectOption("cancel");
  await button(page, "Dry run").click();
  const dialog = page.getByRole("dialog");
  await expect(dialog).toContainText(
    "19 would be changed, 0 would be ignored, 1 would be rejected",
  );
  await expect(dialog.getByRole("link")).toHaveText("a001");
  await expectAccessible(page);
  expect((await client.count(machine)).states.New).toBe(24);

  await button(page, "Change 19 instances").click();
  await expect(dialog).toContainText("completed: 19 changed");
  expect((await client.count(machine)).states).toMatchObject({ New: 5, Paid: 1, Cancelled: 19 });
});

test("a running bulk job is listed, and can be cancelled", async ({ page, cluster }) => {
  const machine = await orders(cluster, "1");
  const { id } = await cluster.client.bulk(machine, { all: true, event: "cancel" });
  // A real job would end before the click.
  await page.route("**/v1/bulk-jobs?*", async (route) => {
    const [job] = (await (await route.fetch()).json()).jobs;
    await route.fulfill({ json: { jobs: [{ ...job, status: "running" }] } });
  });
  await page.goto(cluster.url(routes.instances(machine)));
  const jobs = page.getByRole("region", { name: "Bulk jobs" });
  await expect(jobs).toContainText(/propose cancel.*running/);
  await expectAccessible(page);
  const cancelled = page.waitForResponse(`**/v1/bulk-jobs/${id}/cancel*`);
  await button(page, `Cancel job ${id}`).click();
  expect((await cancelled).status()).toBe(200);
  await page.unrouteAll({ behavior: "wait" });
  await expect(jobs).toContainText("completed");
});

test("searching, proposing and a bulk action need only the keyboard", async ({ page, cluster }) => {
  const machine = await orders(cluster, "a", "b", "c");
  const { keyboard } = page;
  async function tabTo(target: Locator) {
    await expect(target).toBeEnabled();
    for (let presses = 0; presses < 80; presses++) {
      if (await target.evaluate((element) => element === document.activeElement)) return;
      await keyboard.press("Tab");
    }
    throw new Error(`Tab does not reach ${target}`);
  }
  async function activate(target: Locator) {
    await tabTo(target);
    await keyboard.press("Enter");
  }
  await page.goto(cluster.url(routes.instances(machine)));
  await activate(button(page, "Skip to content"));
  await tabTo(page.getByLabel("Id starts with"));
  await keyboard.type("b\n");
  await expect(ids(page)).toHaveText(["b"]);
  await expect(page.getByLabel("Id starts with")).toBeFocused();
  await activate(ids(page));
  await activate(button(page, "pay"));
  await tabTo(page.getByLabel("cents"));
  await keyboard.type("500\n");
  await expect(page.getByTestId("state")).toHaveText("Paid");

  await activate(page.getByRole("link", { name: "Instances", exact: true }));
  await expect(ids(page)).toHaveCount(3);
  await activate(button(page, "Bulk action…"));
  await tabTo(page.getByRole("combobox", { name: "Action" }));
  await keyboard.press("ArrowDown");
  await activate(button(page, "Dry run"));
  await activate(button(page, "Change 2 instances"));
  await expect(page.getByRole("dialog")).toContainText("2 changed");
  await keyboard.press("Escape");
  await expect(button(page, "Bulk action…")).toBeFocused();
});

test("the focus stays if statistics arrive while a search opens", async ({ page, cluster }) => {
  const machine = await orders(cluster, "a", "b");
  let isSubmitted = false;
  await page.route("**/statistics*", async (route) => {
    const json = await (await route.fetch()).json();
    if (isSubmitted) json.states.push({ ...json.states[0], state: "Retired" });
    await route.fulfill({ json });
  });
  await page.goto(cluster.url(routes.instances(machine)));
  await expect(ids(page)).toHaveText(["a", "b"]);
  const prefix = page.getByLabel("Id starts with");
  await prefix.fill("b");

  // React renders a navigation when a message to itself arrives, but renders new data at once.
  // Holding such messages back has the same effect as a busy browser.
  const resume = await page.evaluateHandle(() => {
    const { postMessage } = MessagePort.prototype;
    const held: (() => void)[] = [];
    MessagePort.prototype.postMessage = function (message: unknown) {
      const send = () => postMessage.call(this, message);
      // Playwright's clock sends messages too, and must keep running.
      if (new Error().stack?.includes(location.origin)) held.push(send);
      else send();
    };
    return () => {
      MessagePort.prototype.postMessage = postMessage;
      for (const send of held) send();
    };
  });
  await prefix.press("Enter");
  isSubmitted = true;
  await expect(page.getByRole("option", { name: "Retired" })).toBeAttached();
  await expect(ids(page)).toHaveText(["a", "b"]);
  await resume.evaluate((resume) => resume());

  await expect(ids(page)).toHaveText(["b"]);
  await expect(prefix).toBeFocused();
});
