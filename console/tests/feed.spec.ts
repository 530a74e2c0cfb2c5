import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { json } from "node:stream/consumers";
import { routes } from "../src/routes";
import { expect, skipToRefresh, test } from "./support";
import { numbered, orders } from "./support/order";

test("the feed shows recent events, then new ones, and marks gaps", async ({ page, cluster }) => {
  const machine = await orders(cluster, "a");
  const line = (id: string) => ({ machine, id, context: { customer: "c" } });
  const subjects = (...ids: string[]) => [...ids.map((id) => `${machine}/${id}`), machine];
  const links = page.locator("td a");
  await page.goto(cluster.url(routes.feed({ machine })));
  await expect(links).toHaveText(subjects("a"));
  await cluster.client.proposeAll([line("b")]);
  await expect(links).toHaveText(subjects("b", "a"));

  await page.getByRole("button", { name: "Pause" }).click();
  await cluster.client.proposeAll([line("c")]);
  await page.getByRole("button", { name: "Resume" }).click();
  await expect(page.getByText("live", { exact: true })).toBeVisible();
  await expect(links).toHaveText(subjects("c", "b", "a"));

  let round = 0;
  await expect(async () => {
    await cluster.client.proposeAll(numbered(`r${round++}-`, 200).map(line));
    await skipToRefresh(page);
    await expect(page.getByText("Events were skipped").first()).toBeVisible({ timeout: 1500 });
  }).toPass();
});

test("a parked event is redelivered", async ({ page, cluster }) => {
  let isUp = false;
  const delivered: string[] = [];
  const receiver = createServer(async (request, response) => {
    const { data } = (await json(request)) as { data: { id: string } };
    if (isUp) delivered.push(data.id);
    response.writeHead(isUp ? 204 : 500).end();
  });
  await once(receiver.listen(0, "127.0.0.1").unref(), "listening");
  const url = `http://127.0.0.1:${(receiver.address() as AddressInfo).port}/`;
  const machine = await orders(cluster, "a", "b");
  await cluster.client.webhooks.set("billing", { url, filter: { machine }, max_attempts: 1 });
  for (const id of ["a", "b"]) await cluster.client.propose(machine, id, "cancel");
  await cluster.client.webhooks.set("audit", { url, filter: { machine }, paused: true });
  await expect.poll(async () => (await cluster.client.webhooks.list()).webhooks[1]?.parked).toBe(2);

  await page.goto(cluster.url(routes.webhooks));
  const parked = page.getByRole("region", { name: "Parked events", exact: true });
  await expect(parked.locator("tbody tr")).toHaveText([/\/a.*500/, /\/b.*500/]);
  isUp = true;
  await parked.getByRole("button", { name: "Redeliver" }).last().click();
  await expect(parked.locator("tbody tr")).toHaveText([/\/a/]);
  await parked.getByRole("button", { name: "Discard…" }).click();
  await page.getByRole("button", { name: "Discard", exact: true }).click();
  await expect(page.getByText("No parked events.")).toBeVisible();
  // Past failures are not a failing webhook.
  await expect(page.getByRole("row", { name: /billing/ })).toContainText("active00");
  await expect(page.getByRole("heading", { name: "Parked events of billing" })).toBeVisible();
  expect(delivered).toEqual(["b"]);
});
