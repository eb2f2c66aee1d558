/** The chunks of a batch stay in the write buffer until it is settled, so no writer may depend on the batch's timer. */
import { afterAll, afterEach, beforeAll, beforeEach, expect, mock, spyOn, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { KIB, MIB } from "#common/protocol/limits.ts";
import { TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { LocalMount, outcomeOf } from "#test/support/mount/local-mount.ts";
import { journalBytes } from "../journal/journal.ts";
import { FsError } from "../posix/errno.ts";
import { Batch } from "./batch.ts";

const TIMEOUT_MS = 60_000;
/** The smallest content that becomes a chunk. It takes a whole cell, so the buffer fills long before a batch has 3 MiB. */
const SMALL_BYTES = 33 * KIB;

let node: TestNode;
let mount: LocalMount;

beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(() => node.stop());

beforeEach(async () => {
  const settings = { node, tenant: `t-${randomBytes(4).toHex()}`, kek: randomBytes(32), cacheDir: join(node.dataDir, "cache") };
  // A full journal would send the batches too, so it is larger than the buffer.
  mount = await LocalMount.start(settings, new Uint8Array(journalBytes(256 * MIB)));
  await mount.put("first", "");
  await mount.fs.syncAll();
  const { add } = Batch.prototype;
  spyOn(Batch.prototype, "add").mockImplementation(function (this: Batch, ...change) {
    clearTimeout(this.timer);
    add.apply(this, change);
  });
}, TIMEOUT_MS);

afterEach(async () => {
  await mount.opened.close();
  mock.restore();
}, TIMEOUT_MS);

async function put(name: string, bytes: number): Promise<void> {
  await mount.put(name, randomBytes(bytes).toString("latin1"));
  await until(() => mount.opened.writer.buffer.uploads.count === 0, "the upload");
}

test(
  "a batch waits until its chunks take a quarter of the write buffer",
  async () => {
    const { buffer } = mount.opened.writer;
    const quarter = buffer.dirtyCellsMax / 4;
    for (let i = 0; i < quarter; i++) await put(`${i}`, SMALL_BYTES);
    expect(buffer.dirtyCells).toBe(quarter);
    for (const name of ["last that waits", "one too many"]) await put(name, SMALL_BYTES);
    await until(() => buffer.dirtyCells === 0, "the batch");
  },
  TIMEOUT_MS,
);

test(
  "a refusal of the tenant's credit sends a waiting batch, and the next request succeeds",
  async () => {
    const { buffer, space } = mount.opened.writer;
    await put("waiting", SMALL_BYTES);
    const file = await mount.open("reserved");
    const obtain = space.credit.obtain.bind(space.credit);
    const requests = spyOn(space.credit, "obtain").mockImplementation((bytes) =>
      buffer.dirtyCells > 0 ? Promise.reject(new FsError("EDQUOT")) : obtain(bytes),
    );
    const bytes = Math.ceil(space.credit.spare) + MIB;
    expect(await outcomeOf(mount.fs.fallocate(mount.caller, file.ino, file.handle, 0, 0, bytes))).toBe("ok");
    expect(requests.mock.calls.length).toBeGreaterThan(1);
    await mount.close(file);
  },
  TIMEOUT_MS,
);

test(
  "a write gets the error of a failing batch whose chunks fill the buffer, and no closed file is lost",
  async () => {
    const { buffer } = mount.opened.writer;
    await put("0", MIB / 2);
    mount.onBatch = () => Promise.reject(new FsError("EIO", "the node is unreachable"));
    let closed = 1;
    while ((await outcomeOf(put(`${closed}`, MIB / 2))) === "ok") closed++;
    expect(buffer.dirtyCells).toBeGreaterThan(buffer.dirtyCellsMax / 2);
    mount.onBatch = (_delta, send) => send();
    await until(async () => (await mount.fsync("")) === "ok", "the batches to be stored");
    expect([(await mount.read(`${closed - 1}`)).length, buffer.dirtyCells]).toEqual([MIB / 2, 0]);
  },
  TIMEOUT_MS,
);
