/** Lists large directories. The runtime's own opendir reads the whole directory into memory. */
import { CString, dlopen, read } from "bun:ffi";
import { LibcError } from "./errors.ts";
import { errno } from "./libc.ts";

/** Offsets in struct dirent64, see getdents(2). */
const D_TYPE = 18;
const D_NAME = 19;
/** dirent.h */
const DT_UNKNOWN = 0;
const DT_DIR = 4;
const DT_REG = 8;

const { symbols } = dlopen("libc.so.6", {
  opendir: { args: ["buffer"], returns: "ptr" },
  readdir64: { args: ["ptr"], returns: "ptr" },
  closedir: { args: ["ptr"], returns: "int" },
});

export interface DirectoryEntry {
  readonly name: string;
  /** "unknown": the filesystem does not tell, so the caller must stat it. */
  readonly type: "file" | "directory" | "other" | "unknown";
}

const TYPES: Readonly<Record<number, DirectoryEntry["type"]>> = { [DT_UNKNOWN]: "unknown", [DT_DIR]: "directory", [DT_REG]: "file" };

/** The entries of a directory, without "." and "..". Entries may be deleted meanwhile. A read error ends it. @throws LibcError */
export function* readDirectory(path: string): Generator<DirectoryEntry> {
  const directory = symbols.opendir(Buffer.from(`${path}\0`));
  if (directory === null) throw new LibcError("opendir", errno());
  try {
    for (let entry = symbols.readdir64(directory); entry !== null; entry = symbols.readdir64(directory)) {
      const name = new CString(entry, D_NAME).toString();
      if (name !== "." && name !== "..") yield { name, type: TYPES[read.u8(entry, D_TYPE)] ?? "other" };
    }
  } finally {
    symbols.closedir(directory);
  }
}
