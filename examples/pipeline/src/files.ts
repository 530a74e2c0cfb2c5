// Where the audio is kept. Quorate holds only the state of an episode, and the names of its files.
// With workers on several hosts, these would be keys in an object store.

import { join } from "node:path";

/** Refuses a name that could lead out of its directory. */
function safe(name: string): string {
  if (!/^\w[\w.-]*$/.test(name)) throw new Error(`${name} is not a valid file name`);
  return name;
}

export const uploadFile = (name: string) => join("data/uploads", safe(name));

/** The intermediate files of an episode. */
export const workDirectory = (id: string) => join("data/work", safe(id));
export const rawFile = (id: string, chunk: number) => join(workDirectory(id), `${chunk}.raw.wav`);
export const leveledFile = (id: string, chunk: number) => join(workDirectory(id), `${chunk}.wav`);

/** The results, which the web server serves from `data`. */
export const mediaDirectory = (id: string) => join("data/media", safe(id));
export const mp3File = (id: string, bitrate: number) => join(mediaDirectory(id), `${bitrate}.mp3`);
export const mp3Url = (id: string, bitrate: number) => `/media/${id}/${bitrate}.mp3`;
export const FEED_FILE = "data/feed.xml";
