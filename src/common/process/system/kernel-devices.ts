/** Detects devices through their directories below /sys/class. */
import { readdirSync } from "node:fs";

/** Whether the directory has an entry. */
export function hasDevices(directory: string): boolean {
  try {
    return readdirSync(directory).length > 0;
  } catch {
    return false;
  }
}
