/** Numbers that the source copies from Linux's and glibc's headers, compared with the headers of each supported architecture. */
import { describe, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { FallocateMode, InodeFlag, O_DIRECT_BY_ARCH, OpenFlag, RenameFlag, XattrFlag } from "#client/fs/posix/vfs.ts";
import { compiledFor, macrosOf } from "#ffi/test-layout.ts";

const REPO = join(import.meta.dir, "..");
const HEADERS = [
  ...["errno", "fcntl", "poll", "signal", "stdio", "unistd"],
  ...["file", "ioctl", "mman", "mount", "prctl", "resource", "socket", "stat", "syscall", "timex", "uio", "wait", "xattr"].map(
    (name) => `sys/${name}`,
  ),
  ...["capability", "falloc", "fs", "magic"].map((name) => `linux/${name}`),
];
const INCLUDE = ["#define _GNU_SOURCE", ...HEADERS.map((name) => `#include <${name}.h>`)].join("\n");
/** `NAME = 1;` and `NAME: 0x10,` */
const NAMED_NUMBER = /\b([A-Z][A-Za-z0-9_]+)(?: =|:) ((?:0o)?\d[\d_]*|0x[\da-f_]+)(?=[,;]| })/g;

interface Copy {
  file: string;
  macro: string;
  value: bigint;
}

/** Every named number of the product's source, by the name that a header would give it. */
function namedNumbers(): Copy[] {
  const files = [...new Bun.Glob("{src,ffi}/**/*.ts").scanSync(REPO)].filter((file) => !file.endsWith(".test.ts"));
  return files.flatMap((file) =>
    [...readFileSync(join(REPO, file), "utf8").matchAll(NAMED_NUMBER)].map(([, name = "", number = ""]) => ({
      file,
      macro: name.replace(/^SYS_(.*)/, (_, call: string) => `SYS_${call.toLowerCase()}`),
      value: BigInt(number.replaceAll("_", "")),
    })),
  );
}

/** Tables whose keys omit part of the macro's name. A key replaces the *. */
function abbreviated(): Copy[] {
  const tables = { "FALLOC_FL_*": FallocateMode, "RENAME_*": RenameFlag, "FS_*_FL": InodeFlag, "XATTR_*": XattrFlag };
  return Object.entries(tables).flatMap(([pattern, table]) =>
    Object.entries(table).map(([key, value]) => ({
      file: "src/client/fs/posix/vfs.ts",
      macro: pattern.replace("*", key),
      value: BigInt(value),
    })),
  );
}

describe.each(["x64", "arm64"] as const)("%s", (architecture) => {
  test("every number that is named like a macro of the system's headers has that macro's value", async () => {
    const macros = await macrosOf(architecture, INCLUDE);
    const copies = [...namedNumbers().filter(({ macro }) => macros.has(macro)), ...abbreviated()];
    expect(copies.map(({ macro }) => macro)).toEqual(
      expect.arrayContaining(["O_APPEND", "SYS_pidfd_open", "RLIMIT_NOFILE", "FS_IOC_GETFLAGS"]),
    );
    const values = await compiledFor(architecture, INCLUDE, new Set(copies.map(({ macro }) => macro)));
    expect(copies.filter(({ macro, value }) => values.get(macro) !== value)).toEqual([]);
  });

  test("O_DIRECT has this architecture's value", async () => {
    const values = await compiledFor(architecture, INCLUDE, ["O_DIRECT"]);
    expect(values.get("O_DIRECT")).toBe(BigInt(O_DIRECT_BY_ARCH[architecture]));
    if (architecture === process.arch) expect(values.get("O_DIRECT")).toBe(BigInt(OpenFlag.O_DIRECT));
  });
});
