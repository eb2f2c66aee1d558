/** For tests: a mount's Filesystem in this process, without a kernel and without caches. */
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import type { BlockArena } from "#client/cache/memory/block-arena.ts";
import type { Filesystem } from "#client/fs/filesystem.ts";
import { journalBytes } from "#client/fs/journal/journal.ts";
import { type Caller, type HandleId, OpenFlag } from "#client/fs/posix/vfs.ts";
import { resolveMountConfig } from "#common/config/mount-config.ts";
import { createLogger } from "#common/log.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import type { TestNode } from "#node/testing/node.ts";
import { type OpenedFilesystem, openFilesystem } from "../filesystem/open-filesystem.ts";

export const ROOT = 1;
const L1_BYTES = 32 * 1024 * 1024;

/** Each user has one thread, and one group of the same number. */
export function caller(uid = 0): Caller {
  return { uid, gid: uid, pid: uid + 1, umask: 0, onInterrupt: () => {} };
}

interface Settings {
  readonly node: TestNode;
  readonly tenant: string;
  readonly kek: Uint8Array;
  readonly options: Readonly<Record<string, string>>;
}

export class TestFilesystem {
  /** The operations that the mount has sent to the node since it was opened. */
  readonly requests: string[] = [];
  /** The keys of the mount's `get` requests. */
  recordsRequested = 0;
  /** The snapshots in all responses to the mount's `snapshotList` requests. */
  snapshotsReceived = 0;
  readonly #settings: Settings;
  readonly #opened: OpenedFilesystem;
  readonly #memory: Uint8Array;

  private constructor(settings: Settings, opened: OpenedFilesystem, memory: Uint8Array) {
    this.#settings = settings;
    this.#opened = opened;
    this.#memory = memory;
    const { node } = opened.client;
    const call = node.call.bind(node);
    node.call = (op, ...rest) => {
      this.requests.push(op);
      if (op === "get") this.recordsRequested += rest[0].keys.length;
      if (op !== "snapshotList") return call(op, ...rest);
      return call(op, ...rest).then((result) => {
        this.snapshotsReceived += result.response.snapshots.length;
        return result;
      });
    };
  }

  /** Two mounts of a new tenant. */
  static async pair(node: TestNode, options: Settings["options"] = {}): Promise<[TestFilesystem, TestFilesystem]> {
    const settings = { node, tenant: `t-${randomBytes(4).toHex()}`, kek: randomBytes(32), options };
    return [await TestFilesystem.#open(settings), await TestFilesystem.#open(settings)];
  }

  static async #open(settings: Settings, memory: Uint8Array = new Uint8Array(journalBytes(L1_BYTES))): Promise<TestFilesystem> {
    const { node, tenant, kek } = settings;
    const given = { data_addr: node.address, tenant, cache_mode: "bypass", cache_dir: join(node.dataDir, "cache"), cache_l1_max: "32M" };
    const options = Object.entries({ ...given, ...settings.options }).map(([name, text]) => ({
      name: name as keyof typeof given,
      text,
      source: name,
    }));
    const opened = await openFilesystem({
      config: resolveMountConfig("/mnt", [options], []),
      credentials: { cluster: "c", tenant, ...(await node.identity(tenant)), kek: new Uint8Array(kek) },
      log: createLogger("fatal"),
      stop: new AbortController().signal,
      memory,
    });
    return new TestFilesystem(settings, opened, memory);
  }

  /** A further mount of the same tenant. */
  another(): Promise<TestFilesystem> {
    return TestFilesystem.#open(this.#settings);
  }

  get fs(): Filesystem {
    return this.#opened.filesystem;
  }

  get node(): NodeClient {
    return this.#opened.client.node;
  }

  get arena(): BlockArena {
    return this.#opened.client.arena;
  }

  get tenant(): string {
    return this.#settings.tenant;
  }

  get sessionId(): Uint8Array {
    return this.#opened.client.sessionId;
  }

  /** Creates a file, and returns its inode number. */
  async put(directory: number, name: string, text: string, uid = 0, mode = 0o644): Promise<number> {
    const { attr, opened } = await this.fs.create(caller(uid), directory, name, mode, OpenFlag.O_RDWR | OpenFlag.O_EXCL);
    await this.fs.write(caller(uid), attr.ino, opened.handle, 0, Buffer.from(text, "latin1"), false);
    await this.fs.fsync(caller(uid), attr.ino, opened.handle);
    this.fs.release(attr.ino, opened.handle);
    return attr.ino;
  }

  /** Up to 1 MiB of a file. */
  async read(ino: number, handle: HandleId): Promise<string> {
    const { pieces, release } = await this.fs.read(caller(), ino, handle, 0, 1024 * 1024);
    const text = Buffer.concat(pieces).toString("latin1");
    release?.();
    return text;
  }

  /** Simulates a crash. Returns the memory that the supervisor would keep. */
  kill(): Uint8Array {
    const { client, locks } = this.#opened;
    client.node.abandon();
    client.transfer.close().catch(() => undefined);
    locks.close();
    return new Uint8Array(this.#memory);
  }

  restart(memory: Uint8Array): Promise<TestFilesystem> {
    return TestFilesystem.#open(this.#settings, memory);
  }

  end(): Promise<void> {
    return this.#opened.close();
  }
}
