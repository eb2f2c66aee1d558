/** Honest writers on real mounts, when the id of their content is taken, corrupt or lost; and what fsck says about such chunks. */
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { createCipheriv, randomBytes } from "node:crypto";
import { readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { basename, join } from "node:path";
import { blockNonce, chunkHeader } from "#client/crypto/chunk-seal.ts";
import { readCredentialsFile } from "#client/crypto/credentials.ts";
import { KeyRing } from "#client/crypto/key-ring.ts";
import { FIRST_NAMESPACE_EPOCH } from "#common/protocol/model/namespace-epochs.ts";
import { trailerOf } from "#node/chunks/trailer.ts";
import { cleanUp, declareFault, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { connect, identityIn } from "../support/node/modified-client.ts";

afterAll(cleanUp);
// These tests forge, corrupt and delete chunks.
beforeEach(declareFault);

/** One block, and too large to be inline. A record names such a chunk before its upload. */
const SMALL_BYTES = 50_000;
const LARGE_BYTES = 3_000_000;

let node: TestNode;
let work: string;
let grantFile: string;
let files = 0;

const chunkFiles = (): string[] => {
  const root = join(node.dataDir, "tenants/t/chunks");
  return readdirSync(root, { recursive: true, encoding: "utf8" }).flatMap((path) => (path.includes("/") ? join(root, path) : []));
};
const mountAs = async (who: "grant" | "tenant"): Promise<TestMount> =>
  await TestMount.mount(who === "grant" ? { addr: node.addr, credentials: async () => grantFile } : node);

/** Copies random content into the mount, and returns its source and its only chunk. */
async function stored(mount: TestMount, bytes: number): Promise<{ name: string; source: string; chunk: string }> {
  const [name, before] = [`f${files++}`, chunkFiles()];
  const source = join(work, name);
  writeFileSync(source, randomBytes(bytes));
  await runOk("sh", ["-ec", 'cp "$0" "$1"; sync "$1"', source, join(mount.path, name)]);
  const added = chunkFiles().filter((path) => !before.includes(path));
  expect(added).toHaveLength(1);
  return { name, source, chunk: added[0] as string };
}

/** Replaces the file of a chunk of SMALL_BYTES with other content under its key, as anybody who can read it and write the store can. */
async function forge(chunk: string): Promise<void> {
  const file = await node.credentials("t");
  const client = await connect(node.addr, identityIn(file));
  const ring = KeyRing.open((await readCredentialsFile(file, async () => "")).kek, (await client.call("keyList", {})).response.keys);
  await client.close();
  const header = chunkHeader(FIRST_NAMESPACE_EPOCH, SMALL_BYTES);
  const key = ring.forChunk({ namespace: "default" }).chunkKey(Uint8Array.fromHex(basename(chunk)), header);
  const cipher = createCipheriv("aes-256-gcm", key, blockNonce(0)).setAAD(header);
  const body = Buffer.concat([header, cipher.update(Buffer.alloc(SMALL_BYTES, "forged")), cipher.final(), cipher.getAuthTag()]);
  writeFileSync(chunk, Buffer.concat([body, trailerOf(body)]));
}

/** Only the header, which mounts never fetch. */
function corrupt(chunk: string): void {
  writeFileSync(chunk, readFileSync(chunk).fill(0, 0, 4));
}

beforeAll(async () => {
  node = await TestNode.start();
  work = tempDirectory("immutable-");
  grantFile = join(work, "grant.json");
  const issuer = ["--ca", join(node.dataDir, "pki"), "--data-addr", node.addr, "--credentials", await node.credentials("t")];
  await runOk(KISEKI, ["tenant", "grant", "t", ...issuer, "--namespace", "default:rw", "--expires", "1h", "--out", grantFile]);
});

test("[CHECK-1] fsck --data reports a forged chunk, and a corrupt or lost one that a mount could still read", async () => {
  const mount = await mountAs("tenant");
  const fsck = () => run(KISEKI, ["fsck", "--data", mount.path]);
  const [forged, corrupted, lost] = [await stored(mount, SMALL_BYTES), await stored(mount, SMALL_BYTES), await stored(mount, SMALL_BYTES)];
  expect((await fsck()).stdout).toContain("all is well");
  // The node keeps the file open after this read.
  await runOk("dd", [`if=${mount.path}/${lost.name}`, "of=/dev/null", "bs=1M", "iflag=direct"]);
  await forge(forged.chunk);
  corrupt(corrupted.chunk);
  rmSync(lost.chunk);
  const { status, stdout } = await fsck();
  expect([status, stdout.split("\n").slice(0, -2).sort()]).toEqual([
    1,
    [
      `${mount.path}/${forged.name}: chunk at byte 0 is forged: its content does not match its id`,
      `${mount.path}/${corrupted.name}: chunk at byte 0 is missing or corrupt`,
      `${mount.path}/${lost.name}: chunk at byte 0 is missing or corrupt`,
    ],
  ]);
  await runOk("rm", [forged.name, corrupted.name, lost.name], { cwd: mount.path });
  await mount.unmount();
});

test.each(["grant", "tenant"] as const)(
  "[GRANT-6] a mount of the %s stores content whose chunk is forged, corrupt or lost",
  async (who) => {
    const mount = await mountAs(who);
    const harms = [
      [SMALL_BYTES, forge],
      [SMALL_BYTES, corrupt],
      [SMALL_BYTES, rmSync],
      [LARGE_BYTES, corrupt],
    ] as const;
    const originals = [];
    for (const [bytes, harm] of harms) {
      const file = await stored(mount, bytes);
      await harm(file.chunk);
      originals.push(file);
    }
    // In a new directory, the mount buffers the changes.
    await runOk("sh", ["-ec", `mkdir ${who}; cp "$@" ${who}; sync ${who}/*`, "-", ...originals.map(({ source }) => source)], {
      cwd: mount.path,
    });
    for (const { name, source } of originals) await runOk("cmp", [source, join(mount.path, who, name)]);
    await mount.unmount();

    const reader = await mountAs("tenant");
    for (const { name, source } of originals) await runOk("cmp", [source, join(reader.path, who, name)]);
    const { stdout } = await run(KISEKI, ["fsck", "--data", reader.path]);
    const reported = originals.map(({ name }) => stdout.includes(`${reader.path}/${name}: chunk`));
    expect(reported).toEqual(who === "grant" ? [true, true, true, true] : [true, false, false, false]);
    expect(stdout).not.toContain(`/${who}/`);
    await reader.unmount();
  },
);
