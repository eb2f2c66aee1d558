/** Chunks in a directory on a real ext4 that is corrupt, full, frozen, or fails with EIO. */
import { afterAll, afterEach, beforeAll, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { PLAIN_NAMES } from "#node/chunks/chunk-names.ts";
import { LocalChunkStore } from "#node/chunks/local/local.ts";
import { codeOf } from "#node/chunks/testing/conformance.ts";
import { cleanUp, run, runOk } from "../support/harness.ts";
import { FailingDisk } from "../support/node/disk.ts";
import { chunkStoreFaults } from "../support/stores/chunk-faults.ts";

const DISK = "32M";
/** One process freezes and thaws: this one may be blocked by the disk meanwhile. */
const FREEZE = 'fsfreeze -f "$0" && echo frozen && sleep 0.5 && fsfreeze -u "$0"';

let disk: FailingDisk;
const opened: LocalChunkStore[] = [];
beforeAll(async () => {
  disk = await FailingDisk.create(DISK);
});
afterEach(closeAll);
afterAll(cleanUp);

/** With names of its own, like a directory that a cluster shares: only there can the disk's clock differ from the node's. */
function open(): LocalChunkStore {
  const store = new LocalChunkStore(join(disk.path, "chunks"), join(disk.path, "tmp"), { names: { ...PLAIN_NAMES } });
  opened.push(store);
  return store;
}

async function closeAll(): Promise<void> {
  for (const store of opened.splice(0)) store.close();
}

function pathOf(id: Uint8Array): string {
  return join(disk.path, "chunks", id.toHex().slice(0, 2), id.toHex());
}

chunkStoreFaults("local", {
  open,
  overwrite: (id, stored) => writeFile(pathOf(id), stored),
  setFull: (isFull) => (isFull ? run("fallocate", ["-l", DISK, join(disk.path, "filler")]) : rm(join(disk.path, "filler"))),
  interrupt: async (meanwhile) => {
    const freezer = Bun.spawn(["sh", "-c", FREEZE, disk.path]);
    await freezer.stdout.getReader().read();
    meanwhile();
    expect(await freezer.exited).toBe(0);
  },
});

test("a disk's EIO fails reads and puts; stored chunks are intact afterwards", async () => {
  const [store, old, added, body] = [open(), randomBytes(32), randomBytes(32), randomBytes(300_000)];
  await store.put(old, body);
  await runOk("dd", [`if=${pathOf(old)}`, "iflag=nocache", "count=0"]);
  disk.fail("reads", await disk.rangesOf(pathOf(old)));
  expect(await codeOf(store.get(old, 0, body.length))).toBe("io");
  disk.fail("writes");
  expect(await codeOf(store.put(added, body))).toBe("io");
  await disk.losePower(closeAll);
  const again = open();
  expect(await again.put(added, body)).toEqual({ existed: false });
  for (const id of [old, added]) expect(body.equals((await again.get(id, 0, body.length)).bytes)).toBeTrue();
});
