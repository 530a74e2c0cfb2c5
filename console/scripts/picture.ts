// Makes docs/images/console.webp, the picture of the README: the map of the README's saga, after a
// minute of simulated travelers.

import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { chromium } from "@playwright/test";
import { PermanentError } from "quorate";
import { routes } from "../src/routes";
import { chromiumPath, ROOT, startCluster } from "../tests/support/cluster";

const TRIPS = 600;
const SHARE_THAT_CONFIRMS = 0.9;

/** A handler that takes about `ms`, and fails for a share of its tasks. */
const step =
  (ms: number, failures = 0) =>
  async () => {
    await sleep(ms * (0.5 + Math.random()));
    if (Math.random() < failures) throw new PermanentError("sold_out", "nothing is available");
  };

const readme = await readFile(join(ROOT, "README.md"), "utf8");
const definition = readme.split("```toml\n")[1]?.split("```")[0] ?? "";
const cluster = await startCluster(1);
const { client } = cluster;
const worker = client.worker("trip", { concurrency: 200, onError: () => {} });
const browser = await chromium.launch({ executablePath: chromiumPath() });

async function travel(id: string) {
  await client.create("trip", { id });
  const { outcome } = await client.wait("trip", id, { states: ["Reserved"] });
  if (outcome !== "reached" || Math.random() > SHARE_THAT_CONFIRMS) return;
  await sleep(1000 + 4000 * Math.random());
  await client.propose("trip", id, "confirm");
}

try {
  // The picture cannot wait 15 minutes for a timeout.
  await client.apply("trip", definition.replace('"15m"', '"15s"'));
  worker.task("book_flight", step(1200, 0.03));
  worker.task("book_hotel", step(2000, 0.12));
  worker.task("cancel_hotel", step(1500));
  worker.task("cancel_flight", step(1500));
  const working = worker.run();

  const viewport = { width: 1320, height: 720 };
  const page = await browser.newPage({ viewport, deviceScaleFactor: 1.5, locale: "en-US" });
  await page.goto(cluster.url(routes.machine("trip")));
  const travelers = [];
  for (let trip = 0; trip < TRIPS; trip++) {
    travelers.push(travel(String(trip)));
    await sleep(100);
  }
  // Playwright's own screenshots are PNG or JPEG.
  const session = await page.context().newCDPSession(page);
  const { data } = await session.send("Page.captureScreenshot", {
    format: "webp",
    quality: 88,
    clip: { x: 0, y: 0, ...viewport, scale: 1.5 },
  });
  await writeFile(join(ROOT, "docs/images/console.webp"), data, "base64");
  await Promise.all(travelers);
  await worker.stop();
  await working;
} finally {
  await browser.close();
  await cluster.stop();
}
