import { expect, mock, spyOn, test } from "bun:test";
import { FallocateMode } from "#client/fs/posix/vfs.ts";
import * as libc from "#ffi/libc/libc.ts";
import { fuse_fallocate_in } from "#ffi/libfuse3/kernel.ts";
import { PageCache } from "../invalidate/page-cache.ts";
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
      pages: { earlierWritebacks: () => {}, writesThrough: () => {}, bypassed: (_ino, _offset, length) => guarded.push(length) },
    });
    expect(guarded).toEqual(expected);
  },
);

test("a hole in a part of a page is punched only after a writeback that was already waiting", async () => {
  const pages = new PageCache(async () => {});
  const writeback = Promise.withResolvers<number>();
  pages.noteWaitingWriteback(7, writeback.promise);
  const punch = mock(() => {});
  const offset = (at: number) => (at === BODY + fuse_fallocate_in.length ? 512 : 0);
  const done = fallocate({
    request: { ino: 7, u64: () => 1, u32: () => FallocateMode.PUNCH_HOLE | FallocateMode.KEEP_SIZE, offset },
    caller: () => ({}),
    vfs: { fallocate: punch },
    sizes: { fallocate: (_pid, _ino, _end, punching) => punching },
    pages,
  });
  await Bun.sleep(1);
  expect(punch).not.toHaveBeenCalled();
  expect(pages.currentParts(7, 0, 4_096)).toEqual([{ start: 512, end: 4_096 }]);
  writeback.reject(new Error("refused"));
  await done;
  expect(punch).toHaveBeenCalledTimes(1);
  expect([pages.earlierWritebacks(7), pages.currentParts(7, 0, 4_096)]).toEqual([undefined, null]);
});
