import { readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import react from "@vitejs/plugin-react";
import { defineConfig } from "vite";

/** `npm run dev` forwards API requests to the console port of `quorate dev`. */
const cluster = process.env.CONSOLE_PROXY ?? "http://127.0.0.1:7482";
const client = fileURLToPath(new URL("../clients/typescript/src/index.ts", import.meta.url));

/** Vite leaves the libraries of a Web Worker out of `licenses.txt`, so its script has the notice. */
const workerLicense = readFileSync(new URL("node_modules/tinyqueue/LICENSE", import.meta.url));

export default defineConfig({
  base: "/ui/",
  plugins: [react()],
  resolve: { alias: { quorate: client } },
  build: {
    // The Content-Security-Policy allows no `data:` fonts or scripts.
    assetsInlineLimit: 0,
    // One script: loading views on demand made each first visit slower.
    chunkSizeWarningLimit: 2000,
    // "use client" in React libraries is only meant for server-side frameworks.
    rolldownOptions: { checks: { moduleLevelDirective: false } },
    license: { fileName: "assets/licenses.txt" },
  },
  worker: { rolldownOptions: { output: { postBanner: `/*! tinyqueue\n${workerLicense}*/` } } },
  server: { proxy: { "/v1": cluster, "/dev": cluster }, fs: { allow: [".."] } },
});
