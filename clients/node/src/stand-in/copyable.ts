import { unknownSuccession } from "../drivers/directions.js";
import type { Directions, Endpoint } from "../drivers/driver.js";

/**
 * As much of the directions as a message can carry.
 *
 * An option such as `checkServerIdentity` or `secureContext` can't be copied. Without it, the password could reach a
 * server that the program would reject. So the thread gets no endpoint that has such an option.
 */
export function copyablePartOf(directions: Directions): Directions {
  const { server, group } = directions;

  const ofServer = server && uncopyableOptionOf(server);
  if (ofServer) return { obstacle: `can't use the client's option ${ofServer}` };

  const ofInformant = group?.informants.map(uncopyableOptionOf).find(Boolean);
  if (ofInformant) return { server, ...unknownSuccession(`it can't use the option ${ofInformant}`) };

  return directions;
}

function uncopyableOptionOf({ options }: Endpoint): string | undefined {
  return Object.entries(options).find(([, value]) => !isCopyable(value))?.[0];
}

function isCopyable(value: unknown): boolean {
  try {
    structuredClone(value);
    return true;
  } catch {
    return false;
  }
}
