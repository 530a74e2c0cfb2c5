import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { routes } from "../src/routes";
import { expect, expectAccessible, ROOT, skipToRefresh, test } from "./support";

test("a read-only token shows its machines, and no way to change them", async ({
  page,
  ownCluster,
}, info) => {
  const cluster = await ownCluster(1, "--tls");
  await cluster.run("token", "create", "dev", "--role=operator", "--certificate");
  // Without a star, the second role is for a machine named `life`, and not for `lifecycle`.
  const roles = ["--role=reader:life*", "--role=proposer:life"];
  const created = await cluster.run("token", "create", "ann", ...roles, "-o", "json");
  const { token } = JSON.parse(created);
  await cluster.run("apply", join(ROOT, "clients/typescript/examples/jobs.toml"));
  const secret = info.outputPath("secret.toml");
  await writeFile(
    secret,
    'format = 1\nmachine = "secret"\nversion = 1\ninitial = "A"\nstates.A = {}',
  );
  await cluster.run("apply", secret);
  await cluster.run("create", "secret/1");
  await cluster.run("create", "lifecycle/1");

  const signIn = async (token: string) => {
    await page.getByLabel("Token").fill(token);
    await page.keyboard.press("Enter");
  };
  await page.goto(cluster.url(routes.instance("lifecycle", "1")));
  await signIn("not-a-token");
  await expect(page.getByRole("alert")).toContainText("unauthenticated");
  await expectAccessible(page);
  await signIn(token);
  await expect(page.getByText("Proposing needs the role proposer.")).toBeVisible();
  await expect(page.getByRole("button", { name: /^(start|Delete…)$/ })).toHaveCount(0);
  await expect(page.locator(".map-state")).toHaveCount(3);
  const navigation = page.getByRole("navigation", { name: "Main" }).getByRole("link");
  await expect(navigation).toHaveText([
    "Quorate",
    "Overview",
    "Machines",
    /^lifecycle/,
    "Workers",
    "Feed",
    "Cluster",
  ]);

  // The search neither shows the other machine's instance, nor fails to read it.
  await page.getByRole("combobox", { name: "Find by id" }).fill("1");
  await expect(page.getByText("Press Enter to open.")).toBeVisible();
  await expect(page.getByRole("option")).toHaveText([/^lifecycle\/1/]);
  await page.keyboard.press("Escape");

  await page.getByRole("link", { name: "Instances" }).click();
  await expect(page.getByRole("heading", { name: "1 instance" })).toBeVisible();
  await expect(page.getByRole("button", { name: /Bulk|Create/ })).toHaveCount(0);
  await page.getByRole("link", { name: "Feed" }).click();
  await expect(page.locator("td a").first()).toHaveText("lifecycle/1");
  await expect(page.getByRole("table")).not.toContainText("jobs");
  await page.goto(cluster.url(routes.instances("jobs")));
  await expect(page.getByRole("alert")).toContainText("forbidden");
  await page.goto(cluster.url(routes.cluster));
  await expect(page.getByText("1 of 1", { exact: true })).toBeVisible();
  await expect(page.getByRole("button", { name: /Kill|write load/ })).toHaveCount(0);

  await cluster.run("token", "revoke", "ann");
  await skipToRefresh(page);
  await expect(page.getByRole("heading", { name: "Sign in to Quorate" })).toBeVisible();
  await signIn("another-token");
  expect(await page.evaluate(() => Object.keys(sessionStorage))).toEqual(["quorate-token"]);
});
