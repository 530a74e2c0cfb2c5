import { defineConfig } from "@playwright/test";
import { chromiumPath } from "./tests/support/cluster";

// The time limits only end a test that hangs. Speed is measured by `npm run bench`.
export default defineConfig({
  testDir: "tests",
  timeout: 240_000,
  expect: { timeout: 45_000 },
  // The tests often wait for a node or a poll, so three keep two cores busy.
  workers: 3,
  forbidOnly: !!process.env.CI,
  reporter: "list",
  use: {
    viewport: { width: 1440, height: 900 },
    // Without a GPU, each frame of an animation costs CPU time.
    contextOptions: { reducedMotion: "reduce" },
    locale: "en-US",
    ignoreHTTPSErrors: true,
    actionTimeout: 45_000,
    screenshot: "only-on-failure",
    launchOptions: { executablePath: chromiumPath() },
  },
});
