// @needs gcc
/** Checks passthrough.ts against linux/fuse.h of protocol 7.40 or later. With older headers, src/client/fuse tests it on the running kernel. */
import { expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import * as passthrough from "./passthrough.ts";

const SOURCE = `
#include <linux/fuse.h>
#include <stddef.h>
#include <stdio.h>
int main(void) {
  printf("%u %zu %zu", FUSE_INIT_EXT, offsetof(struct fuse_init_in, flags2), sizeof(struct fuse_init_in));
#ifdef FUSE_PASSTHROUGH
  printf(" %llu %zu %d %zu", FUSE_PASSTHROUGH >> 32, offsetof(struct fuse_init_out, max_stack_depth), FOPEN_PASSTHROUGH,
         offsetof(struct fuse_open_out, backing_id));
  printf(" %llu", FUSE_DIRECT_IO_ALLOW_MMAP >> 32);
#endif
#ifdef FUSE_ALLOW_IDMAP
  printf(" %llu", FUSE_ALLOW_IDMAP >> 32);
#endif
}`;

test("passthrough.ts agrees with the installed linux/fuse.h", async () => {
  const directory = mkdtempSync(join(tmpdir(), "kiseki-layout-"));
  try {
    writeFileSync(join(directory, "layout.c"), SOURCE);
    expect(await Bun.spawn(["gcc", "-o", join(directory, "layout"), join(directory, "layout.c")]).exited).toBe(0);
    const printed = await new Response(Bun.spawn([join(directory, "layout")]).stdout).text();
    const { FUSE_INIT_EXT, fuse_init_in_ext, FUSE_PASSTHROUGH_FLAGS2, fuse_init_out_passthrough } = passthrough;
    const { FOPEN_PASSTHROUGH, fuse_open_out_passthrough } = passthrough;
    const ours = [FUSE_INIT_EXT, fuse_init_in_ext.flags2, fuse_init_in_ext.SIZE, FUSE_PASSTHROUGH_FLAGS2];
    ours.push(fuse_init_out_passthrough.max_stack_depth, FOPEN_PASSTHROUGH, fuse_open_out_passthrough.backing_id);
    ours.push(passthrough.FUSE_DIRECT_IO_ALLOW_MMAP_FLAGS2, passthrough.FUSE_ALLOW_IDMAP_FLAGS2);
    const theirs = printed.split(" ").map(Number);
    expect(theirs).toEqual(ours.slice(0, theirs.length));
  } finally {
    rmSync(directory, { recursive: true });
  }
});
