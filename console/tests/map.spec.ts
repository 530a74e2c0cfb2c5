import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { Page } from "@playwright/test";
import { routes } from "../src/routes";
import {
  type Cluster,
  expect,
  expectAccessible,
  ROOT,
  skipClusterTime,
  skipToRefresh,
  test,
} from "./support";
import { numbered, orderDefinition, orders } from "./support/order";
import { nestedDefinition, sagaDefinition } from "./support/saga";

const shape = (page: Page, id: string) => page.locator(`[data-shape="${id}"]`);

/** Defines a machine in which state `i` leads to the states `targets(i)` that exist. */
async function define(
  { client }: Cluster,
  machine: string,
  names: string[],
  targets: (index: number) => number[],
) {
  const states = names.map((name, index) => {
    const events = targets(index).flatMap((to) => (names[to] ? [[`to${to}`, names[to]]] : []));
    return [name, { on: Object.fromEntries(events) }];
  });
  const header = { format: 1, machine, version: 1, initial: names[0] ?? "" };
  await client.apply(machine, { ...header, states: Object.fromEntries(states) });
}

/** The arrows that do not start or end at their states. Runs in the page. */
function looseArrows(canvas: Element) {
  return [...canvas.querySelectorAll<SVGElement>("[data-arrow]")].flatMap((arrow) => {
    const line = arrow.querySelector(".map-line") as SVGPathElement;
    const toScreen = line.getScreenCTM() as DOMMatrix;
    return (arrow.dataset.arrow ?? "").split(">").flatMap((id, end) => {
      const box = (canvas.querySelector(`[data-id="${id}"]`) as Element).getBoundingClientRect();
      const { x, y } = line.getPointAtLength(end * line.getTotalLength()).matrixTransform(toScreen);
      const gap = Math.max(box.left - x, x - box.right, box.top - y, y - box.bottom) / toScreen.a;
      // The arrowhead fills a small gap.
      return gap < 10 ? [] : `${arrow.dataset.arrow} misses ${id}`;
    });
  });
}

/**
 * Checks that all states and labels are in view, apart from each other, and hold their text, and that
 * the arrows connect their states.
 */
async function expectReadable(
  page: Page,
  leaves: number,
  labels: number,
  { zoomOut = false } = {},
) {
  await expect(page.locator(".map-state")).toHaveCount(leaves);
  await expect(page.locator(".map-label")).toHaveCount(labels);
  if (zoomOut) await page.getByRole("button", { name: "Show everything" }).click();
  const defects = (canvas: Element) => {
    const frame = canvas.getBoundingClientRect();
    const shapes = canvas.querySelectorAll<HTMLElement>(".map-face, .map-label");
    const boxes = [...shapes].map((it) => ({ it, box: it.getBoundingClientRect() }));
    const holds = (a: DOMRect, b: DOMRect) =>
      Math.min(b.left - a.left, a.right - b.right, b.top - a.top, a.bottom - b.bottom) > -0.5;
    const overlap = (a: DOMRect, b: DOMRect) =>
      Math.min(a.right - b.left, b.right - a.left, a.bottom - b.top, b.bottom - a.top) > 0.1;
    return boxes.flatMap(({ it, box }, index) => {
      const texts = [...it.querySelectorAll("span, b")].map((text) => text.getBoundingClientRect());
      const isWhole = holds(frame, box) && texts.every((text) => holds(box, text));
      const covered = boxes.slice(index + 1).filter((other) => overlap(box, other.box));
      return [
        ...(isWhole ? [] : [`${it.dataset.shape} is cut off`]),
        ...covered.map((other) => `${it.dataset.shape} overlaps ${other.it.dataset.shape}`),
      ];
    });
  };
  await expect.poll(() => page.locator(".map-canvas").evaluate(defects)).toEqual([]);
  expect(await page.locator(".map-canvas").evaluate(looseArrows)).toEqual([]);
}

const skipHour = (page: Page) => skipClusterTime(page, "statistics", 3_600_000);

/** The arrows that pass through a state that has no children. Runs in the page. */
function strayArrows(canvas: Element) {
  const leaves = [...canvas.querySelectorAll(".map-state")].map((it) => it.getBoundingClientRect());
  return [...canvas.querySelectorAll<SVGPathElement>(".map-line")].flatMap((line) => {
    const toScreen = line.getScreenCTM() as DOMMatrix;
    for (let length = 0; length < line.getTotalLength(); length += 10) {
      const { x, y } = line.getPointAtLength(length).matrixTransform(toScreen);
      const depth = (it: DOMRect) => Math.min(x - it.left, it.right - x, y - it.top, it.bottom - y);
      if (leaves.some((it) => depth(it) > 2)) return line.parentElement?.dataset.arrow;
    }
    return [];
  });
}

for (const [machine, definition, leaves, labels] of [
  ["saga", sagaDefinition, 20, 30],
  ["nested", nestedDefinition, 16, 19],
] as const) {
  for (const [width, height] of [
    [1440, 900],
    [1920, 1080],
  ] as const) {
    test(`a ${machine} map of 20 states opens whole in ${width} × ${height}`, async ({
      page,
      cluster,
    }) => {
      await cluster.client.apply(machine, definition(machine));
      await page.setViewportSize({ width, height });
      await page.goto(cluster.url(routes.machine(machine)));
      await expectReadable(page, leaves, labels);
      const canvas = page.locator(".map-canvas");
      expect(await canvas.evaluate(strayArrows)).toEqual([]);
      const { zoom, share } = await canvas.evaluate((it) => {
        const drawing = it.querySelector(".map-lines") as SVGSVGElement;
        const share = drawing.getBoundingClientRect().width / it.clientWidth;
        return { zoom: drawing.getScreenCTM()?.a, share };
      });
      // The smallest text has 12 pixels at zoom 1.
      expect(zoom).toBeGreaterThanOrEqual(0.75);
      expect(share).toBeGreaterThan(0.8);
    });
  }
}

test("the steps of a saga are in a line, and its errors stand out", async ({ page, cluster }) => {
  await cluster.client.apply("saga", sagaDefinition("saga"));
  await page.goto(cluster.url(routes.machine("saga")));
  const boxOf = (id: string) => shape(page, id).evaluate((it) => it.getBoundingClientRect());
  let previous = await boxOf("Validating");
  for (const step of ["Reserving", "Scoring", "Redeeming", "Charging"]) {
    const box = await boxOf(step);
    expect(box.y).toBeCloseTo(previous.y);
    expect(box.x).toBeGreaterThan(previous.right);
    previous = box;
  }
  await expect(page.locator('[data-arrow="Charging>Crediting"]')).toHaveClass(/is-error/);
});

test("a dense map shows the figures of a replayed log", async ({ page, cluster }, info) => {
  const names = numbered("Accepted_Wait_", 14);
  await define(cluster, "dense", names, (i) => [i + 1, 1, i + 3, i % 2 ? i : i - 2]);
  // Instance n has waited n minutes in the first state. Every fifth then takes the shortcut.
  const ids = numbered("i", 25);
  const entered = (n: number) => ({ state: names[0], entered_ms: Date.now() - n * 60_000 });
  await Promise.all(ids.map((id, n) => cluster.client.create("dense", { id, ...entered(n) })));
  const rows = ids.map((id, n) => `${id},${names[n % 5 === 2 ? 3 : 1]}`);
  const file = info.outputPath("log.csv");
  await writeFile(file, ["id,to", ...rows].join("\n"));
  await cluster.run("propose", "dense", "--no-create", "--file", file);
  // An import adds an arrow from a second start dot.
  await cluster.client.create("dense", { state: names[9] });

  await page.goto(cluster.url(routes.machine("dense")));
  const main = `${names[0]}>${names[1]}`;
  const shortcut = `${names[0]}>${names[3]}`;
  await expect(shape(page, shortcut)).toHaveAccessibleName(/count: 5, median: 12 min$/);
  await expect(shape(page, shortcut).locator("b, span span")).toHaveText(["5", "12 min"]);
  await expect(shape(page, main).locator("b")).toHaveText("20");
  await expect(shape(page, `${names[1]}`)).toHaveAccessibleName(/instances: 20, oldest: \d/);
  const width = async (id: string) =>
    Number(await page.locator(`[data-arrow="${id}"] .map-line`).getAttribute("stroke-width"));
  expect(await width(main)).toBeGreaterThan(await width(shortcut));
  await expectReadable(page, 14, 51, { zoomOut: true });
  await expectAccessible(page);

  // Each state keeps its busiest way in.
  await page.getByRole("slider").press("Home");
  await expect(page.locator(".map-arrow")).toHaveCount(14);
  await expect(shape(page, shortcut)).toBeVisible();
  await expect(page).toHaveURL(/arrows=0/);
});

test("a nested machine shows its guards and timers", async ({ page, cluster }) => {
  await cluster.run("apply", join(ROOT, "examples/machines/subscription.toml"));
  await page.goto(cluster.url(routes.machine("subscription")));
  await expect(shape(page, "Billing.PastDue>Unpaid")).toContainText("[ctx.failures >= 4]");
  await expect(shape(page, "Trial>Billing")).toContainText("at expiry");
  await expectReadable(page, 7, 12);
  await page.emulateMedia({ colorScheme: "dark" });
  await expectAccessible(page);
});

test("the step out of a queue counts on its `always` arrow", async ({ page, cluster }) => {
  const machine = "turnstile";
  const { client } = cluster;
  const states = {
    Queued: { always: "Running" },
    Running: { limit: { max: 1 }, on: { finish: "Done" } },
    Done: { type: "final" },
  };
  await client.apply(machine, { format: 1, machine, version: 1, initial: "Queued", states });
  for (const id of ["a", "b"]) await client.create(machine, { id });
  await client.propose(machine, "a", "finish");
  await client.wait(machine, "b", { states: ["Running"] });

  await page.goto(cluster.url(routes.machine(machine)));
  await expect(shape(page, "Queued>Running")).toHaveAccessibleName(/count: 2/);
  await expect(page.locator(".map-arrow.undeclared")).toHaveCount(0);
});

test("a removed state is shown until its last instance has gone", async ({ page, cluster }) => {
  const machine = await orders(cluster, "a", "b");
  await cluster.client.propose(machine, "a", "pay", { data: { cents: 500 } });
  const definition = orderDefinition(machine, 2);
  const states = { New: { on: { cancel: "Cancelled" } }, Cancelled: { type: "final" } };
  await cluster.client.applyAll([{ ...definition, events: {}, states }], { force: true });

  await skipHour(page);
  await page.goto(cluster.url(routes.machine(machine)));
  await expect(shape(page, "New>Paid")).toHaveAccessibleName(/^New to Paid, pay, count: 1/);
  await expect(shape(page, "Paid")).toHaveAccessibleName(/instances: 1, oldest: .*, stuck$/);
  await expect(page.getByRole("list", { name: "Legend" })).toContainText("not in the newest");

  await page.goto(cluster.url(routes.instances(machine)));
  await page.getByRole("combobox", { name: "State" }).selectOption("Paid");
  await expect(page.getByRole("heading", { name: "1 instance" })).toBeVisible();

  await cluster.client.delete(machine, "a", { force: "obsolete" });
  await page.goto(cluster.url(routes.machine(machine)));
  await expect(page.locator(".map-name")).toHaveText(["New", "Cancelled"]);
  await expect(shape(page, "New>Paid")).toHaveCount(0);
});

test("the timers of its own version decide whether an instance is stuck", async ({
  page,
  cluster: { client, url },
}) => {
  const machine = "retimed";
  const header = { format: 1, machine, initial: "A" };
  const plain = (go: string) => ({ on: { go } });
  const timed = (to: string) => ({ on: { go: to }, timeout: "9h", onTimeout: to });
  await client.apply(machine, { ...header, version: 1, states: { A: plain("B"), B: timed("A") } });
  for (const id of ["a", "b"]) await client.create(machine, { id });
  await client.propose(machine, "b", "go");
  await client.apply(machine, { ...header, version: 2, states: { A: timed("B"), B: plain("A") } });
  await skipHour(page);
  await page.goto(url(routes.machine(machine)));
  await expect(page.getByRole("button", { name: "Stuck in A" })).toBeVisible();
});

test("one late exit does not make a long wait usual", async ({ page, cluster }) => {
  const machine = "repaired";
  const { client } = cluster;
  await define(cluster, machine, ["A", "B", "C"], (i) => (i ? [] : [1, 2]));
  const ids = numbered("i", 12);
  await client.proposeAll(ids.map((id) => ({ machine, id })));
  await client.proposeAll(ids.slice(1).map((id) => ({ machine, id, event: "to1" })));
  await client.create(machine, { id: "late", state: "A", entered_ms: Date.UTC(2020, 0, 1) });
  await client.propose(machine, "late", "to2");
  await skipHour(page);
  await page.goto(cluster.url(routes.machine(machine)));
  await expect(page.getByRole("button", { name: "Stuck in A" })).toBeVisible();
});

test("an arrow has the time in its state, which only entering it again restarts", async ({
  page,
  cluster: { client, url },
}) => {
  const machine = "renewed";
  const on = { note: "A", renew: { target: "A", reenter: true }, go: "B" };
  const states = { A: { on }, B: { on: { note: "B", go: "C" } }, C: { type: "final" } };
  await client.apply(machine, { format: 1, machine, version: 1, initial: "A", states });
  const entered_ms = Date.now() - 2 * 3_600_000;
  for (const [id, state, events] of [
    ["waiting", "A", []],
    ["renewed", "A", ["renew", "go"]],
    ["noted", "B", ["note", "go"]],
  ] as const) {
    await client.create(machine, { id, state, entered_ms });
    for (const event of events) await client.propose(machine, id, event);
  }
  await page.goto(url(routes.machine(machine)));
  await expect(shape(page, "B>C")).toHaveAccessibleName(/median: 2 h$/);
  await expect(shape(page, "B>B")).toHaveAccessibleName(/count: 1$/);
  // Two hours in A are usual, although the only instance that has moved on did so immediately.
  await expect(shape(page, "A")).toHaveAccessibleName(/oldest: 2 h$/);
});

test("child states of an older version are counted once", async ({
  page,
  cluster: { client, url },
}) => {
  const machine = "reshaped";
  const parent = (child: string) => ({ initial: child, states: { [child]: {} } });
  const fill = async (version: number, states: object, count: number) => {
    const New = { on: { a: "A", b: "B", c: "C" } };
    const definition = {
      format: 1,
      machine,
      version,
      initial: "New",
      states: { New, ...states },
    };
    await client.applyAll([definition], { force: true });
    for (const event of ["a", "b", "c"]) {
      for (const id of numbered(`${event}${version}-`, count)) {
        await client.create(machine, { id });
        await client.propose(machine, id, event);
      }
    }
  };
  await fill(1, { A: parent("Old"), B: parent("Old"), C: {} }, 2);
  await fill(2, { A: {}, B: parent("Young"), C: parent("Young") }, 1);

  await page.goto(url(routes.machine(machine)));
  for (const [state, count] of Object.entries({ A: 1, "A.Old": 2, B: 3, "B.Old": 2, C: 3 })) {
    await expect(shape(page, state)).toHaveAccessibleName(new RegExp(`instances: ${count}\\b`));
  }
  const box = (id: string) =>
    page.locator(`.react-flow__node[data-id="${id}"]`).evaluate((it) => it.getBoundingClientRect());
  const outer = await box("B");
  const inner = await box("B.Old");
  for (const [start, size] of [
    ["x", "width"],
    ["y", "height"],
  ] as const) {
    expect(inner[start]).toBeGreaterThan(outer[start]);
    expect(inner[start] + inner[size]).toBeLessThan(outer[start] + outer[size]);
  }
  await page.goto(url(`${routes.machine(machine)}?select=C`));
  await expect(page.getByRole("region", { name: "Details" })).toContainText("In no child2");
});

test("a machine with 100 states is readable", async ({ page, cluster }) => {
  const targets = (i: number) => (i % 5 === 4 ? [i + 1, i - 3] : [i + 1]);
  await define(cluster, "hundred", numbered("Step", 100), targets);
  await page.goto(cluster.url(routes.machine("hundred")));
  await expectReadable(page, 100, 120, { zoomOut: true });
  // In one column, a state would be less than 10 pixels wide.
  expect((await shape(page, "Step000").boundingBox())?.width).toBeGreaterThan(40);
  // The order in the page is that of Tab.
  await expect(page.locator(".map-name")).toHaveText(numbered("Step", 100));
});

test("transitions animate, and the map works by keyboard", async ({ page, cluster }) => {
  await page.emulateMedia({ reducedMotion: "no-preference" });
  const machine = await orders(cluster, "a", "b");
  await page.goto(cluster.url(routes.machine(machine)));
  await expect(page.getByText("live", { exact: true })).toBeVisible();
  // Slow enough for a busy host to see the dot.
  const session = await page.context().newCDPSession(page);
  await session.send("Animation.setPlaybackRate", { playbackRate: 0.01 });
  await cluster.client.propose(machine, "a", "cancel");
  await expect(page.locator(".map-dot")).toHaveCount(1);
  await session.send("Animation.setPlaybackRate", { playbackRate: 1 });
  await expect(page.locator(".map-dot")).toHaveCount(0);
  await expect(shape(page, "New>Cancelled").locator("b")).toHaveText("1");

  const viewport = page.locator(".react-flow__viewport");
  for (const key of ["+", "-", "ArrowDown"]) {
    const before = await viewport.getAttribute("style");
    await page.locator(".map-canvas").press(key);
    await expect(viewport).not.toHaveAttribute("style", before ?? "");
  }
  await page.keyboard.press("Tab");
  await expect(shape(page, "New")).toBeFocused();
  await page.keyboard.press("Enter");
  const details = page.getByRole("region", { name: "Details" });
  await expect(details).toBeFocused();
  await expect(details.getByRole("link")).toHaveAttribute("href", /instances\?state=New$/);
  await expectAccessible(page);
  await page.keyboard.press("Escape");
  await expect(details).toBeHidden();
  await expect(shape(page, "New")).toBeFocused();
});

test("a map whose figures are old does not claim to be live", async ({ page, cluster }) => {
  await page.goto(cluster.url(routes.machine(await orders(cluster, "a"))));
  const live = page.getByText("live", { exact: true });
  await expect(live).toBeVisible();
  await page.route("**/statistics*", (route) => route.fulfill({ status: 400 }));
  await skipToRefresh(page);
  await expect(page.getByText("Not updated since")).toBeVisible();
  await expect(live).toBeHidden();
  await page.unrouteAll({ behavior: "wait" });
  await skipToRefresh(page);
  await expect(live).toBeVisible();
});
