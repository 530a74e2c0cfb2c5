// The tutorial, which has a test of its own, shows the rate limit, the feed and a killed worker.

import assert from "node:assert/strict";
import * as fs from "node:fs";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import { Client } from "quorate";
import { normalize, readWav, sampleRecording, writeWav } from "../src/audio.js";
import { episode } from "../src/generated/episode.js";
import { copyApplication, eventually, launch, shell } from "./support.js";

test("leveling brings loud and quiet audio to the same volume, and leaves silence alone", () => {
  const square = (peak: number) => ({ rate: 4, samples: Float32Array.of(peak, -peak) });
  for (const peak of [0.9, 0.02])
    assert.equal(normalize(square(peak)).samples[0]?.toFixed(3), "0.100");
  assert.equal(normalize(square(0)).samples[0], 0);
});

test("a recording with a tiny sample rate is refused", async () => {
  const wav = await writeWav({ rate: 100, samples: new Float32Array(100) });
  assert.throws(() => readWav(wav), /below 8 kHz/);
});

describe("the application", () => {
  const { root, directory, edit, hold } = copyApplication();
  let app: ReturnType<typeof launch>;
  let addresses: Awaited<ReturnType<typeof app.ready>>;
  let client: Client;

  async function start() {
    app = launch(root);
    addresses = await app.ready();
    client = new Client({ endpoints: addresses.cluster, token: "", certs: "" });
  }
  before(start);
  after(() => app.pressCtrlC().then(() => fs.rmSync(root, { recursive: true })));

  const get = (path: string) => fetch(addresses.url + path);
  const cancel = (id: string) =>
    fetch(`${addresses.url}/episodes/${id}/cancel`, { method: "POST" });
  const filesIn = (path: string) => fs.readdirSync(join(directory, "data", path));

  const { rate, samples } = sampleRecording();

  /** Uploads the start of the sample recording. */
  async function submit(title: string, seconds: number) {
    const wav = await writeWav({ rate, samples: samples.subarray(0, seconds * rate) });
    const body = new FormData();
    body.set("title", title);
    body.set("recording", new File([wav], "recording.wav"));
    return (await fetch(`${addresses.url}/episodes`, { method: "POST", body })).status;
  }

  async function shown(id: string) {
    type Shown = { id: string; state: string; progress: number };
    return ((await (await get("/episodes")).json()) as Shown[]).find((it) => it.id === id);
  }

  async function assertPublished(id: string, seconds: number) {
    const result = await client.wait(episode, id);
    assert.equal(result.outcome === "reached" && result.state, "Published");
    for (const bitrate of [32, 96]) {
      const mp3 = Buffer.from(await (await get(`/media/${id}/${bitrate}.mp3`)).arrayBuffer());
      assert.equal(mp3.readUInt16BE(0) >> 5, 0x7ff, "an MP3 frame starts with eleven ones");
      assert.equal(Math.round((mp3.length * 8) / (bitrate * 1000)), seconds);
    }
  }

  test("serves its page, and prints the address of the console", async () => {
    assert.match(await (await get("/")).text(), /Podcast publisher/);
    assert.match(await (await fetch(addresses.console)).text(), /<html/);
  });

  test("encodes all chunks at each bitrate", async () => {
    assert.equal(await submit("First", 7), 201);
    await assertPublished("first", 7);
    assert.deepEqual([filesIn("uploads"), filesIn("work")], [[], []]);
  });

  test("refuses a title that is taken, and the cancellation of a published episode", async () => {
    assert.equal(await submit("First", 1), 409);
    assert.deepEqual(filesIn("uploads"), []);
    assert.equal((await cancel("first")).status, 409);
    assert.equal((await cancel("nothing")).status, 404);
  });

  test("refuses titles that do not belong in a feed, and a malformed form", async () => {
    for (const title of ["<b>Bold</b>", "Two\tcolumns", "x".repeat(201)]) {
      assert.equal(await submit(title, 1), 400);
    }
    const headers = { "Content-Type": "multipart/form-data; boundary=x" };
    const response = await fetch(`${addresses.url}/episodes`, {
      method: "POST",
      headers,
      body: "",
    });
    assert.equal(response.status, 400);
    assert.deepEqual(filesIn("uploads"), []);
  });

  test("stops the handlers of a cancelled episode, and then deletes its files", async () => {
    hold("cancelled");
    await submit("Cancelled", 10);
    await eventually("the first of two chunks at each bitrate", async () => {
      const { state, progress } = (await shown("cancelled")) ?? {};
      return state === "Encoding" && progress === 0.5;
    });
    assert.deepEqual(filesIn("media"), ["cancelled", "first"]);
    assert.equal((await cancel("cancelled")).status, 202);
    await client.wait(episode, "cancelled");

    assert.equal((await shown("cancelled"))?.state, "Cancelled");
    assert.deepEqual([filesIn("uploads"), filesIn("work"), filesIn("media")], [[], [], ["first"]]);
    const outcomes = new Set<string>();
    for await (const { task, status } of client.children(episode, "cancelled")) {
      if (task === "encode") outcomes.add(status);
    }
    assert.ok(outcomes.has("failed") && !outcomes.has("completed"), [...outcomes].join());
  });

  test("uses a running cluster, and reports a port that is taken", async () => {
    const PORT = new URL(addresses.url).port;
    const CLUSTER_PORT = new URL(addresses.cluster).port;
    const runs = [{ CLUSTER_PORT }, { QUORATE_ENDPOINTS: addresses.cluster }];
    for (const { ended } of runs.map((variables) => launch(root, { PORT, ...variables }))) {
      const { code, output } = await ended;
      assert.equal(code, 1);
      assert.match(output, new RegExp(`Port ${PORT} is in use`));
    }
  });

  test("stops on Ctrl-C, and goes on with an edited definition", async () => {
    const resume = hold("interrupted");
    await submit("Interrupted", 5);
    const earlier = app.output();
    const { output } = await app.pressCtrlC();
    assert.doesNotMatch(output.slice(earlier.length), /failed|has stopped/);
    resume();

    edit("machines/podcast.toml", "* * * * *", "0 6 * * *");
    assert.match((await launch(root).ended).output, /raise the `version`/);
    edit("machines/podcast.toml", "version = 1", "version = 2");
    await start();
    assert.equal((await client.get("podcast", "main")).version, 2);
    await assertPublished("interrupted", 5);
  });

  test("tells titles apart that have no Latin letters", async () => {
    const statuses = [];
    for (const title of ["Выпуск 1", "Интервью 1", "Выпуск 1"])
      statuses.push(await submit(title, 1));
    assert.deepEqual(statuses, [201, 201, 409]);
  });

  test("leaves no process behind after kill -9 of the server", async () => {
    await app.killServer(fs.readFileSync(join(directory, "data/worker.pid"), "utf8").trim());
  });

  test("says so if quorate is missing", async () => {
    const bin = join(root, "bin");
    fs.mkdirSync(bin);
    for (const name of ["node", "npm", "sh"]) {
      fs.symlinkSync(shell(`command -v ${name}`, root, "").trim(), join(bin, name));
    }
    assert.match((await launch(root, { PATH: bin }).ended).output, /`quorate` is not on your PATH/);
  });
});
