import { readFileSync } from "node:fs";

/** How many more bytes of address space this process may reserve, as limited by `ulimit -v`. Only Linux shows that. */
export function freeAddressSpace(): number {
  try {
    const limit = /^Max address space +(\d+)/m.exec(readFileSync("/proc/self/limits", "utf8"));
    if (!limit) return Infinity;

    const usedKilobytes = /^VmSize:\s+(\d+)/m.exec(readFileSync("/proc/self/status", "utf8"))![1];
    return Number(limit[1]) - 1024 * Number(usedKilobytes);
  } catch {
    return Infinity;
  }
}
