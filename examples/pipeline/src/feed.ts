// The handler of the task in machines/podcast.toml.

import { rename, stat, writeFile } from "node:fs/promises";
import { Feed } from "feed";
import type { Client } from "quorate";
import { FEED_FILE, mp3File, mp3Url } from "./files.js";
import { episode } from "./generated/episode.js";

/** Writes an RSS feed of the published episodes, newest first. */
export async function buildFeed(client: Client) {
  const link = `${process.env.APP_URL}/`;
  const feed = new Feed({ title: "My podcast", description: "Published with Quorate", link });
  const published = client.list(episode, {
    state: "Published",
    order_by: "entered desc",
    context: true,
  });
  for await (const { id, context, changed_ms } of published) {
    const bitrate = Math.max(...context.bitrates);
    const file = await stat(mp3File(id, bitrate)).catch(() => undefined);
    if (!file) continue; // one deleted file should not keep all other episodes out of the feed
    const url = new URL(mp3Url(id, bitrate), link).href;
    feed.addItem({
      title: context.title,
      link: url,
      date: new Date(changed_ms),
      enclosure: { url, type: "audio/mpeg", length: file.size },
    });
  }
  // Renaming is atomic, so a listener never gets half a feed.
  await writeFile(`${FEED_FILE}.new`, feed.rss2());
  await rename(`${FEED_FILE}.new`, FEED_FILE);
}
