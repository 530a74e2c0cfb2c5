// The worker process. It keeps no state of its own, so you can run several, and kill any of them.

import { Client } from "quorate";
import { buildFeed } from "./feed.js";
import { episode } from "./generated/episode.js";
import { podcast } from "./generated/podcast.js";
import { discard, encode, level, split, tidy } from "./handlers.js";

const client = new Client();

const worker = client.worker(episode, { stopTimeoutMs: 1000 });
worker.task("split", split);
worker.task("level", level);
worker.task("encode", encode);
worker.task("tidy", tidy);
worker.task("discard", discard);
worker.machine(podcast).task("build_feed", () => buildFeed(client));

// Unfinished tasks are given back, so the next worker need not wait for their leases to expire.
const stop = () => worker.stop();
process.on("SIGINT", stop).on("SIGTERM", stop);
// The process that has started this one has died.
process.on("disconnect", () => process.exit(1));

await worker.run();
process.exit(0);
