// Runs a test server until stdin closes, which it does even if the parent is killed. Then deletes
// the server's data. Usage: node supervisor.js DIRECTORY PROGRAM [ARGUMENT...]

import { spawn } from "node:child_process";
import { rmSync } from "node:fs";

const [directory, program, ...args] = process.argv.slice(2);
if (!directory || !program) throw new TypeError("expected a directory and a program");

const server = spawn(program, args, { stdio: ["ignore", "inherit", "inherit"] });
server.on("error", (error) => {
  console.error(`${error.message}; install the package quorate-server, or set QUORATE_BIN`);
});
server.on("close", () => {
  rmSync(directory, { recursive: true, force: true, maxRetries: 10 });
  process.exit();
});

function stop() {
  server.kill("SIGTERM");
  // The nodes exit when the process that started them does.
  setTimeout(() => server.kill("SIGKILL"), 5000);
}

process.stdin.on("close", stop).resume();
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, stop);
