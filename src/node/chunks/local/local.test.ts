// @needs root, fincore
import { expect, spyOn, test } from "bun:test";
import { closeSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, truncateSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { CHUNK_HEADER_BYTES, CHUNK_MAX_BYTES, SEALED_CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import { takeBuffer } from "#common/transport/buffer-pool.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { DiskShare } from "#node/disk/disk-share.ts";
import { PLAIN_NAMES } from "../chunk-names.ts";
import { chunkStoreConformance, codeOf } from "../testing/conformance.ts";
import { trailerOf } from "../trailer.ts";
import { ChunkWriter } from "./chunk-writer.ts";
import { LocalChunkStore } from "./local.ts";
import { LocalChunkStores } from "./local-stores.ts";
import { OpenFiles } from "./open-files.ts";

function makeStore(): { directory: string; open: () => LocalChunkStore } {
  const directory = mkdtempSync(join(tmpdir(), "kiseki-chunks-"));
  return { directory, open: () => new LocalChunkStore(join(directory, "chunks"), join(directory, "tmp")) };
}

chunkStoreConformance("local", () => {
  const { directory, open } = makeStore();
  const openShared = () => new LocalChunkStore(join(directory, "chunks"), join(directory, "tmp"), { names: { ...PLAIN_NAMES } });
  return { open, openShared, destroy: () => rmSync(directory, { recursive: true }) };
});

const ID = new Uint8Array(32).fill(0xab);
const PATH = join("chunks", "ab", "ab".repeat(32));

test("a modified or truncated file is corrupt, and a new put repairs it", async () => {
  const { directory, open } = makeStore();
  const store = open();
  const body = new Uint8Array(1_000).fill(5);
  await store.put(ID, body);
  const file = readFileSync(join(directory, PATH));
  file[500] = 6;
  writeFileSync(join(directory, PATH), file);
  await expect(store.get(ID, 0, SEALED_CHUNK_MAX_BYTES)).rejects.toMatchObject({ code: "damaged" });
  expect(await store.verify(ID)).toContain("checksum");
  expect(await codeOf(store.put(ID, body, false, undefined, { isReferenced: () => false }))).toBe("not_authorized");
  expect(await store.put(ID, body)).toEqual({ existed: false });
  expect(await store.verify(ID)).toBeNull();
  truncateSync(join(directory, PATH), 3);
  expect(await store.verify(ID)).toContain("truncated");
  expect(await store.put(ID, body)).toEqual({ existed: false });
  expect(await store.verify(ID)).toBeNull();
  rmSync(directory, { recursive: true });
});

test.each([0, 1, 4_088, 4_089, 4_095])(
  "a directly written chunk with %i bytes in its last block ends at its trailer",
  async (tailBytes) => {
    const { directory, open } = makeStore();
    const body = takeBuffer(CHUNK_MAX_BYTES / 2 + tailBytes);
    for (let at = 0; at < body.length; at++) body[at] = at % 251;
    await open().put(ID, body);
    expect(readFileSync(join(directory, PATH)).equals(Buffer.concat([body, trailerOf(body)]))).toBeTrue();
    rmSync(directory, { recursive: true });
  },
);

test.each([40_000, 110_000, CHUNK_MAX_BYTES / 4])("a chunk of %i bytes enters the page cache at its second read", async (bytes) => {
  // /tmp may be in memory.
  const directory = mkdtempSync("/var/tmp/kiseki-chunks-");
  const store = new LocalChunkStore(join(directory, "chunks"), join(directory, "tmp"));
  const body = new Uint8Array(bytes).map((_, at) => at % 251);
  await store.put(ID, body);
  const path = join(directory, PATH);
  expect(Bun.spawnSync(["dd", `of=${path}`, "oflag=nocache", "conv=notrunc,fdatasync", "count=0"]).exitCode).toBe(0);
  const isCached = () => Number.parseInt(Bun.spawnSync(["fincore", "--noheadings", "--output", "PAGES", path]).stdout.toString(), 10) > 0;
  const cached = [isCached()];
  for (let i = 0; i < 2; i++) {
    // The read skips the header, as a mount does, which knows it.
    const part = await store.get(ID, CHUNK_HEADER_BYTES, SEALED_CHUNK_MAX_BYTES);
    expect(Buffer.from(body.subarray(CHUNK_HEADER_BYTES)).equals(part.bytes)).toBeTrue();
    cached.push(isCached());
  }
  rmSync(directory, { recursive: true });
  expect(cached).toEqual([false, false, true]);
});

test("sendfile gets a chunk from its second read on, and only a sample while the page cache keeps none", async () => {
  const directory = mkdtempSync("/var/tmp/kiseki-chunks-");
  const store = new LocalChunkStore(join(directory, "chunks"), join(directory, "tmp"));
  const ids = Array.from({ length: 32 }, (_, n) => new Uint8Array(32).fill(n));
  await Promise.all(ids.map((id) => store.put(id, new Uint8Array(40_000))));
  using direct = spyOn(OpenFiles.prototype, "readDirect");
  const pass = async () => {
    direct.mockClear();
    let sent = 0;
    for (const id of ids) {
      const part = await store.openPart(id, CHUNK_HEADER_BYTES, SEALED_CHUNK_MAX_BYTES);
      if (part === null) await store.get(id, CHUNK_HEADER_BYTES, SEALED_CHUNK_MAX_BYTES);
      else closeSync(part.fd);
      sent += Number(part !== null);
    }
    return { direct: direct.mock.calls.length, sent };
  };
  expect(await pass()).toEqual({ direct: 32, sent: 0 });
  expect(await pass()).toEqual({ direct: 0, sent: 32 });
  using _evicted = spyOn(OpenFiles.prototype, "readCached").mockReturnValue(0);
  for (let i = 0; i < 3; i++) await pass();
  expect(await pass()).toEqual({ direct: 30, sent: 2 });
  store.close();
  rmSync(directory, { recursive: true });
});

test.skipIf(process.getuid?.() !== 0)("on a filesystem without RWF_NOWAIT, every read after the first uses the page cache", async () => {
  const directory = mkdtempSync("/var/tmp/kiseki-chunks-");
  const script = "mkdir l u w m && mount -t overlay -o lowerdir=l,upperdir=u,workdir=w none m";
  expect(Bun.spawnSync(["sh", "-c", script], { cwd: directory }).exitCode).toBe(0);
  const store = new LocalChunkStore(join(directory, "m/chunks"), join(directory, "m/tmp"));
  try {
    const ids = Array.from({ length: 100 }, (_, n) => new Uint8Array(32).fill(n));
    await Promise.all(ids.map((id) => store.put(id, new Uint8Array(40_000))));
    using direct = spyOn(OpenFiles.prototype, "readDirect");
    for (let pass = 0; pass < 5; pass++) for (const id of ids) await store.get(id, 0, SEALED_CHUNK_MAX_BYTES);
    expect(direct).toHaveBeenCalledTimes(ids.length);
  } finally {
    store.close();
    Bun.spawnSync(["umount", "-l", join(directory, "m")]);
    rmSync(directory, { recursive: true });
  }
});

test("[NODE-5] a tenant has more than 4 small writes in flight only while it is alone, and never more than 4 whole chunks", async () => {
  const directory = mkdtempSync(join(tmpdir(), "kiseki-chunks-"));
  const disk = new DiskShare();
  using isAlone = spyOn(disk, "isAlone");
  const store = new LocalChunkStores(new DataDirectory(directory), undefined, disk).of("t");
  let chunks = 0;
  const inFlight = async (count: number, bytes: number): Promise<number> => {
    const gate = Promise.withResolvers<boolean>();
    using write = spyOn(ChunkWriter.prototype, "write").mockReturnValue(gate.promise);
    const body = new Uint8Array(bytes);
    const puts = Array.from({ length: count }, () => store.put(new Uint8Array(32).fill(chunks++), body));
    await Bun.sleep(0);
    const started = write.mock.calls.length;
    gate.resolve(true);
    await Promise.all(puts);
    return started;
  };
  isAlone.mockReturnValue(true);
  expect([await inFlight(40, 110_000), await inFlight(8, CHUNK_MAX_BYTES)]).toEqual([28, 4]);
  isAlone.mockReturnValue(false);
  expect(await inFlight(40, 110_000)).toBe(4);
  rmSync(directory, { recursive: true });
});

test("a chunk half written before a restart is never visible, and is deleted", async () => {
  const { directory, open } = makeStore();
  open();
  writeFileSync(join(directory, "tmp", "123-0"), new Uint8Array(100));
  const store = open();
  expect(readdirSync(join(directory, "tmp"))).toEqual([]);
  expect(await store.exists(ID)).toBeFalse();
  rmSync(directory, { recursive: true });
});

test("a failed deletion may still take effect, but one that found no chunk cannot", async () => {
  const directory = mkdtempSync(join(tmpdir(), "kiseki-chunks-"));
  const ends: boolean[] = [];
  const names = { ...PLAIN_NAMES, beginDeletion: () => (unsettled: ReadonlyMap<string, number>) => void ends.push(unsettled.size === 0) };
  const store = new LocalChunkStore(join(directory, "chunks"), join(directory, "tmp"), { names });
  // A directory, so that unlink fails.
  mkdirSync(join(directory, PATH), { recursive: true });
  await expect(store.delete(ID, () => false)).rejects.toThrow();
  expect(ends).toEqual([false]);
  const removed = store.delete(ID, () => {
    rmSync(join(directory, PATH), { recursive: true });
    return false;
  });
  expect(await removed).toBeFalse();
  expect(ends).toEqual([false, true]);
  rmSync(directory, { recursive: true });
});

test("a small chunk does not wait for large ones that are written in pieces, even of its own tenant", async () => {
  const directory = mkdtempSync(join(tmpdir(), "kiseki-chunks-"));
  const disk = new DiskShare();
  const store = new LocalChunkStores(new DataDirectory(directory), undefined, disk).of("heavy");
  using _ = spyOn(disk, "isAlone").mockReturnValue(false);
  // All further pieces queue behind this one.
  const firstPiece = Promise.withResolvers<void>();
  void disk.tenant("heavy").piece(() => firstPiece.promise);
  const order: string[] = [];
  const put = (n: number, bytes: number, name: string) =>
    store.put(new Uint8Array(32).fill(n), new Uint8Array(bytes)).then(() => order.push(name));
  const large = Array.from({ length: 6 }, (_, n) => put(n, CHUNK_MAX_BYTES, "large"));
  await put(100, 1_000, "small");
  expect(order).toEqual(["small"]);
  firstPiece.resolve();
  await Promise.all(large);
  rmSync(directory, { recursive: true });
});
