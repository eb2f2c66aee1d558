/** Searches all memory of a mount's process, as root, for secrets that remain after a wipe. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { readCredentialsFile } from "#client/crypto/credentials.ts";
import { KeyRing } from "#client/crypto/key-ring.ts";
import { BLOCK_BYTES, MIB } from "#common/protocol/limits.ts";
import { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { kiseki } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { countInImage } from "../support/mount/process-image.ts";
import { bytesByReaders, readersOf } from "../support/mount/readers.ts";

afterAll(cleanUp);

const KEY_HEALTH_MS = 500;
const MARKER_BYTES = 16;
let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
  await runOk(KISEKI, ["policy", "set", `key_health_interval_ms=${KEY_HEALTH_MS}`, "--data-dir", node.dataDir]);
});

/**
 * Writes and reads in every way that leaves content in the client: buffered and direct, from L1, L2 and the node. The first marker is in
 * chunks. The second is in records: a small file and an extended attribute.
 */
const WORK = `
import os, sys, mmap
top, marker, small = sys.argv[1], bytes.fromhex(sys.argv[2]), bytes.fromhex(sys.argv[3])
def write(name, length, marker):
    with open(top + "/" + name, "wb") as f: f.write((marker * (length // len(marker) + 1))[:length])
write("small", 100, small); write("middle", 50_000, marker); write("large", 20 * 2**20 + 5, marker)
os.setxattr(top + "/small", "user.a", small * 4)
os.fsync(os.open(top, os.O_RDONLY))
fd = os.open(top + "/direct", os.O_RDWR | os.O_CREAT | os.O_DIRECT); block = mmap.mmap(-1, 2**20); block[:] = marker * (2**20 // len(marker)); os.write(fd, block); os.pread(fd, 4096, 0); os.close(fd)
for name in ["small", "middle", "large", "direct"]:
    with open(top + "/" + name, "rb") as f:
        os.posix_fadvise(f.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        while f.read(1 << 20): pass
`;

function image(mount: TestMount, needles: Record<string, Uint8Array>): Record<string, number> {
  mount.freeze();
  try {
    const counts = countInImage(mount.pid, Object.values(needles));
    return Object.fromEntries(Object.keys(needles).map((name, i) => [name, counts[i] ?? 0]));
  } finally {
    mount.resume();
  }
}

/** Ten runs found none. One block is allowed, because a read in flight may have been decrypting it. */
const CONTENT_MAX = BLOCK_BYTES / MARKER_BYTES;
/** A small file and an attribute occur about ten times in memory that the runtime has freed. */
const SMALL_MAX = 150;

/** The tenant's data key, decrypted as its clients do. */
async function dataKey(credentialsFile: string): Promise<Uint8Array> {
  const credentials = await readCredentialsFile(credentialsFile, async () => "");
  const client = new NodeClient({
    addrs: [node.addr],
    tls: credentials,
    sessionId: randomBytes(16),
    role: "meta",
    clientVersion: "test",
    requestTimeoutMs: 10_000,
    connectTimeoutMs: 10_000,
  });
  await client.connect();
  const { keys } = (await client.call("keyList", {})).response;
  await client.close();
  const [first] = KeyRing.open(credentials.kek, keys).export().keys;
  if (first === undefined) throw new Error("the tenant has no data key");
  return new Uint8Array(first.key);
}

test("[HOST-5] a mount's memory never holds the KEK, holds no chunk content after a cache wipe or a shred, and no data key after a shred", async () => {
  const mount = await TestMount.mount(node, { args: ["-o", "cache_l1_max=32M"] });
  const [content, small] = [randomBytes(MARKER_BYTES), randomBytes(MARKER_BYTES)];
  const work = (): Promise<string> => runOk("python3", ["-c", WORK, mount.path, content.toString("hex"), small.toString("hex")]);
  const file = await node.credentials("t");
  const { kek } = JSON.parse(readFileSync(file, "utf8")) as { kek: string };
  const needles = { content, small, kek: Buffer.from(kek, "base64"), kekText: Buffer.from(kek), dataKey: await dataKey(file) };
  await work();
  const before = image(mount, needles);
  expect(before.content).toBeGreaterThan((5 * MIB) / MARKER_BYTES);
  expect(before.dataKey).toBeGreaterThan(0);
  expect(before).toMatchObject({ kek: 0, kekText: 0 });

  expect(await kiseki(["cache", "wipe", mount.path])).toMatchObject({ status: 0 });
  const wiped = image(mount, needles);
  expect(wiped.content).toBeLessThanOrEqual(CONTENT_MAX);
  expect(wiped.small).toBeLessThan(SMALL_MAX);

  await work();
  const args = ["tenant", "shred", "t", "--ca", join(node.dataDir, "pki"), "--data-addr", node.addr, "--yes"];
  expect(await kiseki(args)).toMatchObject({ status: 0 });
  await until(() => mount.log().match(/the caches are wiped/g)?.length === 2, "the second wipe");
  const after = image(mount, needles);
  expect(after.content).toBeLessThanOrEqual(CONTENT_MAX);
  expect(after.small).toBeLessThan(SMALL_MAX);
  expect(after).toMatchObject({ kek: 0, kekText: 0, dataKey: 0 });
});

test("[HOST-5] a shred ends the reader threads of a snapshot mount, which leave no content and no data key", async () => {
  const tenant = "readers";
  const [content, small] = [randomBytes(MARKER_BYTES), randomBytes(MARKER_BYTES)];
  await using live = await TestMount.mount(node, { tenant });
  await runOk("python3", ["-c", WORK, live.path, content.toString("hex"), small.toString("hex")]);
  await runOk("sh", ["-ec", 'cd "$0"; mkdir set; head -c 8M large | split -b 400K - set/; cp small set', live.path]);
  await runOk(KISEKI, ["snapshot", "create", live.path, "v1"]);
  const needles = { content, small, dataKey: await dataKey(await node.credentials(tenant)) };
  await using mount = await TestMount.mount(node, { tenant, args: ["-o", "snapshot=v1,reader_threads=4"] });
  await runOk(KISEKI, ["stage", join(mount.path, "set")]);
  const loop = 'cd "$0/set"; while :; do for file in *; do dd if=$file of=/dev/null bs=1M iflag=direct status=none; done; done';
  const reading = run("sh", ["-ec", loop, mount.path]);
  await until(() => bytesByReaders(mount) > 16 * MIB, "replies of reader threads");
  await runOk(KISEKI, ["tenant", "shred", tenant, "--ca", join(node.dataDir, "pki"), "--data-addr", node.addr, "--yes"]);
  expect((await reading).stderr).toContain("Key has been revoked");
  await until(() => mount.log().includes("the caches are wiped") && readersOf(mount).size === 0, "the wipe");
  const after = image(mount, needles);
  expect(after.content).toBeLessThanOrEqual(CONTENT_MAX);
  expect(after.small).toBeLessThan(SMALL_MAX);
  expect(after.dataKey).toBe(0);
});
