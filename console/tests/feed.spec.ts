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
