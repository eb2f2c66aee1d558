/** Chunks travel through all nodes of a cluster, not only the tenant's owner. Covers killed nodes, garbage collection and other tenants. */

import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import { readCredentialsFile } from "#client/crypto/credentials.ts";
import { RECEIPT_BYTES, SESSION_ID_BYTES } from "#common/protocol/limits.ts";
import type { ClientRole } from "#common/protocol/messages.ts";
import { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, tempDirectory } from "../support/harness.ts";

const TIMEOUT_MS = 180_000;
const FILES = 6;
const FILE_MIB = 20;
let cluster: TestCluster;
let content: string;

beforeAll(async () => {
  // A node that stalls for 2 s keeps this lease, so only the tests cause failovers.
  cluster = await TestCluster.start({ init: ["--lease", "3s"] });
  content = tempDirectory("content-");
  for (let i = 0; i < FILES; i++) await runOk("dd", ["if=/dev/urandom", `of=${content}/${i}`, "bs=1M", `count=${FILE_MIB}`, "status=none"]);
}, TIMEOUT_MS);
afterAll(cleanUp);

/** Compares two files repeatedly until a third file exists. */
const READER = 'while [ ! -e "$3" ]; do cmp "$1" "$2" || exit 1; done';

interface Moved {
  otherNodes: number;
  detours: number;
}

async function moved(mount: TestMount): Promise<Moved> {
  return JSON.parse(await runOk(KISEKI, ["cache", "stats", mount.path, "--json"])).transport;
}

/** Chunks in the directory that the nodes share. */
async function stored(): Promise<number> {
  return Number(await runOk("sh", ["-c", `find "${join(dirname(cluster.file), "chunks", "t")}" -type f | wc -l`]));
}

/** With `count` chunks in use, corrupts one and renames another to an unreferenced id. Restores both afterwards. */
async function expectVerifyToFindFaults(count: number): Promise<void> {
  const verify = () => run(KISEKI, ["serve", "--verify", "--cluster", cluster.file, "--data-dir", cluster.node("b").dataDir]);
  expect(await verify()).toMatchObject({ status: 0, stdout: expect.stringContaining(` ${count} chunks, 0 damages, 0 chunks that`) });
  const [corrupt = "", missing = ""] = (await runOk("find", [join(dirname(cluster.file), "chunks", "t"), "-type", "f"])).split("\n");
  const surplus = join(dirname(missing), basename(missing).slice(0, 2).repeat(32));
  const [sound, aside] = [readFileSync(corrupt), join(dirname(cluster.file), "aside")];
  writeFileSync(corrupt, sound.subarray(1));
  writeFileSync(surplus, sound);
  renameSync(missing, aside);
  const { status, stdout } = await verify();
  expect([status, stdout]).toEqual([1, expect.stringContaining(", 2 damages, 1 chunks that nothing refers to")]);
  expect(stdout).toContain(`tenant t: chunk ${basename(corrupt).slice(0, 64)} fails its checksum`);
  expect(stdout).toContain(`tenant t: chunk ${basename(missing).slice(0, 64)} is missing`);
  writeFileSync(corrupt, sound);
  renameSync(aside, missing);
  rmSync(surplus);
}

test(
  "[CLUSTER-6] clients skip nodes that are killed during chunk transfers, and unreferenced chunks are collected whichever node stored them",
  async () => {
    const mount = await TestMount.mount(cluster, { args: ["-o", "cache_mode=bypass"] });
    const copy = (i: number) =>
      runOk("sh", ["-c", `cp "${content}/${i}" "${mount.path}/${i}" && sync "${mount.path}/${i}"`], { timeoutMs: TIMEOUT_MS });
    await copy(0);
    await copy(1);
    await until(async () => {
      await runOk("cmp", [`${content}/1`, `${mount.path}/1`]);
      return (await moved(mount)).otherNodes > 0;
    }, "another node to move chunks");
    const owner = await cluster.owner();
    const replica = [...cluster.nodes.keys()].find((name) => name !== owner) ?? "";
    const before = (await moved(mount)).detours;
    for (const [i, victim] of [replica, owner].entries()) {
      // Reads run continuously, so some are in flight through the node that is killed.
      const reading = run("sh", ["-c", READER, "sh", `${content}/1`, `${mount.path}/1`, `${content}/stop-${i}`], { timeoutMs: TIMEOUT_MS });
      const copying = copy(2 + i);
      copying.catch(() => undefined);
      await Bun.sleep(200);
      await cluster.node(victim).kill();
      await copying;
      if (victim === replica)
        await until(async () => {
          // A chunk's id selects its node. The few chunks so far may all have selected other nodes.
          await runOk("sh", ["-c", "head -c 16M /dev/urandom > more && rm more"], { cwd: mount.path });
          return (await moved(mount)).detours > before;
        }, "chunks to go round the node that was killed");
      await runOk("touch", [`${content}/stop-${i}`]);
      expect((await reading).status).toBe(0);
      await runOk("cmp", [`${content}/${2 + i}`, `${mount.path}/${2 + i}`]);
      await cluster.node(victim).restart();
      await cluster.untilHealthy();
    }
    // The tenant would otherwise return home later, which fails a verification that is starting.
    await cluster.command("move", "t", owner);
    await copy(4);
    await copy(5);
    await runOk("sh", ["-c", `cd "${mount.path}" && rm 0 1 2`]);
    await mount.unmount();

    // Recent uploads are kept for mounts that may reconnect.
    await runOk("sh", ["-c", `find "${dirname(cluster.file)}/chunks" -type f -exec touch -d "2 hours ago" {} +`]);
    const gc = async () => await runOk(KISEKI, ["gc", "--data-addr", cluster.addr, "--credentials", await cluster.credentials("t")]);
    await until(async () => {
      await gc();
      return (await stored()) === ((FILES - 3) * FILE_MIB) / 4;
    }, "the chunks of three files to be left");
    await expectVerifyToFindFaults(await stored());
    const again = await TestMount.mount(cluster, { args: ["-o", "cache_mode=bypass"] });
    for (const i of [3, 4, 5]) await runOk("cmp", [`${content}/${i}`, `${again.path}/${i}`]);
    await runOk("sh", ["-c", `rm "${again.path}"/*`]);
    await again.unmount();
    await until(async () => {
      await gc();
      return (await stored()) === 0;
    }, "nothing to be left");
  },
  TIMEOUT_MS,
);

/** The addresses to which a process has TCP connections. */
async function peersOf(pid: number): Promise<string[]> {
  const lines = (await runOk("ss", ["-Htnp", "state", "established"])).split("\n").filter((line) => line.includes(`pid=${pid},`));
  return lines.map((line) => line.trim().split(/\s+/)[3] ?? "");
}

test(
  "[CLUSTER-10, NODE-10] small files are written and read through all nodes, over connections that open when they are needed",
  async () => {
    const args = ["-o", "cache_mode=bypass,transport=tcp,transfer_workers=4"];
    await using writer = await TestMount.mount(cluster, { args });
    expect(await peersOf(writer.pid)).toEqual([cluster.node(await cluster.owner()).addr]);
    await runOk("sh", ["-c", `head -c 6600000 "${content}/0" | split -b 110000 - small- && sync small-*`], { cwd: writer.path });
    // The owner's process takes its turn, unless it has chunk servers.
    expect((await moved(writer)).otherNodes).toBeGreaterThanOrEqual(40);
    await using reader = await TestMount.mount(cluster, { args });
    await runOk("sh", ["-c", `cat small-* | cmp -n 6600000 - "${content}/0"`], { cwd: reader.path });
    expect((await moved(reader)).otherNodes).toBeGreaterThan(20);
    await runOk("sh", ["-c", "rm small-*"], { cwd: writer.path });
  },
  TIMEOUT_MS,
);

async function connect(tenant: string, role: ClientRole, addr: string): Promise<NodeClient> {
  const { ca, cert, key } = await readCredentialsFile(await cluster.credentials(tenant), async () => "");
  const client = new NodeClient({
    addrs: addr.split(","),
    tls: { ca, cert, key },
    sessionId: crypto.getRandomValues(new Uint8Array(SESSION_ID_BYTES)),
    role,
    clientVersion: "test",
    requestTimeoutMs: TIMEOUT_MS,
    connectTimeoutMs: TIMEOUT_MS,
  });
  await client.connect();
  return client;
}

test(
  "a node that does not own the tenant issues a receipt that is valid for one chunk and tenant; it refuses tenants near their limit",
  async () => {
    const id = new Uint8Array(32).fill(9);
    const body = [new Uint8Array(1_000).fill(1)];
    const own = await connect("t", "meta", cluster.addr);
    const otherTenant = await connect("u", "meta", cluster.addr);
    const owner = await cluster.owner();
    const other = cluster.node([...cluster.nodes.keys()].find((name) => name !== owner) ?? "").addr;
    const { members } = (await own.call("discover", {})).response;
    expect(members.filter(({ role }) => role === "owner").map(({ address }) => address)).toEqual([cluster.node(owner).addr]);
    expect(members.length).toBe(cluster.nodes.size);
    const proxy = await connect("t", "chunks", other);
    const { receipt } = (await proxy.call("chunkPut", { id }, { body })).response;
    const isStored = async (client: NodeClient, chunk: Uint8Array, shown: Uint8Array) =>
      (await client.call("chunkReceipts", { receipts: [{ id: chunk, receipt: shown }] })).response.areStored[0];
    expect(await isStored(own, id, receipt)).toBeTrue();
    expect(await isStored(own, new Uint8Array(32).fill(8), receipt)).toBeFalse();
    expect(await isStored(own, id, new Uint8Array(RECEIPT_BYTES))).toBeFalse();
    expect(await isStored(otherTenant, id, receipt)).toBeFalse();
    expect((await proxy.call("chunkGet", { id, offset: 0, length: 1_000 })).body).toEqual(body[0] as Uint8Array);
    await until(async () => {
      const strange = await connect("u", "chunks", other).catch(() => null);
      if (strange === null) return false;
      await expect(strange.call("chunkGet", { id, offset: 0, length: 1_000 })).rejects.toMatchObject({ code: "not_found" });
      await expect(strange.call("namespaceList", {})).rejects.toMatchObject({ code: "not_authorized" });
      await strange.close();
      return true;
    }, "the other node to have heard of the tenant");
    await runOk(KISEKI, ["tenant", "limit", "t", "--bytes", "1M", "--data-dir", cluster.node(owner).dataDir]);
    await until(async () => {
      const refused = await proxy.call("chunkPut", { id }, { body }).catch((error: unknown) => error);
      return refused instanceof Error && "code" in refused && refused.code === "over_quota";
    }, "the limit to be known there");
    for (const client of [own, otherTenant, proxy]) await client.close();
    expect((await run(KISEKI, ["tenant", "limit", "t", "--bytes", "none", "--data-dir", cluster.node(owner).dataDir])).status).toBe(0);
  },
  TIMEOUT_MS,
);
