import { toChart } from "../src/map/chart";
import { routes } from "../src/routes";
import { click, expect, expectAccessible, skipToRefresh, test } from "./support";

const CHAT = {
  format: 1,
  machine: "chat",
  version: 1,
  initial: "Open",
  streams: {
    tokens: { items: { type: "string" }, retention: { maxItems: 60 } },
    transcript: { items: { type: "object", fields: { text: { type: "string" } } } },
  },
  states: {
    Open: {
      entry: { append: { transcript: "{'text': '<b>Hello</b>'}" } },
      invoke: { task: "reply", onError: "Failed" },
      on: { close: [{ guard: "streams.tokens.length > 0", target: "Failed" }, "ignore"] },
    },
    Failed: { type: "final" },
  },
};

test("a stream is followed to its end, paged, and simulated", async ({ page, cluster }) => {
  const { client } = cluster;
  await client.apply("chat", CHAT);
  await client.create("chat", { id: "c" });
  await page.goto(cluster.url(routes.instance("chat", "c")));
  const card = page.getByRole("region", { name: "Streams" });
  const records = card.getByRole("listitem");
  await expect(card).toContainText("There are no records.");

  await client.append(
    "chat",
    "c",
    "tokens",
    Array.from({ length: 70 }, (_, n) => `word ${n}`),
  );
  await skipToRefresh(page);
  await expect(records).toHaveCount(50);
  await expect(card).toContainText("70 items · expired before offset 10");
  await click(card, "Earlier");
  await expect(records.first()).toContainText("word 10");

  const script = `echo '::append tokens "half"'; exit 65`;
  await cluster.run("task", "run", "chat/reply", "--max-tasks=1", "--", "sh", "-c", script);
  await skipToRefresh(page);
  await expect(records.first()).toContainText("word 11");
  await expect(records.last()).toContainText("word 19");
  await expect(card).not.toContainText("has ended");
  await click(card, "Follow");
  await expect(records.last()).toContainText("reply, attempt 1 failed");
  await expect(records.last()).toBeInViewport();
  await expect(card.getByRole("deletion")).toHaveText("half");
  await expect(card).toContainText("The stream has ended in Failed.");
  await expectAccessible(page);

  await click(card, "transcript");
  await expect(records).toContainText(["<b>Hello</b>"]);
  await page.goto(cluster.url(routes.simulator("chat")));
  await click(page, "Start");
  await expect(page.getByRole("region", { name: "Stream transcript" })).toContainText("Hello");
});

test('"ignore" at the end of a list is no transition', () => {
  expect(toChart(CHAT).transitions.filter(({ key }) => key === "close")).toHaveLength(1);
});
