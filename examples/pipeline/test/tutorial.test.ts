import assert from "node:assert/strict";
import { readFileSync, rmSync } from "node:fs";
import { test } from "node:test";
import { copyApplication, launch, START, shell } from "./support.js";

const PAGE = readFileSync("../../docs/tutorials/pipeline.md", "utf8");

/** Removes what differs from run to run. */
function masked(output: string) {
  return output
    .replace(/^waiting: .*\n/gm, "")
    .replace(/[0-9a-f-]{36}\.wav/g, "UPLOAD")
    .replace(/[1-9]\d* refused/, "some refused")
    .replace(/ +/g, " ")
    .trim();
}

test("the commands of the tutorial print what it shows", async (t) => {
  assert(PAGE.includes(`\n${START}\n`));
  const { root, directory, edit, hold } = copyApplication();
  edit("machines/episode.toml", '{ max = 4 }\nlease = "10s"', '{ max = 4 }\nlease = "2s"');
  hold("oops");
  const resumeCrash = hold("crash");
  const app = launch(root);
  t.after(() => app.pressCtrlC().then(() => rmSync(root, { recursive: true })));
  const { url, cluster } = await app.ready();

  const blocks = [...PAGE.matchAll(/^```console\n(.*?)^```/gms)].map((match) => match[1]);
  const examples = blocks.join("").split(/^\$ /m).slice(1);
  assert(examples.length > 20, "the tutorial has lost its commands");
  for (const example of examples) {
    const [command = "", ...shown] = example.split("\n");
    const output = shell(command.replace("localhost:3000", url), directory, cluster);
    const expected = masked(shown.join("\n"));
    assert.equal(masked(output), expected, `$ ${command}\nprints\n${output}\n${app.output()}`);
    if (command.includes("kill -9")) resumeCrash();
    // The rest of the tutorial is not about the rate limit, and need not wait for it.
    if (command.includes("--reset")) {
      shell("quorate task limit episode/level --rate 100 --per 1s", directory, cluster);
    }
  }
  shell("cmp data/media/pilot/96.mp3 data/media/crash/96.mp3", directory, cluster);
});
