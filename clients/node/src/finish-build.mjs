// The last step of `npm run build`.
import { readdirSync, readFileSync, writeFileSync } from "node:fs";

writeFileSync("dist/cjs/package.json", '{ "type": "commonjs" }\n');

// With `#private` in the declaration of a class, TypeScript accepts no stub in its place.
for (const folder of ["dist/esm", "dist/cjs"]) {
  for (const name of readdirSync(folder).filter((each) => each.endsWith(".d.ts"))) {
    const path = `${folder}/${name}`;
    writeFileSync(path, readFileSync(path, "utf8").replace(/^ *#private;\r?\n/gm, ""));
  }
}
