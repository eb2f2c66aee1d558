import { expect, test } from "bun:test";
import { readSync, writeSync } from "node:fs";
import { Kernel } from "#common/process/system/kernel-features.ts";
import { close, seqpacketPair } from "#ffi/libc/libc.ts";
import { fuse_in_header, fuse_init_in, fuse_init_out, fuse_out_header } from "#ffi/libfuse3/kernel.ts";
import { FUSE_INIT_EXT, fuse_init_in_ext } from "#ffi/libfuse3/passthrough.ts";
import { replyToInit } from "./init.ts";

const WISHES = { passthrough: false, sharedMappings: false, extendedSetxattr: false, allowIdmap: false };

/** Negotiates with a kernel that offers this bit. Returns the outcome, and the second word of the reply's flags. */
function negotiate(offeredBit: number, syncfs: boolean, limit: string): [boolean, number] {
  const init = Buffer.alloc(fuse_in_header.SIZE + fuse_init_in_ext.SIZE);
  init.writeUInt32LE(FUSE_INIT_EXT, fuse_in_header.SIZE + fuse_init_in.flags);
  init.writeUInt32LE(2 ** (offeredBit - 32), fuse_in_header.SIZE + fuse_init_in_ext.flags2);
  const reply = Buffer.alloc(fuse_out_header.SIZE + fuse_init_out.SIZE);
  reply.writeUInt32LE(1, fuse_out_header.SIZE + fuse_init_out.flags);
  const [device, kernel] = seqpacketPair();
  const outcome = replyToInit(device, new Kernel(init, "7.4.0", limit), { ...WISHES, syncfs }, () => void writeSync(device, reply));
  readSync(kernel, reply);
  for (const fd of [device, kernel]) close(fd);
  return [outcome.syncfs, reply.readUInt32LE(fuse_out_header.SIZE + fuse_init_out.flags2)];
}

test("[BUFFER-10] a mount accepts FUSE_HAS_SYNCFS, which is bit 44, if it wants it and the kernel offers it", () => {
  expect(negotiate(44, true, "")).toEqual([true, 2 ** (44 - 32)]);
  expect(negotiate(43, true, "")).toEqual([false, 0]);
  expect(negotiate(44, false, "")).toEqual([false, 0]);
  expect(negotiate(44, true, "7.3")).toEqual([false, 0]);
});
