import type { Page } from "@playwright/test";
import { routes } from "../src/routes";
import {
  type Cluster,
  click,
  expect,
  expectAccessible,
  skipClusterTime,
  skipToRefresh,
  test,
} from "./support";

const shape = (page: Page, id: string) => page.locator(`[data-shape="${id}"]`);

/** A scooter with three regions, and those of `more`. */
function scooter(machine: string, version: number, more = {}) {
  const offline = { code: "offline", message: "'Scooter ' + id + ' is offline'" };
  const regions = {
    Connection: {
      initial: "Offline",
      states: {
        Offline: { on: { ping: "Online" } },
        Online: { on: { ping: { target: "Online", reenter: true }, drop: "Offline" } },
      },
    },
    Firmware: {
      initial: "Current",
      states: {
        Current: { on: { release: "Pending" } },
        Pending: { always: { guard: "stateIn('Connection.Online')", target: "Flashing" } },
        Flashing: { invoke: { task: "flash", onDone: "Current" } },
      },
    },
    Rental: {
      initial: "Idle",
      states: {
        Idle: {
          on: {
            rent: { guard: "stateIn('Connection.Online')", error: offline, target: "Rented" },
            scrap: "#Retired",
          },
        },
        Rented: { on: { return: "Idle" } },
      },
    },
  };
  return {
    ...{ format: 1, machine, version, initial: "New" },
    states: {
      New: { on: { deploy: "InService" } },
      InService: { type: "parallel", states: { ...regions, ...more }, on: { retire: "Retired" } },
      Retired: { type: "final" },
    },
  };
}

/** Defines a scooter, and puts the instances `ids` into service. */
async function scooters({ client }: Cluster, machine: string, ...ids: string[]) {
  await client.apply(machine, scooter(machine, 1));
  for (const id of ids) {
    await client.create(machine, { id });
    await client.propose(machine, id, "deploy");
  }
}

test("the map shows regions side by side, and counts each instance once", async ({
  page,
  cluster,
}) => {
  await scooters(cluster, "fleet", "a", "b", "c", "d", "e");
  const events = { a: ["ping", "rent"], b: ["release", "ping"], c: ["retire"], d: ["scrap"] };
  for (const [id, own] of Object.entries(events)) {
    for (const event of own) await cluster.client.propose("fleet", id, event);
  }
  await page.emulateMedia({ reducedMotion: "no-preference" });
  await page.goto(cluster.url(routes.machine("fleet")));
  for (const [id, name] of Object.entries({
    InService: "instances: 3",
    "InService.Rental": "instances: 3",
    "InService.Rental.Idle": "instances: 2",
    "New>InService": "count: 5",
    "InService>Retired": "count: 1",
    "InService.Rental.Idle>Retired": "count: 1",
    "InService.Connection.Offline>InService.Connection.Online": "count: 2",
    "InService.Firmware.Pending>InService.Firmware.Flashing": "count: 1",
  })) {
    await expect(shape(page, id)).toHaveAccessibleName(new RegExp(name));
  }
  await expect(page.locator(".map-summary")).toContainText("5 instances");
  await expect(page.locator(".map-arrow.is-undeclared")).toHaveCount(0);
  const boxes = await page
    .locator(".is-region")
    .evaluateAll((all) => all.map((it) => it.getBoundingClientRect()));
  expect(boxes.map(({ top }) => top)).toEqual(Array(3).fill(boxes[0]?.top));
  await expectAccessible(page);

  // One event moves two regions, so it has two dots.
  await expect(page.locator(".map-summary")).toContainText("live");
  await cluster.client.propose("fleet", "e", "release");
  await expect(page.locator(".map-dot")).toHaveCount(1);
  await expect(page.locator(".map-dot")).toHaveCount(0);
  await cluster.client.propose("fleet", "e", "ping");
  await expect(page.locator(".map-dot")).toHaveCount(2);
});

test("an instance shows each region, and a proposal ignores the others", async ({
  page,
  cluster,
}) => {
  await scooters(cluster, "scooter", "s");
  await page.goto(cluster.url(routes.instance("scooter", "s")));
  await click(page, "rent");
  await click(page, "Propose rent");
  await expect(page.getByRole("alert")).toHaveText("Scooter s is offline (offline)");

  // The form is still open while the two other regions move.
  for (const event of ["release", "ping"]) await cluster.client.propose("scooter", "s", event);
  await click(page, "Propose rent");
  await expect(page.getByText("Committed rent: Rental: Idle → Rented.")).toBeVisible();
  await skipToRefresh(page);
  const leaves = ["Connection: Online", "Firmware: Flashing", "Rental: Rented"];
  await expect(page.getByTestId("state").locator(".badge")).toHaveText(["InService", ...leaves]);
  await expect(page.locator('.map-state[aria-current="true"]')).toHaveCount(3);
  await expect(page.locator(".map-arrow.is-lit[data-arrow$='Flashing']")).toHaveCount(1);
  await expect(page.locator(".lane-region")).toHaveText([
    /^ConnectionOfflineOnline/,
    /^FirmwareCurrentPendingFlashing/,
    /^RentalIdleRented/,
  ]);
  await expect(page.getByRole("list", { name: "History" })).toContainText(
    "ping Connection: Offline → Online, Firmware: Pending → Flashing",
  );
  await expectAccessible(page);

  await page.goto(cluster.url(routes.instances("scooter", { state: "InService.Rental.Rented" })));
  await expect(page.locator("td .badge")).toHaveText(["InService", ...leaves]);
});

test("the simulator, the search and a forced state work with regions", async ({
  page,
  cluster,
}) => {
  await scooters(cluster, "moped", "vespa");
  await page.goto(cluster.url(routes.simulator("moped")));
  await click(page, "Start");
  for (const event of ["deploy", "rent"]) {
    await click(page, event);
    await click(page, `Send ${event}`);
  }
  await expect(page.getByRole("alert")).toContainText("is offline (offline)");
  await click(page, "ping");
  await click(page, "Send ping");
  await expect(page.getByTestId("state")).toContainText("Connection: Online");
  await expect(page.locator('.map-state[aria-current="true"]')).toHaveCount(3);

  await cluster.client.propose("moped", "vespa", "ping");
  await page.goto(cluster.url(routes.instances("moped")));
  await page.getByRole("button", { name: "Bulk" }).click();
  await page.getByRole("combobox", { name: "Action" }).selectOption("Force a state");
  await page.getByLabel("Target state").selectOption("InService.Rental.Rented");
  await page.getByLabel("Reason").fill("test");
  await click(page, "Dry run");
  await expect(page.getByRole("dialog")).toContainText("moves only in the region Rental");
  await page.getByRole("dialog").getByRole("button", { name: "1 instance" }).click();
  await expect(page.getByRole("dialog")).toContainText("1 changed");
  await click(page.getByRole("dialog"), "Close");

  await page.keyboard.press("/");
  await page.keyboard.type("vespa");
  await expect(page.getByRole("option", { name: "moped/vespa" })).toContainText(
    /Connection: Online.*Rental: Rented/,
  );
});

test("a migration's plan names only the regions that change", async ({ page, cluster }) => {
  await scooters(cluster, "locked", "a", "b");
  await cluster.client.propose("locked", "a", "ping");
  const Lock = { initial: "Shut", states: { Shut: { on: { open: "Open" } }, Open: {} } };
  await cluster.client.apply("locked", scooter("locked", 2, { Lock }));
  await page.goto(cluster.url(routes.definition("locked")));
  await click(page, "Migrate to version 2…");
  const change = /^InService → InServiceLock: \(none\) → Shut$/;
  await expect(page.getByRole("dialog").getByRole("cell")).toHaveText(["1", change, "2", ""]);
});

test("a region that is done is not stuck", async ({ page, cluster }) => {
  const { client } = cluster;
  const Done = { type: "final" };
  const region = (on: object) => ({ initial: "Open", states: { Open: { on }, Done } });
  const states = { Mail: region({ confirm: "Done" }), Id: region({ accept: "Done" }) };
  await client.apply("signup", {
    ...{ format: 1, machine: "signup", version: 1, initial: "Checks" },
    states: { Checks: { type: "parallel", states, onDone: "Done" }, Done },
  });
  await client.create("signup", { id: "a" });
  await client.propose("signup", "a", "confirm");
  await skipClusterTime(page, "statistics", 3_600_000);
  await page.goto(cluster.url(routes.machine("signup")));
  await expect(shape(page, "Checks.Id.Open")).toHaveAccessibleName(/stuck/);
  await expect(shape(page, "Checks.Mail.Done")).not.toHaveAccessibleName(/stuck/);
});
