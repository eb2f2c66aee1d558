/** Reads and cache wipes while a flush is held up, as by an outage or by the recall of a silent mount. */
import { afterAll, beforeAll, expect, spyOn, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { OpenFlag, type ReadResult } from "#client/fs/posix/vfs.ts";
import { TestNode } from "#node/testing/node.ts";
import { LocalMount, type LocalTenant, type OpenFile } from "../support/mount/local-mount.ts";

/** Too large to be stored inline. */
const CHUNK_BYTES = 100_000;

let tenant: LocalTenant;
let a: LocalMount;
let b: LocalMount;
beforeAll(async () => {
  tenant = { node: await TestNode.start(), tenant: "t", kek: randomBytes(32), cacheDir: mkdtempSync(join(tmpdir(), "kiseki-held-")) };
  // With POSIX order, b would wait for the flush.
  const unordered = { ...tenant, consistency: "cto" } as const;
  [a, b] = [await LocalMount.start(unordered), await LocalMount.start(unordered)];
});
afterAll(async () => {
  for (const mount of [a, b]) await mount.opened.close();
  await tenant.node.stop();
  rmSync(tenant.cacheDir, { recursive: true });
});

const textOf = ({ pieces, release }: ReadResult): string => {
  const text = Buffer.concat(pieces).toString("latin1");
  release?.();
  return text;
};

/** Begins an fsync on mount a, and resolves when its commit is about to be sent. The function sends it, and waits for the fsync. */
async function holdFsync({ ino, handle }: OpenFile): Promise<() => Promise<void>> {
  const { shard } = a.volume.namespace;
  const commit = shard.commit.bind(shard);
  const [reached, released] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  spyOn(shard, "commit").mockImplementationOnce(async (...values) => {
    reached.resolve();
    await released.promise;
    return await commit(...values);
  });
  const synced = a.fs.fsync(a.caller, ino, handle);
  await reached.promise;
  return () => {
    released.resolve();
    return synced;
  };
}

test("an append whose commit is delayed is never read behind zeros after another mount's truncate", async () => {
  await b.put("log", "old lines\n");
  const file = await a.open("log");
  await a.write(file, "new line\n", "end");
  const finish = await holdFsync(file);
  await b.fs.setattr(b.caller, file.ino, { size: 0 });
  await b.fsync("log");
  const { namespace } = a.volume;
  const fetch = namespace.fetch.bind(namespace);
  let synced = Promise.resolve();
  // The commit continues only after the read has seen the truncate.
  spyOn(namespace, "fetch").mockImplementationOnce((number) => fetch(number).finally(() => setImmediate(() => (synced = finish()))));
  expect(textOf(await a.fs.read(a.caller, file.ino, file.handle, 0, 100))).toBe("new line\n");
  await synced;
});

test("an uncached read succeeds when a flush uploads another part of its range meanwhile", async () => {
  const [stored, buffered] = ["s".repeat(CHUNK_BYTES), "b".repeat(CHUNK_BYTES)];
  await b.put("data", stored);
  const file = await a.open("data");
  const { handle } = await a.fs.open(a.caller, file.ino, OpenFlag.O_RDONLY | OpenFlag.O_DIRECT);
  await a.write(file, buffered, CHUNK_BYTES);
  const { store } = a.opened.client;
  const pin = store.pin.bind(store);
  let finish = async (): Promise<void> => {};
  spyOn(store, "pin").mockImplementationOnce(async (...values) => {
    finish = await holdFsync(file);
    return await pin(...values);
  });
  expect(textOf(await a.fs.read(a.caller, file.ino, handle, 0, 2 * CHUNK_BYTES))).toBe(stored + buffered);
  await finish();
});

test("a flush keeps the file's stored bytes when the caches are wiped during its upload", async () => {
  const added = "a".repeat(CHUNK_BYTES);
  await b.put("wiped", "stored");
  const file = await a.open("wiped");
  await a.write(file, added, "stored".length);
  const { uploads } = a.opened.writer.buffer;
  const upload = uploads.send.bind(uploads);
  spyOn(uploads, "send").mockImplementationOnce(async (segment) => {
    await a.volume.namespace.leases.wipe();
    return await upload(segment);
  });
  await a.fs.fsync(a.caller, file.ino, file.handle);
  expect(await b.read("wiped")).toBe(`stored${added}`);
});
