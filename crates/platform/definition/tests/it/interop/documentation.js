// Reads a list of { page, source } from stdin, and prints the errors that Mermaid finds in them.
import { readFileSync } from "node:fs";
import mermaid from "mermaid";

const errors = [];
for (const { page, source } of JSON.parse(readFileSync(0, "utf8"))) {
  try {
    await mermaid.render("diagram", source);
  } catch (error) {
    errors.push(`${page}: ${error.message}`);
  }
}
console.log(JSON.stringify(errors));
