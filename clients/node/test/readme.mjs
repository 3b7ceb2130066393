// Makes programs of the examples of a page: one of all TypeScript, and one of each JavaScript.
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";

const [page] = process.argv.slice(2);
const text = readFileSync(page, "utf8")
  .replaceAll('"redis://127.0.0.1:6379"', "process.env.REDIS_URL!")
  .replaceAll(/\["10\.0\.0\.1".*\}\)\)/g, "JSON.parse(process.env.SENTINELS)");
if (text.includes("10.0.0.")) throw new Error(`an example of ${page} would connect to another machine`);

const blocks = (language) =>
  [...text.matchAll(new RegExp(`^\`\`\`${language}\n([^]*?)^\`\`\``, "gm"))].map(([, code]) => code);
const folder = new URL("examples/", import.meta.url);
mkdirSync(folder, { recursive: true });
const write = (name, code) => writeFileSync(new URL(name, folder), code);

// The examples must run exactly as a reader pastes them.
write("readme.ts", blocks("ts").join("\n"));
for (const [at, code] of blocks("js").entries()) write(`plain-${at}.ts`, `// @ts-nocheck: JavaScript\n${code}`);
