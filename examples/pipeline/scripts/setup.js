// Runs before `npm start`, and installs or builds whatever is missing or out of date. The Quorate
// client is not published yet, so it is built from this repository.

import { spawnSync } from "node:child_process";
import { readdirSync, statSync } from "node:fs";
import { join } from "node:path";

const CLIENT = "../../clients/typescript";

const modified = (path) => statSync(path, { throwIfNoEntry: false })?.mtimeMs ?? 0;

function npm(directory, ...args) {
  const { status } = spawnSync("npm", ["--prefix", directory, ...args], { stdio: "inherit" });
  if (status !== 0) process.exit(1);
}

function installIfOutdated(directory) {
  const installed = modified(join(directory, "node_modules/.package-lock.json"));
  if (modified(join(directory, "package-lock.json")) <= installed) return;
  npm(directory, "ci", "--include=dev", "--no-audit", "--no-fund");
}

const built = modified(join(CLIENT, "dist/index.js"));
const sources = readdirSync(join(CLIENT, "src"), { recursive: true });
if (sources.some((name) => modified(join(CLIENT, "src", name)) > built)) {
  console.log("Building the Quorate client...");
  installIfOutdated(CLIENT);
  npm(CLIENT, "run", "--silent", "build");
}
installIfOutdated(".");
