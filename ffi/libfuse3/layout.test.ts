// @needs libfuse3-dev
/** Checks every offset, size and constant of layout.ts and kernel.ts against the installed headers, with a C compiler. */
import { expect, test } from "bun:test";
import { compiled, expressions } from "../test-layout.ts";
import * as kernel from "./kernel.ts";
import * as layout from "./layout.ts";

/** Our own names, each with the C expression that it must equal. null: some header versions lack it. */
const OUR_NAMES = {
  fuse_lowlevel_ops_size: "offsetof(struct fuse_lowlevel_ops, lseek) + sizeof(void *)",
  fuse_buf_room: null,
  libfuse_version_size: null,
};
const FLAGS = ["-I/usr/include/fuse3", "-D_FILE_OFFSET_BITS=64"];

test("layout.ts agrees with the installed libfuse3 headers", async () => {
  const wanted = expressions(layout, OUR_NAMES);
  expect(wanted.size).toBeGreaterThan(40);
  const include =
    "#define FUSE_USE_VERSION 310\n#include <fuse_lowlevel.h>\n#include <fuse_log.h>\n#include <poll.h>\n#include <sys/uio.h>";
  expect(await compiled(include, wanted.keys(), FLAGS)).toEqual(wanted);
});

test("kernel.ts agrees with the installed linux/fuse.h and linux/fs.h", async () => {
  // Newer than Debian 12's headers (Linux 6.9).
  const wanted = expressions(kernel, { FUSE_NOTIFY_RESEND: null });
  expect(wanted.size).toBeGreaterThan(150);
  expect(await compiled("#include <linux/fuse.h>\n#include <linux/fs.h>\n#include <fcntl.h>", wanted.keys(), FLAGS)).toEqual(wanted);
});
