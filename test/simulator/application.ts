/** An application on a mount: system calls by path (/NAMESPACE/...), turned into the requests that Linux would send, and recorded in the history. */

import type { UserCommand } from "#client/control/user-commands.ts";
import { FsError } from "#client/fs/posix/errno.ts";
import { type Attr, type Caller, FallocateMode, type LockRequest, OpenFlag, type Vfs } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { StagingRefusal } from "#client/staging/reports.ts";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { MIB, ROOT_INO } from "#common/protocol/limits.ts";
import { messageWithCauses } from "./history.ts";
import type { Mount } from "./mount.ts";
import { type Random, stream } from "./runtime/random.ts";
import { scheduler } from "./runtime/scheduler.ts";
import type { World } from "./world.ts";

/** The largest request of the kernel. A smaller file is read in one request, and so at one moment. */
export const READ_BYTES = MIB;
const END_OF_LOCKS = 2n ** 63n;

/** A system call has failed. */
export class CallError extends Error {
  readonly code: string;
  readonly call: string;
  readonly startedMs: number;

  constructor(call: string, startedMs: number, cause: unknown) {
    const code = cause instanceof FsError ? cause.code : "EIO";
    const why = messageWithCauses(cause);
    super(`${call}: ${code}${why === code ? "" : ` (${why})`}`);
    this.code = code;
    this.call = call.split(" ")[0];
    this.startedMs = startedMs;
  }
}

export interface File {
  readonly path: string;
  readonly ino: number;
  readonly handle: number;
  readonly flags: number;
  /** The kernel's i_size, at which it sends an append. */
  size: number;
}

/** A text in a few characters, for the history. */
export function brief(text: string): string {
  const shown = text.length <= 48 ? text : `${text.slice(0, 20)}…${text.slice(-20)}`;
  return `${text.length} bytes ${JSON.stringify(shown)}`;
}

/** The client's attributes are live objects. */
const snapshot = ({ ino, mode, size }: Attr) => ({ ino, size: Number(size), isDirectory: (mode & FileType.MASK) === FileType.DIRECTORY });
type Stat = ReturnType<typeof snapshot>;

export class Application {
  readonly world: World;
  readonly mount: Mount;
  readonly name: string;
  readonly random: Random;
  /** The call in progress. */
  pending: string | null = null;
  /** Numbers its writes. */
  writes = 0;
  readonly #pid: number;

  constructor(world: World, mount: Mount, name: string) {
    this.world = world;
    this.mount = mount;
    this.name = name;
    this.random = stream(`application ${name}`);
    this.#pid = this.random.integer(2, 2 ** 22);
  }

  toString(): string {
    return `${this.mount.name}/${this.name}`;
  }

  #request<T>(call: (vfs: Vfs, caller: Caller) => MaybePromise<T>): Promise<T> {
    return this.mount.request(this.#pid, call);
  }

  async #call<T>(call: string, work: () => Promise<T>, show: (result: T) => string = () => "ok"): Promise<T> {
    const startedMs = scheduler.nowMs;
    const signal = (): void => {
      for (const listener of this.world.onCall) listener(this.mount, call);
    };
    const note = (outcome: string): void => {
      this.pending = null;
      this.world.history.note(String(this), `${outcome} <${(scheduler.nowMs - startedMs).toFixed(2)} ms>`);
      signal();
    };
    this.pending = call;
    signal();
    try {
      const result = await work();
      note(`${call} = ${show(result)}`);
      return result;
    } catch (cause) {
      const error = new CallError(call, startedMs, cause);
      note(error.message);
      throw error;
    }
  }

  /** After ESTALE, Linux resolves the path again, once. */
  #byPath<T>(call: string, work: () => Promise<T>, show?: (result: T) => string): Promise<T> {
    const again = async (error: unknown): Promise<T> => {
      if (!(error instanceof FsError && error.code === "ESTALE")) throw error;
      await this.#request((vfs) => vfs.expectRetry?.(this.#pid));
      return await work();
    };
    return this.#call(call, () => work().catch(again), show);
  }

  #lookup(parent: number, name: string): Promise<Stat | null> {
    return this.#request(async (vfs) => {
      const attr = await vfs.lookup(parent, name, this.#pid);
      return attr === null ? null : snapshot(attr);
    });
  }

  async #existing(parent: number, name: string): Promise<Stat> {
    const found = await this.#lookup(parent, name);
    if (found === null) throw new FsError("ENOENT");
    return found;
  }

  async #resolve(path: string): Promise<Stat> {
    let found = { ino: ROOT_INO, size: 0, isDirectory: true };
    for (const name of this.mount.pathOf(path).split("/").filter(Boolean)) {
      const parent = found.ino;
      found = await this.mount.locked([parent], () => this.#existing(parent, name));
    }
    return found;
  }

  async #parent(path: string): Promise<[parent: number, name: string]> {
    const at = path.lastIndexOf("/");
    return [(await this.#resolve(path.slice(0, at))).ino, path.slice(at + 1)];
  }

  async #inParent<T>(path: string, work: (parent: number, name: string) => Promise<T>): Promise<T> {
    const [parent, name] = await this.#parent(path);
    return await this.mount.locked([parent], () => work(parent, name));
  }

  stat(path: string): Promise<Stat> {
    return this.#byPath(`stat ${path}`, () => this.#resolve(path), JSON.stringify);
  }

  mkdir(path: string): Promise<void> {
    return this.#byPath(`mkdir ${path}`, () =>
      this.#inParent(path, async (parent, name) => {
        if ((await this.#lookup(parent, name)) !== null) throw new FsError("EEXIST");
        await this.#request((vfs, caller) => vfs.mkdir(caller, parent, name, 0o755));
      }),
    );
  }

  remove(kind: "unlink" | "rmdir", path: string): Promise<void> {
    return this.#byPath(`${kind} ${path}`, () =>
      this.#inParent(path, async (parent, name) => {
        const { ino } = await this.#existing(parent, name);
        await this.mount.locked([ino], () => this.#request((vfs, caller) => vfs[kind](caller, parent, name)));
      }),
    );
  }

  /** Within one directory, or between two of which neither contains the other. */
  rename(from: string, to: string): Promise<void> {
    return this.#byPath(`rename ${from} ${to}`, async () => {
      const [[parent, name], [newParent, newName]] = [await this.#parent(from), await this.#parent(to)];
      await this.mount.locked([parent, newParent], async () => {
        const [source, target] = [await this.#existing(parent, name), await this.#lookup(newParent, newName)];
        if (source.ino === target?.ino) return;
        const inos = target === null ? [source.ino] : [source.ino, target.ino];
        await this.mount.locked(inos, () => this.#request((vfs, caller) => vfs.rename(caller, parent, name, newParent, newName, 0)));
      });
    });
  }

  link(from: string, to: string): Promise<void> {
    return this.#byPath(`link ${from} ${to}`, async () => {
      const { ino } = await this.#resolve(from);
      await this.#inParent(to, async (parent, name) => {
        if ((await this.#lookup(parent, name)) !== null) throw new FsError("EEXIST");
        await this.mount.locked([ino], () => this.#request((vfs, caller) => vfs.link(caller, ino, parent, name)));
      });
    });
  }

  /** Sorted, without "." and "..". */
  list(path: string): Promise<{ name: string; isDirectory: boolean }[]> {
    const list = async () => {
      const { ino } = await this.#resolve(path);
      const handle = await this.#request((vfs) => vfs.opendir(ino));
      const read = async (vfs: Vfs) => {
        const entries: { name: string; isDirectory: boolean }[] = [];
        await vfs.readdir(
          ino,
          handle,
          0,
          false,
          (name, _ino, type) => entries.push({ name, isDirectory: type === FileType.DIRECTORY }) > 0,
        );
        return entries.filter(({ name }) => name !== "." && name !== "..").sort((a, b) => (a.name < b.name ? -1 : 1));
      };
      return await this.mount.locked([ino], () => this.#request(read)).finally(() => this.#request((vfs) => vfs.releasedir(handle)));
    };
    return this.#byPath(`list ${path}`, list, (entries) => `[${entries.map(({ name }) => name)}]`);
  }

  fsyncDirectory(path: string): Promise<void> {
    return this.#byPath(`fsyncdir ${path}`, async () => {
      const { ino } = await this.#resolve(path);
      await this.#request((vfs) => vfs.fsyncdir(ino));
    });
  }

  open(path: string, flags: number): Promise<File> {
    const create = (parent: number, name: string) =>
      this.#request(async (vfs, caller) => {
        const { attr, opened } = await vfs.create(caller, parent, name, 0o644, flags);
        return { path, flags, ino: attr.ino, size: Number(attr.size), handle: opened.handle };
      });
    const open = async (): Promise<File> => {
      const found = await this.#inParent<Stat | File>(path, async (parent, name) => {
        if ((flags & OpenFlag.O_CREAT) === 0) return await this.#existing(parent, name);
        const existing = await this.#lookup(parent, name);
        if (existing !== null && (flags & OpenFlag.O_EXCL) !== 0) throw new FsError("EEXIST");
        return existing ?? (await create(parent, name));
      });
      if ("handle" in found) return found;
      const { ino, size } = found;
      const isTruncating = (flags & OpenFlag.O_TRUNC) !== 0;
      const request = () => this.#request((vfs, caller) => vfs.open(caller, ino, flags & ~OpenFlag.O_CREAT));
      const { handle } = await this.mount.locked(isTruncating ? [ino] : [], request);
      return { path, flags, ino, size: isTruncating ? 0 : size, handle };
    };
    const names = Object.entries(OpenFlag).filter(([name, bit]) => name !== "O_ACCMODE" && (flags & bit) !== 0);
    return this.#byPath(`open ${path} ${names.map(([name]) => name).join("|") || "O_RDONLY"}`, open, ({ ino }) => `inode ${ino}`);
  }

  #onFile<T>(call: string, file: File, request: (vfs: Vfs, caller: Caller) => MaybePromise<T>): Promise<T> {
    return this.#call(call, () => this.mount.locked([file.ino], () => this.#request(request)));
  }

  /** `offset` is ignored for a file opened with O_APPEND. */
  async write(file: File, text: string, offset = 0): Promise<void> {
    const isAppend = (file.flags & OpenFlag.O_APPEND) !== 0;
    const at = isAppend ? file.size : offset;
    await this.#onFile(`write ${file.path} at ${isAppend ? "end" : at}, ${brief(text)}`, file, async (vfs, caller) => {
      const data = Buffer.from(text, "latin1");
      const written = vfs.write(caller, file.ino, file.handle, at, data, isAppend);
      // The request's buffer is used again at once.
      data.fill("?");
      if ((await written) !== text.length) throw new Error("short write");
    });
    file.size = Math.max(file.size, at + text.length);
  }

  /** From the start, in requests of the kernel's size. */
  async writeAll(file: File, text: string): Promise<void> {
    for (let at = 0; at < text.length; at += READ_BYTES) await this.write(file, text.slice(at, at + READ_BYTES), at);
  }

  /** copy_file_range(2). @returns the bytes copied */
  copyRange(from: File, fromOffset: number, to: File, toOffset: number, length: number): Promise<number> {
    return this.#onFile(`copy ${from.path} at ${fromOffset} to ${to.path} at ${toOffset}`, to, (vfs, caller) =>
      vfs.copyFileRange(caller, { ...from, offset: fromOffset }, { ...to, offset: toOffset }, length),
    );
  }

  /** As cp(1) does, and the kernel where chunks cannot be shared. */
  copyFile(from: string, to: string): Promise<void> {
    return this.withFile(from, OpenFlag.O_RDONLY, (source) =>
      this.withFile(to, OpenFlag.O_WRONLY | OpenFlag.O_CREAT | OpenFlag.O_TRUNC, async (target) => {
        try {
          for (let at = 0, count = 1; count > 0; at += count) count = await this.copyRange(source, at, target, at, READ_BYTES);
        } catch (error) {
          if (!(error instanceof CallError && ["EXDEV", "EOPNOTSUPP"].includes(error.code))) throw error;
          await this.writeAll(target, await this.read(source));
        }
      }),
    );
  }

  /** A command such as `kiseki trash restore`, with paths from that directory. */
  command(directory: string, command: UserCommand): Promise<string> {
    const send = async (): Promise<string> => {
      const { ino } = await this.#resolve(directory);
      const request = JSON.stringify({ ...command, proves: true });
      const response = await this.#request((vfs, caller) =>
        this.mount.commands.get(vfs)?.(caller, ino, request, { takeProof: () => true }),
      );
      const { result, error } = JSON.parse(response ?? "{}");
      if (error !== undefined) throw new Error(error);
      return JSON.stringify(result);
    };
    return this.#byPath(`${command.command} ${directory} ${JSON.stringify(command)}`, send, (result) => result);
  }

  /** `kiseki stage`, or `kiseki stage --release`. A dataset that a crash or a wipe has dropped counts as released. */
  staging(action: "stage" | "release", path: string): Promise<void> {
    return this.#call(`${action} ${path}`, () =>
      this.mount.request(this.#pid, async (_vfs, _caller, { client: { staging } }) => {
        if (staging === null) throw new Error("the mount has no pool");
        try {
          await staging[action](this.mount.pathOf(path));
        } catch (error) {
          if (!(action === "release" && error instanceof StagingRefusal && error.code === "not_found")) throw error;
        }
      }),
    );
  }

  /** From `offset` to the end, or at most `length` bytes. */
  read(file: File, offset = 0, length = Number.POSITIVE_INFINITY): Promise<string> {
    const readAt = (at: number) =>
      this.#request(async (vfs, caller) => {
        const { pieces, release } = await vfs.read(caller, file.ino, file.handle, at, Math.min(READ_BYTES, length - (at - offset)));
        const text = Buffer.concat(pieces).toString("latin1");
        release?.();
        return text;
      });
    const read = async (): Promise<string> => {
      // The kernel asks for the size only if the read may pass the end.
      if (offset + length > file.size) await this.#request((vfs) => vfs.getattr(file.ino));
      let text = "";
      for (let at = offset; text.length === at - offset && text.length < length; at += READ_BYTES) text += await readAt(at);
      return text;
    };
    return this.#call(`read ${file.path} from ${offset}`, read, brief);
  }

  async truncate(file: File, size: number): Promise<void> {
    await this.#onFile(`truncate ${file.path} to ${size}`, file, (vfs, caller) => vfs.setattr(caller, file.ino, { size }, file.handle));
    file.size = size;
  }

  punchHole(file: File, offset: number, length: number): Promise<void> {
    const mode = FallocateMode.PUNCH_HOLE | FallocateMode.KEEP_SIZE;
    return this.#onFile(`fallocate ${file.path} hole at ${offset}`, file, (vfs, caller) =>
      vfs.fallocate(caller, file.ino, file.handle, mode, offset, length),
    );
  }

  /** fstat(2). */
  size(file: File): Promise<number> {
    return this.#call(`fstat ${file.path}`, () => this.#request(async (vfs) => Number((await vfs.getattr(file.ino)).size)), String);
  }

  fsync(file: File): Promise<void> {
    return this.#onFile(`fsync ${file.path}`, file, (vfs, caller) => vfs.fsync(caller, file.ino, file.handle, false));
  }

  #lockRequest(file: File, isFlock: boolean, type: LockRequest["type"]): LockRequest {
    return { isFlock, type, start: 0, end: END_OF_LOCKS, owner: isFlock ? `file-${file.handle}` : this.name, pid: this.#pid };
  }

  /** Of the whole file. */
  lock(file: File, kind: "flock" | "fcntl", type: LockRequest["type"], waits = true): Promise<void> {
    const lock = this.#lockRequest(file, kind === "flock", type);
    return this.#call(`lock ${file.path} ${kind} ${type}${waits ? "" : " nowait"}`, async () => {
      await this.#request((vfs, caller) => vfs.setLock?.(caller, file.ino, file.handle, lock, waits && type !== "unlock"));
    });
  }

  close(file: File): Promise<void> {
    const { ino, handle } = file;
    const flush = () => this.#request((vfs, caller) => vfs.flush(caller, ino, handle, this.name));
    return this.#call(`close ${file.path}`, () =>
      this.mount.locked([ino], flush).finally(() => this.#request((vfs) => vfs.release(ino, handle))),
    );
  }

  /** Opens the file, and closes it whatever `work` does. */
  async withFile<T>(path: string, flags: number, work: (file: File) => Promise<T>): Promise<T> {
    const file = await this.open(path, flags);
    const result = await work(file).catch(async (error: unknown) => {
      await this.close(file).catch(() => {});
      throw error;
    });
    await this.close(file);
    return result;
  }

  readFile(path: string, length?: number): Promise<string> {
    return this.withFile(path, OpenFlag.O_RDONLY, (file) => this.read(file, 0, length));
  }

  /** Creates or replaces the content. */
  writeFile(path: string, text: string, { fsync = false, flags = OpenFlag.O_TRUNC as number } = {}): Promise<void> {
    return this.withFile(path, OpenFlag.O_WRONLY | OpenFlag.O_CREAT | flags, async (file) => {
      await (text.length > READ_BYTES ? this.writeAll(file, text) : this.write(file, text));
      if (fsync) await this.fsync(file);
    });
  }
}
