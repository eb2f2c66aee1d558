import { closeSync } from "node:fs";
import type { BackingFile } from "#client/cache/images/backing-file.ts";
import { Errno } from "#client/fs/posix/errno.ts";
import type { Logger } from "#common/log.ts";
import { backingClose, backingOpen } from "#ffi/libfuse3/passthrough.ts";
import type { BackingIds } from "./io-modes.ts";

/** Permanent errors: no privilege, no kernel support (25 is ENOTTY), or an unsuitable backing filesystem. */
const PERMANENT_ERRNOS: readonly number[] = [Errno.EPERM, Errno.ELOOP, Errno.EOPNOTSUPP, Errno.EINVAL, Errno.ENODEV, 25];

/**
 * Registers a session's backing files with the kernel. A file stays acquired while it is registered. A refusal is only logged, and the
 * caller falls back to ordinary reads.
 */
export class BackingTable implements BackingIds {
  readonly #device: number;
  readonly #log: Logger;
  #isOff = false;

  /** `device`: the session's descriptor of /dev/fuse. */
  constructor(device: number, log: Logger) {
    this.#device = device;
    this.#log = log;
  }

  open(file: BackingFile): number {
    if (this.#isOff) return 0;
    let descriptor: number;
    try {
      descriptor = file.acquire();
    } catch (error) {
      this.#log.debug({ err: error }, "cannot open the image of a staged file; it is read without passthrough");
      return 0;
    }
    // The kernel takes its own reference, so thousands of open files cost no descriptors.
    const id = backingOpen(this.#device, descriptor);
    closeSync(descriptor);
    if (id > 0) return id;
    file.release();
    this.#refused(-id);
    return 0;
  }

  #refused(errno: number): void {
    if (!PERMANENT_ERRNOS.includes(errno)) return;
    this.#isOff = true;
    this.#log.info({ errno }, "FUSE passthrough is unavailable; staged files are read through the mount process");
  }

  close(file: BackingFile, id: number): void {
    // Fails only when the device is gone, and all ids with it.
    backingClose(this.#device, id);
    file.release();
  }
}
