// A stand-in for somebody else's API, such as a mastering or transcription service. It evens out
// the volume of a piece of audio, and it has a rate limit.

import { Hono } from "hono";
import { normalize, readWav, writeWav } from "./audio.js";

const MAX_CALLS_PER_SECOND = 5;

const counts = { accepted: 0, refused: 0 };
let recentCalls: number[] = [];

export const leveler = new Hono();

leveler.post("/", async (c) => {
  const now = performance.now();
  recentCalls = recentCalls.filter((time) => time > now - 1000);
  if (recentCalls.length >= MAX_CALLS_PER_SECOND) {
    counts.refused++;
    return c.text("Too many requests", 429, { "Retry-After": "1" });
  }
  recentCalls.push(now);
  counts.accepted++;
  const audio = readWav(new Uint8Array(await c.req.arrayBuffer()));
  return c.body(await writeWav(normalize(audio)), 200, { "Content-Type": "audio/wav" });
});

leveler.get("/calls", (c) => c.text(`${counts.accepted} accepted, ${counts.refused} refused\n`));
