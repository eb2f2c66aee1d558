import { readFileSync, writeFileSync } from "node:fs";
import type { Logger } from "#common/log.ts";
import { mountAt } from "#common/process/system/mountinfo.ts";
import { MAX_IO_BYTES } from "../wire/requests.ts";

/**
 * Raises the kernel's read-ahead for a mount: INIT can only lower it, from 128 KiB. Needs root, and is without effect otherwise. The
 * device number comes from mountinfo, since stat(2) of the mount would be a request to ourselves.
 */
export function raiseReadAhead(mountpoint: string, log: Logger, bytes = MAX_IO_BYTES): void {
  try {
    const device = mountAt(mountpoint)?.device;
    if (device === undefined) return;
    const file = `/sys/class/bdi/${device}/read_ahead_kb`;
    const wanted = Math.floor(bytes / 1024);
    if (Number(readFileSync(file, "utf8")) < wanted) writeFileSync(file, String(wanted));
  } catch (cause) {
    log.debug({ err: cause }, "cannot change the kernel's read-ahead");
  }
}
