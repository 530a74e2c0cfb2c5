// Makes docs/images/console.webp, the picture of the README: the map of the demo's orders.

import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { chromium, expect } from "@playwright/test";
import { routes } from "../src/routes";
import { chromiumPath, ROOT, startCluster } from "../tests/support/cluster";

const cluster = await startCluster(1, "--demo");
const browser = await chromium.launch({ executablePath: chromiumPath() });
try {
  // The demo adds this machine last.
  await expect(() => cluster.client.machines.get("support_ticket")).toPass({ timeout: 120_000 });
  const viewport = { width: 1320, height: 1100 };
  const page = await browser.newPage({ viewport, deviceScaleFactor: 1.5, locale: "en-US" });
  await page.goto(cluster.url(routes.machine("shop_order")));
  await page.getByRole("button", { name: "Stuck in" }).waitFor({ timeout: 60_000 });
  await page.locator(".map-dot").first().waitFor({ state: "attached", timeout: 60_000 });
  await page.getByRole("button", { name: "Show everything" }).dispatchEvent("click");
  // Lets the dot leave its state.
  await page.waitForTimeout(400);
  // Playwright's own screenshots are PNG or JPEG.
  const session = await page.context().newCDPSession(page);
  const { data } = await session.send("Page.captureScreenshot", {
    format: "webp",
    quality: 88,
    clip: { x: 0, y: 0, ...viewport, scale: 1.5 },
  });
  await writeFile(join(ROOT, "docs/images/console.webp"), data, "base64");
} finally {
  await browser.close();
  await cluster.stop();
}
