/** Detects devices through their directories below /sys/class. */
import { readdirSync } from "node:fs";
import { orDefault } from "#common/or-default.ts";

/** Whether the directory has an entry. */
export function hasDevices(directory: string): boolean {
  return orDefault(false, () => readdirSync(directory).length > 0);
}
