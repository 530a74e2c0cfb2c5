// The handlers of the tasks in machines/episode.toml. Each can run more than once, for example
// after a crash, so each overwrites whatever an earlier attempt has left behind.

import { mkdir, readFile, rm, writeFile } from "node:fs/promises";
import { setTimeout as sleep } from "node:timers/promises";
import { type Handler, PermanentError, Release } from "quorate";
import { type Audio, cut, readWav, toMp3, writeWav } from "./audio.js";
import * as files from "./files.js";
import type { EpisodeTasks } from "./generated/episode.js";

const CHUNK_SECONDS = 5;
const LEVELER_URL = `${process.env.APP_URL}/leveler`;

export const split: Handler<EpisodeTasks["split"]> = async ({ instance, input, signal }) => {
  const bytes = await readFile(files.uploadFile(input.upload));
  let chunks: Audio[];
  try {
    chunks = cut(readWav(bytes), CHUNK_SECONDS);
  } catch (cause) {
    // Another attempt would fail in the same way.
    throw new PermanentError("invalid_audio", "The upload is not a WAV recording.", { cause });
  }
  await mkdir(files.workDirectory(instance), { recursive: true });
  for (const [index, chunk] of chunks.entries()) {
    await writeFile(files.rawFile(instance, index), await writeWav(chunk), { signal });
  }
  return { chunks: chunks.length };
};

export const level: Handler<EpisodeTasks["level"]> = async ({ instance, input, signal }) => {
  const body = await readFile(files.rawFile(instance, input.chunk));
  const response = await fetch(LEVELER_URL, { method: "POST", body, signal });
  const result = new Uint8Array(await response.arrayBuffer());
  if (response.status === 429) {
    // Nothing is wrong with the chunk, so give the task back without using up an attempt.
    throw new Release({ delayMs: 1000 * (Number(response.headers.get("Retry-After")) || 1) });
  }
  if (!response.ok) throw new Error(`the leveler has answered with status ${response.status}`);
  await writeFile(files.leveledFile(instance, input.chunk), result);
};

export const encode: Handler<EpisodeTasks["encode"]> = async (task) => {
  const { instance, input, signal } = task;
  async function* chunks() {
    for (let index = 0; index < input.chunks; index++) {
      yield readWav(await readFile(files.leveledFile(instance, index)));
      task.progress((index + 1) / input.chunks);
      // This pause only gives you time to watch, and to interrupt.
      await sleep(500, undefined, { signal });
    }
  }
  await mkdir(files.mediaDirectory(instance), { recursive: true });
  const mp3 = toMp3(chunks(), input.bitrate);
  await writeFile(files.mp3File(instance, input.bitrate), mp3, { signal });
};

/** Deletes everything but the MP3 files. */
export const tidy: Handler<EpisodeTasks["tidy"]> = async ({ instance, input }) => {
  await rm(files.uploadFile(input.upload), { force: true });
  await rm(files.workDirectory(instance), { recursive: true, force: true });
};

/** Deletes everything. */
export const discard: Handler<EpisodeTasks["discard"]> = async (task) => {
  await tidy(task);
  await rm(files.mediaDirectory(task.instance), { recursive: true, force: true });
};
