/** The content paths of mount A, on a real node, while mount B changes the same files. */
import { afterAll, beforeAll, expect, spyOn, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { LocalMount, type OpenFile } from "#test/support/mount/local-mount.ts";
import { StalePages } from "../inodes/page-bases.ts";
import { Losses } from "../journal/losses.ts";
import { OpenFlag } from "../posix/vfs.ts";
import { EXPIRED } from "../shard/guarded-calls.ts";
import { FileWriter } from "../write/file-writer.ts";

const TIMEOUT_MS = 30_000;

let node: TestNode;
let a: LocalMount;
let b: LocalMount;

beforeAll(async () => {
  node = await TestNode.start();
  const tenant = { node, tenant: "t", kek: randomBytes(32), cacheDir: join(node.dataDir, "cache") };
  [a, b] = [await LocalMount.start(tenant), await LocalMount.start(tenant)];
});

afterAll(async () => {
  for (const mount of [a, b]) await mount.opened.close();
  await node.stop();
});

test(
  "copy_file_range copies no zeros from beyond the end of a source that is truncated during the call",
  async () => {
    await b.put("source", "S".repeat(MIB));
    await b.fs.syncAll();
    const [source, target] = [await a.open("source"), await a.open("target")];
    const { namespace } = a.volume;
    namespace.peek(namespace.numberOf(source.ino))?.forgetMemory();
    const regions = namespace.shard.firstRegions.bind(namespace.shard);
    using _ = spyOn(namespace.shard, "firstRegions").mockImplementationOnce(async (...args) => {
      await b.fs.setattr(b.caller, source.ino, { size: 3 });
      await b.fs.syncAll();
      return await regions(...args);
    });
    expect(await a.fs.copyFileRange(a.caller, { ...source, offset: 0 }, { ...target, offset: 0 }, MIB)).toBe(3);
    for (const file of [source, target]) await a.close(file);
    expect(await a.read("target")).toBe("SSS");
  },
  TIMEOUT_MS,
);

test(
  "background flushes that keep failing log one warning, not one for each file and attempt",
  async () => {
    const warnings: string[] = [];
    const { store, calls } = a.opened.client;
    const { namespace } = a.volume;
    const writer = new FileWriter(store, {
      calls,
      log: { warn: (_fields, message) => void warnings.push(message) },
      journal: null,
      losses: new Losses(),
    });
    const names = ["x", "y", "z"];
    for (const name of names) await a.put(name, "");
    using flush = spyOn(writer, "flush").mockImplementation(() => Promise.reject(EXPIRED));
    for (const name of names) {
      const inode = await namespace.get(namespace.numberOf((await a.stat(name)).ino));
      await writer.write(namespace, inode, a.caller, 0, Buffer.from(name), false);
      inode.content.dirtySinceMs = Number.NEGATIVE_INFINITY;
    }
    await until(() => flush.mock.calls.length > names.length, "a second attempt");
    writer.discardAll();
    writer.close();
    expect(warnings).toHaveLength(1);
  },
  TIMEOUT_MS,
);

test(
  "a write-only descriptor, which cannot be mapped, keeps no page bases",
  async () => {
    await a.put("log", "A ");
    const { ino } = await a.stat("log");
    const tracksBases = async (flags: number): Promise<boolean> => {
      using remember = spyOn(StalePages.prototype, "remember");
      const { handle } = await a.fs.open(a.caller, ino, flags);
      await a.read("log");
      a.volume.namespace.peek(ino)?.forgetMemory();
      a.fs.release(ino, handle);
      return remember.mock.calls.length > 0;
    };
    expect([await tracksBases(OpenFlag.O_WRONLY), await tracksBases(OpenFlag.O_RDWR)]).toEqual([false, true]);
  },
  TIMEOUT_MS,
);

/** Content that is too long to be stored inline. */
const START = "S".repeat(MIB / 2);

/** Reads the file in one request. `meanwhile` runs while that read waits for a chunk. Returns the text after START. */
async function readAround({ ino, handle }: OpenFile, meanwhile: () => Promise<unknown>): Promise<string> {
  const { store } = a.opened.client;
  store.wipe();
  const pin = store.pin.bind(store);
  using _ = spyOn(store, "pin").mockImplementationOnce(async (...args) => {
    await meanwhile();
    return await pin(...args);
  });
  const { pieces, release } = await a.fs.read(a.caller, ino, handle, 0, MIB);
  const text = Buffer.concat(pieces).toString().slice(START.length);
  release?.();
  return text;
}

test(
  "[BUFFER-5] a read includes the mount's closed append that a rebase moves during the read",
  async () => {
    await a.put("rebased", START);
    await a.fs.syncAll();
    a.cutOff();
    await a.put("rebased", "A ", "end");
    const file = await a.open("rebased");
    const text = await readAround(file, async () => {
      await b.put("rebased", "B ", "end");
      await b.fs.syncAll();
      await a.reconnect();
    });
    await a.close(file);
    expect(text).toBe("B A ");
  },
  TIMEOUT_MS,
);

test(
  "[WRITE-6] a read includes the mount's provisional append that a flush moves during the read",
  async () => {
    await b.put("moved", START);
    await b.fs.syncAll();
    const file = await a.open("moved");
    await a.write(file, "A ", "end");
    // The flushes for the read and for the recall fail.
    const fail = () => Promise.reject(EXPIRED);
    using _ = spyOn(FileWriter.prototype, "flush").mockImplementationOnce(fail).mockImplementationOnce(fail);
    const text = await readAround(file, async () => {
      await b.put("moved", "B ", "end");
      await b.fs.syncAll();
      await a.fs.fsync(a.caller, file.ino, file.handle);
    });
    await a.close(file);
    expect(text).toBe("B A ");
  },
  TIMEOUT_MS,
);

test("inline bytes keep their places when an overwrite splits them and an append moves them into a chunk", async () => {
  const [first, more] = [randomBytes(10_000).toHex(), randomBytes(10_000).toHex()];
  await b.put("grown", first);
  const file = await a.open("grown");
  await a.write(file, "new", 100);
  await a.write(file, more, first.length);
  await a.close(file);
  expect(await b.read("grown")).toBe(`${first.slice(0, 100)}new${first.slice(103)}${more}`);
});

test("[SHARE-4] a create opens its file although another mount deletes it before the response arrives", async () => {
  const { shard } = a.volume.namespace;
  // Mount B's lease keeps A from buffering the create.
  await b.mkdir("overtaken");
  const directory = await a.stat("overtaken");
  await b.list("overtaken");
  const commit = shard.commit.bind(shard);
  const spy = spyOn(shard, "commit").mockImplementationOnce(async (change) => {
    const result = await commit(change);
    await b.chmod("overtaken/file", 0o600);
    await b.unlink("overtaken/file");
    await b.fs.syncAll();
    return { ...result, leased: [] };
  });
  try {
    const file = await a.open("overtaken/file");
    await a.write(file, "still usable", 0);
    expect([(await a.fs.getattr(file.ino)).nlink, await a.fs.lookup(directory.ino, "file")]).toEqual([0, null]);
    await a.close(file);
  } finally {
    spy.mockRestore();
  }
});
