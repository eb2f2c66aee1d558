import { expect, spyOn, test } from "bun:test";
import { FallocateMode } from "#client/fs/posix/vfs.ts";
import * as libc from "#ffi/libc/libc.ts";
import { fuse_fallocate_in } from "#ffi/libfuse3/kernel.ts";
import { BODY } from "../wire/requests.ts";
import { fallocate } from "./write.ts";

test.each([
  [4_096, 4_096, []],
  [65_536, 4_096, [4_096]],
  [65_536, 65_536, []],
])(
  "with pages of %d bytes, a hole of %d bytes is guarded against a mapping's writeback only if it shares a page",
  (page, bytes, expected) => {
    using _ = spyOn(libc, "pageBytes").mockReturnValue(page);
    const guarded = [];
    const offset = (at: number) => (at === BODY + fuse_fallocate_in.length ? bytes : 0);
    fallocate({
      request: { u64: () => 1, u32: () => FallocateMode.PUNCH_HOLE | FallocateMode.KEEP_SIZE, offset },
      caller: () => ({}),
      vfs: { fallocate: () => {} },
      sizes: { fallocate: () => {} },
      pages: { writesThrough: () => {}, bypassed: (_ino, _offset, length) => guarded.push(length) },
    });
    expect(guarded).toEqual(expected);
  },
);
