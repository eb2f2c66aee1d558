/** A mount's process without the kernel, in the test's own process, driven by path. It can act as if its leases had expired, without the wait. */
import { spyOn } from "bun:test";
import { type OpenedFilesystem, openFilesystem } from "#client/assembly/filesystem/open-filesystem.ts";
import type { Filesystem } from "#client/fs/filesystem.ts";
import { journalBytes } from "#client/fs/journal/journal.ts";
import { FsError } from "#client/fs/posix/errno.ts";
import { type Attr, type Caller, type HandleId, OpenFlag } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { WriteBehind } from "#client/fs/shard/write-behind.ts";
import type { Volume } from "#client/fs/volume.ts";
import { resolveMountConfig } from "#common/config/mount-config.ts";
import { createLogger } from "#common/log.ts";
import { ROOT_INO } from "#common/protocol/limits.ts";
import type { Delta } from "#common/protocol/messages.ts";
import type { TestNode } from "#node/testing/node.ts";

const L1_BYTES = 32 * 1024 * 1024;
const READ_BYTES = 1024 * 1024;

export interface LocalTenant {
  readonly consistency?: "posix" | "cto";
  readonly node: TestNode;
  readonly tenant: string;
  readonly kek: Uint8Array;
  readonly cacheDir: string;
}

export interface OpenFile {
  readonly ino: number;
  readonly handle: HandleId;
}

export async function credentialsOf({ node, tenant, kek }: LocalTenant) {
  return { cluster: "c", tenant, ...(await node.identity(tenant)), kek: new Uint8Array(kek) };
}

export class LocalMount {
  readonly opened: OpenedFilesystem;
  readonly #tenant: LocalTenant;
  readonly #memory: Uint8Array;
  readonly #flush: () => Promise<void>;
  /** Of the following calls. */
  caller: Caller = { uid: 0, gid: 0, pid: 1, umask: 0, onInterrupt: () => {} };
  /** Replaces the sending of each write-behind delta. */
  onBatch: <T>(delta: Delta, send: () => Promise<T>) => Promise<T> = (_delta, send) => send();
  /** Called when a call starts to wait for the batches. */
  onFlush: () => void = () => {};
  #isCutOff = false;
  #reconnected = Promise.withResolvers<void>();

  private constructor(opened: OpenedFilesystem, tenant: LocalTenant, memory: Uint8Array) {
    this.opened = opened;
    this.#tenant = tenant;
    this.#memory = memory;
    const { calls } = opened.client;
    const call = calls.call.bind(calls);
    spyOn(calls, "call").mockImplementation(async (op, request) => {
      if (!("delta" in request) || !request.delta.isBuffered) return await call(op, request);
      if (this.#isCutOff) await this.#reconnected.promise;
      return await this.onBatch(request.delta, () => call(op, request));
    });
    const { namespace } = this.volume;
    const share = namespace.leases.share.bind(namespace.leases);
    namespace.leases.share = (numbers) => (this.#isCutOff ? Promise.resolve() : share(numbers));
    const { shard } = namespace;
    const flush = WriteBehind.prototype.flush.bind(shard.batches);
    this.#flush = flush;
    (shard.batches as WriteBehind).flush = (durable) => {
      this.onFlush();
      return flush(durable);
    };
  }

  static async start(tenant: LocalTenant, memory = new Uint8Array(journalBytes(L1_BYTES))): Promise<LocalMount> {
    const given = {
      data_addr: tenant.node.address,
      tenant: tenant.tenant,
      cache_dir: tenant.cacheDir,
      cache_l1_max: "32M",
      cache_mode: "organic",
      consistency: tenant.consistency ?? "posix",
    };
    const options = Object.entries(given).map(([name, text]) => ({ name: name as keyof typeof given, text, source: name }));
    const opened = await openFilesystem({
      config: resolveMountConfig("/mnt", [options], []),
      credentials: await credentialsOf(tenant),
      log: createLogger("fatal"),
      stop: new AbortController().signal,
      memory,
    });
    return new LocalMount(opened, tenant, memory);
  }

  get fs(): Filesystem {
    return this.opened.filesystem;
  }

  get volume(): Volume {
    return this.opened.volumes.get("default") as Volume;
  }

  /** Batches stay in the mount, and the node lets other mounts go ahead without them. */
  cutOff(): void {
    this.#isCutOff = true;
    this.#reconnected = Promise.withResolvers();
  }

  /** Starts to send the current batch, so that further changes form a second one. */
  startBatch(): void {
    this.#flush().catch(() => undefined);
  }

  /** Resolves when all batches are settled. */
  async reconnect(): Promise<void> {
    this.#isCutOff = false;
    this.volume.namespace.leases.markAllStale();
    this.#reconnected.resolve();
    await this.#flush();
  }

  /** Kills the process, and starts the next one on its journal. */
  async restart(): Promise<LocalMount> {
    const left = new Uint8Array(this.#memory);
    const { client, locks } = this.opened;
    client.node.abandon();
    client.transfer.close().catch(() => undefined);
    locks.close();
    return await LocalMount.start(this.#tenant, left);
  }

  /** @throws FsError ENOENT */
  async stat(path: string): Promise<Attr> {
    let attr: Attr | null = await this.fs.getattr(ROOT_INO);
    for (const name of path.split("/").filter((part) => part !== "")) {
      attr = await this.fs.lookup(attr.ino, name);
      if (attr === null) throw new FsError("ENOENT", path);
    }
    return attr;
  }

  async #split(path: string): Promise<[dir: number, name: string]> {
    const at = path.lastIndexOf("/");
    return [(await this.stat(path.slice(0, at + 1))).ino, path.slice(at + 1)];
  }

  async mkdir(path: string, mode = 0o755): Promise<void> {
    await this.fs.mkdir(this.caller, ...(await this.#split(path)), mode);
  }

  async unlink(path: string): Promise<void> {
    await this.fs.unlink(this.caller, ...(await this.#split(path)));
  }

  async rmdir(path: string): Promise<void> {
    await this.fs.rmdir(this.caller, ...(await this.#split(path)));
  }

  async rename(from: string, to: string): Promise<void> {
    await this.fs.rename(this.caller, ...(await this.#split(from)), ...(await this.#split(to)), 0);
  }

  async link(from: string, to: string): Promise<void> {
    await this.fs.link(this.caller, (await this.stat(from)).ino, ...(await this.#split(to)));
  }

  async chmod(path: string, mode: number): Promise<void> {
    await this.fs.setattr(this.caller, (await this.stat(path)).ino, { mode });
  }

  /** Creates the file if it does not exist. */
  async open(path: string, mode = 0o644): Promise<OpenFile> {
    const [dir, name] = await this.#split(path);
    const found = await this.fs.lookup(dir, name);
    if (found !== null) return { ino: found.ino, handle: (await this.fs.open(this.caller, found.ino, OpenFlag.O_RDWR)).handle };
    const { attr, opened } = await this.fs.create(this.caller, dir, name, mode, OpenFlag.O_RDWR);
    return { ino: attr.ino, handle: opened.handle };
  }

  async write({ ino, handle }: OpenFile, text: string, at: number | "end"): Promise<void> {
    await this.fs.write(this.caller, ino, handle, at === "end" ? 0 : at, Buffer.from(text, "latin1"), at === "end");
  }

  async close({ ino, handle }: OpenFile): Promise<void> {
    try {
      await this.fs.flush(this.caller, ino, handle, "");
    } finally {
      this.fs.release(ino, handle);
    }
  }

  /** Opens, writes and closes. */
  async put(path: string, text: string, at: number | "end" = 0, mode = 0o644): Promise<void> {
    const file = await this.open(path, mode);
    await this.write(file, text, at);
    await this.close(file);
  }

  async read(path: string): Promise<string> {
    const { ino } = await this.stat(path);
    const { handle } = await this.fs.open(this.caller, ino, OpenFlag.O_RDONLY);
    const { size } = await this.fs.getattr(ino);
    let text = "";
    while (text.length < size) {
      const { pieces, release } = await this.fs.read(this.caller, ino, handle, text.length, READ_BYTES);
      text += Buffer.concat(pieces).toString("latin1");
      release?.();
    }
    this.fs.release(ino, handle);
    return text;
  }

  /** "ok", or the errno. */
  async fsync(path: string): Promise<string> {
    const { ino, mode } = await this.stat(path);
    if ((mode & FileType.MASK) === FileType.DIRECTORY) return await outcomeOf(this.fs.fsyncdir(ino));
    const { handle } = await this.fs.open(this.caller, ino, OpenFlag.O_RDONLY);
    return await outcomeOf(this.fs.fsync(this.caller, ino, handle).finally(() => this.fs.release(ino, handle)));
  }

  async list(path: string): Promise<string[]> {
    const { ino } = await this.stat(path);
    const handle = await this.fs.opendir(ino);
    const names: string[] = [];
    for (let offset = 0, count = -1; count !== names.length;) {
      count = names.length;
      await this.fs.readdir(ino, handle, offset, false, (name, _ino, _type, next) => {
        names.push(name);
        offset = next;
        return true;
      });
    }
    this.fs.releasedir(handle);
    return names.filter((name) => name !== "." && name !== "..").sort();
  }

  /** The files below a directory with their content. An empty directory appears as "PATH/". */
  async tree(path: string): Promise<Record<string, string>> {
    const found: Record<string, string> = {};
    for (const name of await this.list(path)) {
      const { mode } = await this.stat(`${path}/${name}`);
      if ((mode & FileType.MASK) !== FileType.DIRECTORY) {
        found[name] = await this.read(`${path}/${name}`);
        continue;
      }
      const below = Object.entries(await this.tree(`${path}/${name}`));
      for (const [rest, text] of below.length === 0 ? [["", ""]] : below) found[`${name}/${rest}`] = text as string;
    }
    return found;
  }
}

export function outcomeOf(call: Promise<unknown>): Promise<string> {
  return call.then(
    () => "ok",
    (error) => (error instanceof FsError ? error.code : Promise.reject(error)),
  );
}
