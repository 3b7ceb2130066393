/** The text of `thread/main.ts` and its imports, which `finish-build.mjs` fills in. A bundler would not find them. */
export const PROGRAM: string = "THE THREAD'S PROGRAM";
