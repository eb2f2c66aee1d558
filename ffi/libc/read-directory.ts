/** Lists large directories. The runtime's own opendir reads the whole directory into memory. */
import { dlopen } from "bun:ffi";
import { LibcError } from "./errors.ts";
import { errno } from "./libc.ts";

/** Offsets in struct dirent64, see getdents(2). */
const D_TYPE = 18;
const D_NAME = 19;
const DIRENT_BYTES = 280;
/** dirent.h */
const DT_UNKNOWN = 0;
const DT_DIR = 4;
const DT_REG = 8;

const { symbols } = dlopen("libc.so.6", {
  opendir: { args: ["buffer"], returns: "ptr" },
  // Unlike readdir64, it tells an error from the end of the directory without errno.
  readdir64_r: { args: ["ptr", "buffer", "buffer"], returns: "int" },
  closedir: { args: ["ptr"], returns: "int" },
});

export interface DirectoryEntry {
  readonly name: string;
  /** The entry's file type. "unknown": the filesystem does not tell, so the caller must stat it. */
  readonly type: "file" | "directory" | "other" | "unknown";
}

const TYPES: Readonly<Record<number, DirectoryEntry["type"]>> = { [DT_UNKNOWN]: "unknown", [DT_DIR]: "directory", [DT_REG]: "file" };

/** The entries of a directory, without "." and "..". Entries may be deleted meanwhile. @throws LibcError */
export function* readDirectory(path: string): Generator<DirectoryEntry> {
  const directory = symbols.opendir(Buffer.from(`${path}\0`));
  if (directory === null) throw new LibcError("opendir", errno());
  const entry = Buffer.alloc(DIRENT_BYTES);
  const found = new BigUint64Array(1);
  try {
    while (true) {
      const error = symbols.readdir64_r(directory, entry, found);
      if (error !== 0) throw new LibcError("readdir", error);
      if (found[0] === 0n) return;
      const name = entry.toString("utf8", D_NAME, entry.indexOf(0, D_NAME));
      if (name !== "." && name !== "..") yield { name, type: TYPES[entry.readUInt8(D_TYPE)] ?? "other" };
    }
  } finally {
    symbols.closedir(directory);
  }
}
