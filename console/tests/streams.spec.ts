import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { pipeline } from "node:stream";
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

test("an EventSource that is cut off gets each record once", async ({ context, cluster }) => {
  const { client } = cluster;
  await client.apply("relay", { ...CHAT, machine: "relay" });
  await client.create("relay", { id: "r" });
  const node = new URL(cluster.url(routes.instance("relay", "r")));
  const sockets: Socket[] = [];
  const proxy = createServer((socket) => {
    sockets.push(socket);
    pipeline(socket, connect(Number(node.port), node.hostname), socket, () => {});
  });
  await once(proxy.listen(0, "127.0.0.1").unref(), "listening");

  // The usual page would take a broken connection for an error of the console.
  const page = await context.newPage();
  const { port } = proxy.address() as AddressInfo;
  await page.goto(`http://127.0.0.1:${port}/v1/machines/relay/instances/r`);
  const seen = await page.evaluateHandle(() => {
    const events: string[] = [];
    const source = new EventSource(`${location.href}/streams/tokens/events?from=0`);
    source.onmessage = ({ data }) => events.push(JSON.parse(data).item);
    source.addEventListener("end", ({ data }) => events.push(JSON.parse(data).state));
    source.onerror = () => source.readyState === EventSource.CLOSED && events.push("closed");
    return events;
  });
  await client.append("relay", "r", "tokens", ["a", "b"]);
  await expect.poll(() => seen.jsonValue()).toEqual(["a", "b"]);
  for (const socket of sockets) socket.destroy();
  await client.append("relay", "r", "tokens", ["c"]);
  await client.propose("relay", "r", "close");
  await expect.poll(() => seen.jsonValue()).toEqual(["a", "b", "c", "Failed", "closed"]);
});

test('"ignore" at the end of a list is no transition', () => {
  expect(toChart(CHAT).transitions.filter(({ key }) => key === "close")).toHaveLength(1);
});
