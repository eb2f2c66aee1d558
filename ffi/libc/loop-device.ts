/** A loop device without content, for a filesystem type that needs a block device. See loop(4). Needs Linux 5.8 and root. */
import { closeSync, openSync } from "node:fs";
import { constants } from "node:os";
import { LibcError } from "./errors.ts";
import { ioctl, memfdCreate } from "./libc.ts";

/** linux/loop.h */
const LOOP_CONFIGURE = 0x4c0a;
const LOOP_CTL_GET_FREE = 0x4c82;
const LO_FLAGS_AUTOCLEAR = 4;
const loop_config = { SIZE: 304, fd: 0, lo_flags: 60 } as const;

/** Another process can take the free device first. Each such failure is another one's success, so this many mounts can start at once. */
const ATTEMPTS_MAX = 256;

export interface LoopDevice extends Disposable {
  readonly path: string;
}

/**
 * Attaches a free device to an empty file in memory. The kernel detaches it when the result is disposed and no filesystem uses it.
 * @param name the file's name, which losetup shows
 * @throws LibcError, and the system's errors
 */
export function attachEmptyLoopDevice(name: string): LoopDevice {
  using descriptors = new DisposableStack();
  const control = descriptors.adopt(openSync("/dev/loop-control", "r+"), closeSync);
  const config = Buffer.alloc(loop_config.SIZE);
  config.writeUInt32LE(descriptors.adopt(memfdCreate(name), closeSync), loop_config.fd);
  config.writeUInt32LE(LO_FLAGS_AUTOCLEAR, loop_config.lo_flags);
  for (let attempt = 1; ; attempt++) {
    const number = ioctl(control, LOOP_CTL_GET_FREE, config);
    if (number < 0) throw new LibcError("LOOP_CTL_GET_FREE", -number);
    const path = `/dev/loop${number}`;
    const fd = openSync(path, "r+");
    const result = ioctl(fd, LOOP_CONFIGURE, config);
    if (result === 0) return { path, [Symbol.dispose]: () => closeSync(fd) };
    closeSync(fd);
    if (-result !== constants.errno.EBUSY || attempt === ATTEMPTS_MAX) throw new LibcError("LOOP_CONFIGURE", -result);
  }
}
