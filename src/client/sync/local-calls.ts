/** The blocking calls of a local tree, which run on the main thread or in a Worker. Paths have one character for each byte. */
import * as fs from "node:fs";
import * as libc from "#ffi/libc/inodes.ts";

function bytes(path: string): Buffer {
  return Buffer.from(path, "latin1");
}

const LOCAL_CALLS = {
  stat: libc.statAt,
  entries: libc.nextEntries,
  readlink: libc.linkTarget,
  mknod: libc.mknodAt,
  setTimes: libc.setTimes,
  xattrNames: libc.xattrNames,
  xattrValue: libc.xattrValue,
  changeXattr: libc.changeXattr,
  seek: libc.seek,
  syncfs: libc.syncFilesystem,
  evictPages: libc.evictPages,
  open: (path: string, flags: number, mode: number): number => fs.openSync(bytes(path), flags, mode),
  close: (fd: number): void => fs.closeSync(fd),
  mkdir: (path: string, mode: number): void => void fs.mkdirSync(bytes(path), mode),
  symlink: (target: string, path: string): void => fs.symlinkSync(bytes(target), bytes(path)),
  link: (existing: string, path: string): void => fs.linkSync(bytes(existing), bytes(path)),
  rename: (path: string, newPath: string): void => fs.renameSync(bytes(path), bytes(newPath)),
  unlink: (path: string): void => fs.unlinkSync(bytes(path)),
  rmdir: (path: string): void => fs.rmdirSync(bytes(path)),
  chown: (path: string, uid: number, gid: number): void => fs.chownSync(bytes(path), uid, gid),
  chmod: (path: string, mode: number): void => fs.chmodSync(bytes(path), mode),
  truncate: (fd: number, size: number): void => fs.ftruncateSync(fd, size),
  statfs: (path: string): Pick<fs.StatsFs, "bsize" | "bfree" | "bavail" | "files" | "ffree"> => {
    const { bsize, bfree, bavail, files, ffree } = fs.statfsSync(path);
    return { bsize, bfree, bavail, files, ffree };
  },
  fsync: (fd: number): void => fs.fsyncSync(fd),
  /** A read is short only at the end of the file. */
  read: (fd: number, offset: number, into: Uint8Array): number => {
    let done = 0;
    for (let count = -1; count !== 0 && done < into.length; done += count)
      count = fs.readSync(fd, into, done, into.length - done, offset + done);
    return done;
  },
  write: (fd: number, offset: number, data: Uint8Array): void => {
    for (let done = 0; done < data.length;) done += fs.writeSync(fd, data, done, data.length - done, offset + done);
  },
};

export type CallName = keyof typeof LOCAL_CALLS;
export type ArgumentsOf<N extends CallName> = Parameters<(typeof LOCAL_CALLS)[N]>;
export type ResultOf<N extends CallName> = ReturnType<(typeof LOCAL_CALLS)[N]>;

export function callHere<N extends CallName>(name: N, args: ArgumentsOf<N>): ResultOf<N> {
  return Reflect.apply(LOCAL_CALLS[name], undefined, args);
}
