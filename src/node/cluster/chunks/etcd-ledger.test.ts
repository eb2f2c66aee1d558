/** Deletions that reach the store long after a failover of the tenant. */
import { afterAll, describe, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { NodeError } from "#common/protocol/errors.ts";
import type { ChunkNames } from "#node/chunks/chunk-names.ts";
import { BATCH_CHUNKS_MAX, type ChunkStore } from "#node/chunks/chunk-store.ts";
import { DeletionFence } from "#node/chunks/fence/deletion-fence.ts";
import { DeletionNotices } from "#node/chunks/fence/deletion-notices.ts";
import { LocalChunkStore } from "#node/chunks/local/local.ts";
import { ObjectChunkStore } from "#node/chunks/objects/object-chunk-store.ts";
import type { BatchDeletion, DeletionAttempts } from "#node/chunks/objects/object-directory.ts";
import { UNKNOWN_SPACE } from "#node/chunks/objects/object-place.ts";
import { directoryRecords } from "#node/chunks/store-records.ts";
import { MemoryObjects } from "#node/chunks/testing/memory-objects.ts";
import { until } from "#test/support/deadline.ts";
import type { Change } from "../etcd/messages.ts";
import { etcdLedger } from "./etcd-ledger.ts";

const CHUNK = new Uint8Array(32).fill(0xab);
const BODY = new Uint8Array(1_000).fill(7);

/** The nodes' view of etcd. Only the newest owner's changes are accepted. */
class Cluster {
  readonly #values = new Map<string, string>();
  #owner: { ended: boolean } | null = null;
  revision = 0;
  hasSpace = true;

  text(key: string): string | null {
    return this.#values.get(key) ?? null;
  }

  marks(): string[] {
    return [...this.#values.keys()].flatMap((key) => (key.startsWith("deleting/t/") ? [key.slice("deleting/t/".length)] : []));
  }

  async startOwning(isReferenced = false): Promise<DeletionFence> {
    if (this.#owner !== null) this.#owner.ended = true;
    const log = {
      ended: false,
      revision: 0,
      requireSpace: (): void => {
        if (!this.hasSpace) throw new NodeError("no_space", "no space");
      },
      pushAll: (changes: readonly Change[]): void => {
        // The real log defers removals while etcd is full.
        if (log.ended || !this.hasSpace) return;
        for (const change of changes) {
          if ("put" in change) this.#values.set(change.put, String(change.value));
          else this.#values.delete(change.remove);
        }
        log.revision = ++this.revision;
      },
      barrier: () => (log.ended ? null : Bun.sleep(1)),
    };
    this.#owner = log;
    const etcd = { list: async (start: string) => ({ values: this.marks().map((id) => ({ key: start + id })), revision: this.revision }) };
    const fence = new DeletionFence(
      etcdLedger({ etcd, prefix: "", state: this, tenant: "t", log }),
      new DeletionNotices(directoryRecords(directory), "t"),
    );
    await fence.open({ isReferenced: async () => isReferenced, renamed: () => undefined });
    return fence;
  }
}

/** Deletions reach the objects when `late` resolves. */
class LateObjects extends MemoryObjects {
  late: Promise<void> = Promise.resolve();
  reportsDeletions = true;

  override async delete(name: string, attempts?: DeletionAttempts): Promise<void> {
    if ((await attempts?.begin()) === false) throw new Error("not wanted");
    const done = this.late.then(() => super.delete(name));
    if (this.reportsDeletions) await done.then(() => attempts?.ended(0));
  }

  /** The first half of a batch is deleted at once. */
  override async deleteBatch(names: readonly string[], attempts: DeletionAttempts): Promise<BatchDeletion> {
    if (!(await attempts.begin())) throw new Error("not wanted");
    const remove = (some: readonly string[]): void => {
      for (const name of some) this.objects.delete(name);
    };
    remove(names.slice(0, names.length / 2));
    const done = this.late.then(() => remove(names));
    if (this.reportsDeletions) await done.then(() => attempts.ended(0));
    return { deleted: new Set(names), lateMs: new Map() };
  }
}

const directory = mkdtempSync(join(tmpdir(), "kiseki-late-"));
afterAll(() => rmSync(directory, { recursive: true }));

interface Place {
  open(names: ChunkNames): ChunkStore;
  /** Deletes a chunk once `late` resolves. Calls `sent` when the deletion can no longer be stopped. */
  delete(store: ChunkStore, late: Promise<void>, sent: () => void): Promise<boolean>;
}

const PLACES: Record<string, () => Place> = {
  "an object store that is slow to delete": () => {
    const objects = new LateObjects();
    return {
      open: (names) => new ObjectChunkStore(objects, { promised: { bytes: 0 }, space: () => UNKNOWN_SPACE }, objects, names),
      delete: (store, late, sent) => {
        objects.late = late;
        let asked = 0;
        return store.delete(CHUNK, () => {
          if (++asked === 2) sent();
          return false;
        });
      },
    };
  },
  "a shared directory, and a node that was frozen": () => ({
    open: (names) => new LocalChunkStore(join(directory, "chunks"), join(directory, crypto.randomUUID()), { names }),
    delete: (store, late, sent) => {
      let asked = 0;
      return store.delete(CHUNK, async () => {
        if (++asked === 1) return false;
        sent();
        await late;
        return false;
      });
    },
  }),
};

describe.each(Object.entries(PLACES))("%s", (_, makePlace) => {
  test("[CLUSTER-6] a chunk that is uploaded again after a failover survives the old owner's deletion, and no other does", async () => {
    const cluster = new Cluster();
    const place = makePlace();
    const before = place.open(await cluster.startOwning());
    await before.put(CHUNK, BODY);
    const late = Promise.withResolvers<void>();
    const sent = Promise.withResolvers<void>();
    const deleting = place.delete(before, late.promise, sent.resolve);
    await sent.promise;

    const fence = await cluster.startOwning();
    expect(cluster.marks()).toHaveLength(1);
    const after = place.open(fence);
    expect(await after.exists(CHUNK)).toBeFalse();
    expect(await after.put(CHUNK, BODY)).toEqual({ existed: false });
    late.resolve();
    expect(await deleting).toBeTrue();

    const again = place.open(fence);
    expect(await again.exists(CHUNK)).toBeTrue();
    expect(await again.verify(CHUNK)).toBeNull();
    expect((await Array.fromAsync(again.listPart(0xab))).flat().map(({ id }) => id)).toEqual([CHUNK]);
    // Afterwards it can be deleted and uploaded again like any other chunk.
    expect(await again.delete(CHUNK, () => false)).toBeTrue();
    expect((await Array.fromAsync(again.listPart(0xab))).flat()).toEqual([]);
    expect(await again.put(CHUNK, BODY)).toEqual({ existed: false });
    expect(await again.delete(CHUNK, () => false)).toBeTrue();
    expect(cluster.marks()).toEqual([]);
  });
});

/** The store as the tenant's next owner opens it. */
async function storeOf(cluster: Cluster, objects: LateObjects): Promise<ObjectChunkStore> {
  return new ObjectChunkStore(objects, { promised: { bytes: 0 }, space: () => UNKNOWN_SPACE }, objects, await cluster.startOwning());
}

test("a deletion without a response does not delete a chunk that is uploaded again to the same owner", async () => {
  const cluster = new Cluster();
  const objects = new LateObjects();
  const store = await storeOf(cluster, objects);
  await store.put(CHUNK, BODY);
  const late = Promise.withResolvers<void>();
  objects.late = late.promise;
  objects.reportsDeletions = false;
  const deleting = store.delete(CHUNK, () => false);
  await Bun.sleep(0);
  const putting = store.put(CHUNK, BODY);
  await deleting;
  expect(await putting).toEqual({ existed: false });
  late.resolve();
  await Bun.sleep(1);
  expect(await store.verify(CHUNK)).toBeNull();
  expect(objects.objects.size).toBe(1);
});

test("a chunk that is needed again before its deletion was sent stays in place", async () => {
  const cluster = new Cluster();
  const objects = new LateObjects();
  const store = await storeOf(cluster, objects);
  await store.put(CHUNK, BODY);
  let asked = 0;
  expect(await store.delete(CHUNK, () => ++asked > 1)).toBeFalse();
  expect(cluster.marks()).toEqual([]);
  expect(await store.put(CHUNK, BODY)).toEqual({ existed: true });
});

test("a marked chunk that is referenced keeps its name", async () => {
  const cluster = new Cluster();
  const id = CHUNK.toHex();
  await (await cluster.startOwning()).beginDeletion([id]);
  const after = await cluster.startOwning(true);
  await after.makeSafe(id);
  expect([after.of(id), cluster.marks()]).toEqual([id, []]);
});

test("while etcd has no space for a new name, the chunk's upload fails, and other chunks stay available", async () => {
  const cluster = new Cluster();
  const objects = new LateObjects();
  await (await cluster.startOwning()).beginDeletion([CHUNK.toHex()]);
  const store = await storeOf(cluster, objects);
  cluster.hasSpace = false;
  await expect(store.put(CHUNK, BODY)).rejects.toThrow("no space");
  const other = new Uint8Array(32).fill(1);
  expect(await store.put(other, BODY)).toEqual({ existed: false });
  cluster.hasSpace = true;
  await store.put(CHUNK, BODY);
  expect([...objects.objects.keys()].sort()).toEqual([other.toHex(), `${CHUNK.toHex()}-1`]);
});

test("[CLUSTER-6] if etcd fills during a deletion, a receipt from the time of its mark does not count", async () => {
  const cluster = new Cluster();
  const store = await storeOf(cluster, new LateObjects());
  await store.put(CHUNK, BODY);
  await store.delete(CHUNK, () => {
    cluster.hasSpace = cluster.marks().length === 0;
    return false;
  });
  expect(await store.take(CHUNK, { bytes: BODY.length, existed: true, revision: cluster.revision })).toBeFalse();
});

test("another node's receipt is valid if it is newer than both the owner's epoch and the chunk's last deletion", async () => {
  const cluster = new Cluster();
  await (await cluster.startOwning()).beginDeletion(["other"]);
  const names = await cluster.startOwning();
  const [id, heard] = [CHUNK.toHex(), cluster.revision];
  expect([names.isSince(id, heard - 1), names.isSince(id, heard)]).toEqual([false, true]);
  await (await names.beginDeletion([id]))(new Map());
  expect([names.isSince(id, heard), names.isSince(id, cluster.revision), names.isSince("another", heard)]).toEqual([false, true, true]);
});

describe("a batch", () => {
  const IDS = Array.from({ length: BATCH_CHUNKS_MAX }, (_, i) => new Uint8Array(32).fill(i));
  const BATCH = IDS.map((id) => ({ id }));

  async function filled(): Promise<{ cluster: Cluster; objects: LateObjects; store: ObjectChunkStore }> {
    const [cluster, objects] = [new Cluster(), new LateObjects()];
    const store = await storeOf(cluster, objects);
    await Promise.all(IDS.map((id) => store.put(id, BODY)));
    return { cluster, objects, store };
  }

  async function expectIntact(store: ChunkStore): Promise<void> {
    expect(await Promise.all(IDS.map((id) => store.verify(id)))).toEqual(IDS.map(() => null));
  }

  test("takes one write to etcd before its request, and one after it", async () => {
    const { cluster, objects, store } = await filled();
    expect(await store.deleteBatch(BATCH, () => false)).toBe(IDS.length);
    expect([cluster.revision, cluster.marks(), objects.objects.size]).toEqual([2, [], 0]);
  });

  test("[CLUSTER-6] that is half done at a failover deletes no chunk that is uploaded again", async () => {
    const { cluster, objects, store } = await filled();
    const late = Promise.withResolvers<void>();
    objects.late = late.promise;
    const deleting = store.deleteBatch(BATCH, () => false);
    await until(() => objects.objects.size < IDS.length, "the request");
    const after = await storeOf(cluster, objects);
    expect(cluster.marks()).toHaveLength(IDS.length);
    expect(await Promise.all(IDS.map((id) => after.put(id, BODY)))).toEqual(IDS.map(() => ({ existed: false })));
    late.resolve();
    await deleting;
    await expectIntact(after);
    expect(cluster.marks()).toEqual([]);
  });

  test("[CLUSTER-6] that reaches the store late deletes no chunk that is uploaded again to the same owner", async () => {
    const { objects, store } = await filled();
    const late = Promise.withResolvers<void>();
    [objects.late, objects.reportsDeletions] = [late.promise, false];
    await store.deleteBatch(BATCH, () => false);
    expect(store.deletionsAtOnce).toBe(16);
    await Promise.all(IDS.map((id) => store.put(id, BODY)));
    late.resolve();
    await Bun.sleep(0);
    await expectIntact(store);
  });

  test("spares the chunks that are needed again when the request is about to leave, and a kept one does not wait for it", async () => {
    const { cluster, objects, store } = await filled();
    const late = Promise.withResolvers<void>();
    objects.late = late.promise;
    const [sparedAtOnce, sparedLater] = IDS;
    const deleting = store.deleteBatch(BATCH, (id) => id === sparedAtOnce || (id === sparedLater && cluster.marks().length > 0));
    await until(() => objects.objects.size < IDS.length, "the request");
    expect(await store.put(sparedAtOnce, BODY)).toEqual({ existed: true });
    late.resolve();
    expect(await deleting).toBe(IDS.length - 2);
    expect([[...objects.objects.keys()].sort(), cluster.marks()]).toEqual([[sparedAtOnce.toHex(), sparedLater.toHex()], []]);
  });

  test("is not sent while etcd has no space for its marks", async () => {
    const { cluster, store } = await filled();
    cluster.hasSpace = false;
    await expect(store.deleteBatch(BATCH, () => false)).rejects.toThrow("no space");
    await expectIntact(store);
  });
});
