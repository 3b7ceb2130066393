// The last step of `npm run build`.
import { readdirSync, readFileSync, writeFileSync } from "node:fs";

writeFileSync("dist/cjs/package.json", '{ "type": "commonjs" }\n');

// The thread's files become one script. Each comes after those that it imports.
const threadFiles = ["./shared-memory.js", "./exchange.js", "./thread.js"].map((name) => {
  const code = readFileSync(`dist/cjs/stand-in/${name}`, "utf8");
  return `((exports, require) => {\n${code}})((files["${name}"] = {}), (name) => files[name] ?? require(name));`;
});
const program = JSON.stringify(["const files = {};", ...threadFiles].join("\n"));

for (const path of ["dist/esm/stand-in/program.js", "dist/cjs/stand-in/program.js"]) {
  const code = readFileSync(path, "utf8").replace(`"THE THREAD'S PROGRAM"`, () => program);
  writeFileSync(path, code);
}

// With `#private` in the declaration of a class, TypeScript accepts no stub in its place.
for (const folder of ["dist/esm", "dist/cjs"]) {
  for (const name of readdirSync(folder).filter((each) => each.endsWith(".d.ts"))) {
    const path = `${folder}/${name}`;
    writeFileSync(path, readFileSync(path, "utf8").replace(/^ *#private;\r?\n/gm, ""));
  }
}
