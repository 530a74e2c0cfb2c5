// The web server. It creates episodes, reads them and cancels them; the worker does the rest.

import { createHash, randomUUID } from "node:crypto";
import { rm, writeFile } from "node:fs/promises";
import { serveStatic } from "@hono/node-server/serve-static";
import { Hono } from "hono";
import { bodyLimit } from "hono/body-limit";
import { HTTPException } from "hono/http-exception";
import {
  AlreadyExistsError,
  type Client,
  NotFoundError,
  RejectedError,
  type Schemas,
} from "quorate";
import { sampleRecording, writeWav } from "./audio.js";
import { FEED_FILE, mp3Url, uploadFile } from "./files.js";
import { episode } from "./generated/episode.js";
import { leveler } from "./leveler.js";

const MAX_UPLOAD_MB = 20;
/** A title goes into the feed, which is XML, so it has neither markup nor control characters. */
const TITLE = /^[^<>\p{Cc}\p{Cs}\p{Noncharacter_Code_Point}]{1,200}$/u;

export function createApp(client: Client) {
  const app = new Hono();

  const limit = bodyLimit({
    maxSize: MAX_UPLOAD_MB * 1_000_000,
    onError: (c) => c.text(`The recording is larger than ${MAX_UPLOAD_MB} MB.\n`, 413),
  });

  app.post("/episodes", limit, async (c) => {
    const { title, recording } = await c.req.parseBody().catch((cause) => {
      throw new HTTPException(400, { message: "The form is malformed.\n", cause });
    });
    if (typeof title !== "string" || !title.trim()) return c.text("The title is missing.\n", 400);
    if (!TITLE.test(title)) {
      return c.text("A title is one line of up to 200 characters, without < and >.\n", 400);
    }
    const id = slug(title);

    // The file comes first, because a worker may want it as soon as the episode exists.
    const upload = `${randomUUID()}.wav`;
    const hasFile = recording instanceof File && recording.name !== "";
    const content = hasFile ? recording.stream() : await writeWav(sampleRecording());
    await writeFile(uploadFile(upload), content);
    try {
      await client.create(episode, { id, context: { title, upload } });
    } catch (error) {
      // After any other error, such as a timeout, the episode may have been created.
      if (error instanceof RejectedError) await rm(uploadFile(upload));
      throw error;
    }
    return c.text(`Created episode/${id}\n`, 201);
  });

  app.post("/episodes/:id/cancel", async (c) => {
    await client.propose(episode, c.req.param("id"), "cancel");
    return c.body(null, 202);
  });

  app.get("/episodes", async (c) => {
    const { instances } = await client.listPage(episode, {
      order_by: "entered desc",
      pageSize: 20,
    });
    instances.sort((a, b) => b.created_ms - a.created_ms);
    const running: Schemas["Task"][] = [];
    for await (const task of client.tasks.list(episode, { status: "running" })) running.push(task);
    return c.json(await Promise.all(instances.map(({ id }) => describe(client, id, running))));
  });

  app.route("/leveler", leveler);
  app.get("/feed.xml", serveStatic({ path: FEED_FILE }));
  app.get("/media/*", serveStatic({ root: "data" }));
  app.get("/*", serveStatic({ root: "public" }));

  app.onError((error, c) => {
    if (error instanceof HTTPException) return error.getResponse();
    if (error instanceof NotFoundError) return c.text("There is no such episode.\n", 404);
    if (error instanceof AlreadyExistsError) return c.text("That title is already taken.\n", 409);
    if (error instanceof RejectedError) return c.text(`${error.detail}\n`, 409);
    console.error(error);
    return c.text("Something went wrong. Please try again.\n", 500);
  });
  return app;
}

/** What the web page shows about an episode. */
async function describe(client: Client, id: string, running: Schemas["Task"][]) {
  const { state, context, allowed, invocations } = await client.get(episode, id);

  // The progress of a fan-out counts its completed tasks, and parts of the running ones.
  const fanOut = invocations?.find((it) => it.state === state);
  const tasks = running.filter((task) => task.instance === id);
  const parts = tasks.reduce((sum, task) => sum + Number(task.progress ?? 0), 0);
  const progress = fanOut ? Math.min(1, (fanOut.completed + parts) / fanOut.total) : 0;

  const bitrates = state === "Published" ? context.bitrates : [];
  return {
    id,
    title: context.title,
    state,
    progress,
    cancellable: allowed.includes("cancel"),
    error: context.error,
    files: bitrates.map((bitrate) => ({ bitrate, url: mp3Url(id, bitrate) })),
  };
}

/** Turns "Hello World" into "hello-world". If that loses something, it adds a hash of the title. */
function slug(title: string) {
  const words = title.toLowerCase().match(/[a-z0-9]+/g) ?? [];
  if (/^[a-z0-9 ]{1,60}$/i.test(title)) return words.join("-");
  const hash = createHash("sha256").update(title).digest("hex").slice(0, 8);
  return [...words, hash].join("-").slice(-60).replace(/^-/, "");
}
