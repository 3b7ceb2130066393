/** The text of `thread.ts` and its imports, which `finish-build.mjs` fills in. A bundler would not find their files. */
export const PROGRAM: string = "THE THREAD'S PROGRAM";
