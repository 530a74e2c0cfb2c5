import assert from "node:assert/strict";
import { test } from "node:test";
import { sharedServer } from "./support.js";

const DAY_MS = 86_400_000;

test("timers and handlers take turns while the clock advances", async () => {
  const { client, clock } = await sharedServer({ testClock: new Date("2020-02-27") });
  const states = {
    Idle: { after: { "1d": "Busy" } },
    Busy: { invoke: { task: "work", input: { at: "time" }, onDone: "Idle" } },
  };
  await client.apply("daily", { format: 1, machine: "daily", version: 1, initial: "Idle", states });
  await client.create("daily");
  await assert.rejects(clock.advance(9 * DAY_MS, { timeoutMs: 0 }), /02-28.*take the task `work`/);
  await clock.advance(DAY_MS, { waitForTasks: false });
  assert.deepEqual(await clock.now(), new Date("2020-02-29"));

  const days: string[] = [];
  const worker = client.worker("daily").task("work", ({ input }) => {
    days.push(String(input.at).slice(5, 10));
  });
  const running = worker.run();
  await clock.advanceTo(new Date("2020-03-02")).finally(() => worker.stop());
  await running;
  assert.deepEqual(days, ["02-28", "03-01", "03-02"]);
});
