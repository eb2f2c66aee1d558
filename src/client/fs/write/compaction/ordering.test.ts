/** `kiseki compact` on a scattered file, while writers need the space. */
import { afterAll, afterEach, beforeAll, beforeEach, expect, spyOn, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { KIB } from "#common/protocol/limits.ts";
import { setLimits } from "#node/maintenance/settings.ts";
import { TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { LocalMount, type LocalTenant, type OpenFile, outcomeOf } from "#test/support/mount/local-mount.ts";
import { FsError } from "../../posix/errno.ts";
import { REGION_BYTES } from "../../posix/offsets.ts";
import { surveyStored } from "./survey.ts";

const REGIONS = 3;
const ROW_BYTES = 64 * KIB;
const ROWS = 32;
/** The node counts on the end of any loan to return space for 4 s. */
const SETTLED_MS = 4_200;
const FILE_BYTES = REGIONS * ROWS * ROW_BYTES;

let node: TestNode;
let tenant: LocalTenant;
let a: LocalMount;
let b: LocalMount;
let file: OpenFile;
let rows: Map<number, string>;

beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(() => node.stop());

/** Each chunk has rows of all regions, so none is free before the last region is in order. */
beforeEach(async () => {
  tenant = { node, tenant: `t-${randomBytes(4).toHex()}`, kek: randomBytes(32), cacheDir: join(node.dataDir, "cache") };
  const writer = await LocalMount.start(tenant);
  const written = await writer.open("f");
  rows = new Map();
  for (let row = ROWS - 1; row >= 0; row--)
    for (let region = 0; region < REGIONS; region++)
      rows.set(region * REGION_BYTES + row * ROW_BYTES, randomBytes(ROW_BYTES).toString("latin1"));
  for (const [at, text] of rows) await writer.write(written, text, at);
  await writer.close(written);
  await writer.opened.close();
  [a, b] = [await LocalMount.start(tenant), await LocalMount.start(tenant)];
  file = await a.open("f");
});
afterEach(() => Promise.all([a.opened.close(), b.opened.close()]));

const compact = async (onStep?) => await a.volume.compactor.compact(a.volume.namespace, await a.volume.namespace.get(file.ino), onStep);
const survey = () => surveyStored(a.volume.namespace.shard, a.volume.namespace.peek(file.ino));
const usedBytes = async (): Promise<number> => (await (await node.node.tenant(tenant.tenant)).usage()).bytes;

async function leaveFree(bytes: number, ns?: string): Promise<void> {
  await setLimits.apply(node.node.maintenance.settings, { tenant: tenant.tenant, ns, bytes: (await usedBytes()) + bytes });
}

async function expectContent(): Promise<void> {
  const { ino, handle } = await b.open("f");
  for (const [at, text] of rows) {
    const { pieces, release } = await b.fs.read(b.caller, ino, handle, at, ROW_BYTES);
    expect(Buffer.concat(pieces).toString("latin1") === text, `the row at ${at}`).toBeTrue();
    release?.();
  }
}

/** A progress callback that runs `action` once, when two of the three regions are copied. */
function nearTheEnd(action: () => Promise<unknown>): (done: number) => Promise<void> {
  let hasRun = false;
  return async (done) => {
    if (hasRun || done < FILE_BYTES / 2) return;
    hasRun = true;
    await action();
  };
}

test.each([
  [3.8, 0],
  [4.2, FILE_BYTES],
])("[COMPACT-7, COMPACT-10] with free space of %d times the scattered bytes, %d bytes are put in order", async (times, copiedBytes) => {
  await leaveFree(Math.round(times * FILE_BYTES));
  expect(await compact()).toMatchObject({ copiedBytes });
  expect((await survey()).scatteredBytes).toBe(FILE_BYTES - copiedBytes);
  await expectContent();
});

test("[COMPACT-10] an interrupted command, whose job only pauses, returns the space of all copies to a later write", async () => {
  await leaveFree(8 * FILE_BYTES);
  const [paused, dropped] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  const pause = (): Promise<void> => {
    paused.resolve();
    return dropped.promise;
  };
  const outcome = outcomeOf(compact(nearTheEnd(pause)));
  await paused.promise;
  await Bun.sleep(SETTLED_MS);
  const { ino, handle } = await b.open("other");
  expect(await outcomeOf(b.fs.fallocate(b.caller, ino, handle, 0, 0, 7.5 * FILE_BYTES))).toBe("ok");
  dropped.reject(new FsError("EINTR"));
  expect(await outcome).toBe("EINTR");
  await expectContent();
});

test.each([
  ["another mount", "tenant"],
  ["the same mount", "tenant"],
  ["another mount", "namespace"],
])("[COMPACT-8] the ordering gives way to %s that needs the whole quota of the %s", async (which, holder) => {
  const writer = which === "another mount" ? b : a;
  const { ino, handle } = await writer.open("other");
  await leaveFree(8 * FILE_BYTES, holder === "namespace" ? "default" : undefined);
  const recall = spyOn(node.node.maintenance.spare, "recall").mockClear();
  let outcome: Promise<string>;
  const allocate = async (): Promise<void> => {
    let hasEnded = false;
    outcome = outcomeOf(writer.fs.fallocate(writer.caller, ino, handle, 0, 0, 7.5 * FILE_BYTES)).finally(() => {
      hasEnded = true;
    });
    await until(() => hasEnded || recall.mock.calls.length > 0);
  };
  expect(await compact(nearTheEnd(allocate))).toMatchObject({ copiedBytes: 0 });
  expect(await outcome).toBe("ok");
  expect((await survey()).physicalBytes).toBeLessThan(1.01 * FILE_BYTES);
});

test("[COMPACT-2] a write during the ordering stays, and no dead bytes do", async () => {
  const overwrite = async (): Promise<void> => {
    rows.set(ROW_BYTES, "n".repeat(ROW_BYTES));
    await a.write(file, "n".repeat(ROW_BYTES), ROW_BYTES);
    await a.fs.fsync(a.caller, file.ino, file.handle);
  };
  await compact(nearTheEnd(overwrite));
  await until(async () => {
    await node.node.maintenance.collector.collect(0);
    return (await usedBytes()) < 1.01 * FILE_BYTES;
  }, "the old chunks and unused copies to be collected");
  await expectContent();
});
