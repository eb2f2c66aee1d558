/** Mapped pages between clients of a real node, with a model of the kernel's page cache. test/parallel has real mappings. */
import { afterAll, afterEach, beforeAll, expect, mock, spyOn, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { RangeLeases } from "#node/coherence/leases/range-leases.ts";
import { nodeCounts } from "#node/health/node-counts.ts";
import { TestNode } from "#node/testing/node.ts";
import { LocalMount, type OpenFile, outcomeOf } from "#test/support/mount/local-mount.ts";
import type { KernelCache, Offset } from "../posix/vfs.ts";

const TIMEOUT_MS = 60_000;
/** A multiple of any page size. */
const PAGE = 65_536;

/** A kernel that caches the first page of each mapped file. */
class Mappings {
  readonly #mount: LocalMount;
  readonly #pages = new Map<number, { file: OpenFile; bytes: Buffer; isDirty: boolean }>();

  constructor(mount: LocalMount) {
    this.#mount = mount;
    const done = async (): Promise<void> => undefined;
    const drop = (ino: number, start: Offset = 0): Promise<void> => (start < PAGE ? this.#drop(ino) : done());
    const names = { invalidateEntry: done, endNames: done, endAllNames: () => undefined, yieldTo: () => false };
    const pages = { invalidateInode: drop, invalidateRange: drop, writeBackRange: drop, invalidateAttributes: done };
    const kernel: KernelCache = { ...names, ...pages, forgetRequests: () => undefined };
    mount.volume.attach(kernel);
  }

  has({ ino }: OpenFile): boolean {
    return this.#pages.has(ino);
  }

  async store(file: OpenFile, text: string): Promise<void> {
    const { fs, caller } = this.#mount;
    let page = this.#pages.get(file.ino);
    if (page === undefined) {
      const { pieces, release } = await fs.read({ ...caller, isCached: true }, file.ino, file.handle, 0, PAGE);
      page = { file, bytes: Buffer.concat(pieces), isDirty: false };
      release?.();
      this.#pages.set(file.ino, page);
    }
    page.bytes.write(text);
    page.isDirty = true;
  }

  async #drop(ino: number): Promise<void> {
    const { fs, caller } = this.#mount;
    const page = this.#pages.get(ino);
    this.#pages.delete(ino);
    if (page?.isDirty === true)
      await fs.write({ ...caller, isCached: true, isWriteback: true }, ino, page.file.handle, 0, page.bytes, false);
  }
}

let node: TestNode;
let tenant: Parameters<typeof LocalMount.start>[0];
let mapper: LocalMount;
let reader: LocalMount;
let mappings: Mappings;

beforeAll(async () => {
  node = await TestNode.start();
  tenant = { node, tenant: "t", kek: randomBytes(32), cacheDir: join(node.dataDir, "cache") };
  [mapper, reader] = [await LocalMount.start(tenant), await LocalMount.start(tenant)];
  mappings = new Mappings(mapper);
}, TIMEOUT_MS);

afterEach(() => mock.restore());

afterAll(async () => {
  for (const mount of [mapper, reader]) await mount.opened.close();
  await node.stop();
}, TIMEOUT_MS);

/** Opens a new file of the other mount. */
async function mapped(name: string): Promise<OpenFile> {
  await reader.put(name, ".".repeat(2 * PAGE));
  return await mapper.open(name);
}

const startOf = async (name: string): Promise<string> => (await reader.read(name)).slice(0, 6);

test("[MAP-1] another mount's read gets a store, and the flush of its writeback recalls no inode", async () => {
  const file = await mapped("plain");
  await mappings.store(file, "first");
  const recalls = nodeCounts.recalls.inode;
  expect([await startOf("plain"), mappings.has(file), nodeCounts.recalls.inode - recalls]).toEqual(["first.", false, 0]);
});

test("a process that is ending encrypts no report for its mapped pages, because its keys may be wiped", async () => {
  await reader.put("ending", ".".repeat(2 * PAGE));
  const ending = await LocalMount.start(tenant);
  await new Mappings(ending).store(await ending.open("ending"), "x");
  const reports = spyOn(ending.volume.namespace.shard, "encryptReport");
  const getattr = async () => await reader.fs.getattr((await reader.stat("ending")).ino);
  await getattr();
  expect(reports).toHaveBeenCalled();
  reports.mockClear();
  const { client } = ending.opened;
  const close = client.close.bind(client);
  spyOn(client, "close").mockImplementation(() => getattr().then(close));
  await ending.opened.close();
  expect(reports).not.toHaveBeenCalled();
});

/** Makes the node refuse its next ranges, as it does at its limit. */
function refuseRanges(count: number): void {
  const lease = spyOn(RangeLeases.prototype, "lease");
  for (let i = 0; i < count; i++) lease.mockResolvedValueOnce({ granted: [], isWhole: false });
}

test("[MAP-4] at the node's limit of ranges, a page fault first returns those of other mappings, and then fails", async () => {
  const [old, next, refused] = [await mapped("old"), await mapped("next"), await mapped("refused")];
  await mappings.store(old, "stored");
  // This ends the exclusive lease, so the page takes a range.
  await reader.stat("old");
  refuseRanges(1);
  await mappings.store(next, "later");
  expect([mappings.has(old), await startOf("old"), await startOf("next")]).toEqual([false, "stored", "later."]);
  refuseRanges(2);
  expect(await outcomeOf(mappings.store(refused, "hidden"))).toBe("ENOLCK");
});
