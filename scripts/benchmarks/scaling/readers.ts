/**
 * The cost of a reader to a storage node: its memory, its CPU while idle, and its CPU for one epoch over a small dataset. The readers are
 * 64 real mounts or 1,000 simulated clients, of a snapshot or of the live namespace. Each row has a newly started node.
 */
import { readFileSync } from "node:fs";
import { KIB, RESPONSE_RECORDS_MAX, ROOT_INO, SESSION_ID_BYTES } from "#common/protocol/limits.ts";
import { snapshotAddress } from "#common/protocol/model/snapshots.ts";
import { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { KISEKI, runOk, TestMount, TestNode } from "#test/support/harness.ts";
import { markdownTable } from "../harness/report.ts";
import { cpuMicroseconds } from "./cpu-time.ts";

const DIRECTORIES = 5;
const FILES_EACH = 100;
/** Stored in its record, so the epoch is all metadata. */
const FILE_BYTES = KIB;
/** Readers that start or read concurrently. */
const AT_ONCE = 8;
/** Ten heartbeats of each reader. CPU time is counted in steps of 10 ms. */
const IDLE_MS = 17_000;
const TIMEOUT_MS = 120_000;

const FILL = `
import os
for d in range(${DIRECTORIES}):
    os.mkdir(str(d))
    for f in range(${FILES_EACH}):
        with open(f"{d}/{f}", "wb") as file: file.write(os.urandom(${FILE_BYTES}))
`;

interface Reader {
  /** Reads every file once. Returns their number. */
  epoch(): Promise<number>;
  close(): Promise<void>;
}

/** `snapshotId` is null for the live namespace. */
type OpenReader = (node: TestNode, snapshotId: number | null) => Promise<Reader>;

const openMount: OpenReader = async (node, snapshotId) => {
  const mount = await TestMount.mount(node, { args: ["-o", snapshotId === null ? "ro" : "snapshot=v1"] });
  const epoch = async (): Promise<number> => Number(await runOk("sh", ["-c", "cat */* | wc -c"], { cwd: mount.path })) / FILE_BYTES;
  return { epoch, close: () => mount.kill() };
};

/** A session that lists every directory with its inodes and their inline content, and decrypts nothing. */
const openClient: OpenReader = async (node, snapshotId) => {
  const { ca, cert, key } = JSON.parse(readFileSync(await node.credentials("t"), "utf8"));
  const client = new NodeClient({
    addrs: [node.addr],
    tls: { ca, cert, key },
    sessionId: crypto.getRandomValues(new Uint8Array(SESSION_ID_BYTES)),
    role: "meta",
    clientVersion: "benchmark",
    requestTimeoutMs: TIMEOUT_MS,
    connectTimeoutMs: TIMEOUT_MS,
  });
  await client.connect();
  const ns = snapshotId === null ? "default" : snapshotAddress("default", snapshotId);
  const page = { ns, after: new Uint8Array(), limit: RESPONSE_RECORDS_MAX, inodes: true, leaseDir: true };
  const list = async (dir: number) =>
    (await client.call("list", { ...page, dir, want: { lease: true, region0MaxBytes: 2 * FILE_BYTES } })).response.entries;
  const epoch = async (): Promise<number> => {
    let files = 0;
    for (const { dentry } of await list(ROOT_INO)) files += (await list(dentry.link)).filter(({ inode }) => inode?.region0).length;
    return files;
  };
  return { epoch, close: async () => client.abandon() };
};

const READERS = { mounts: { count: 64, open: openMount }, clients: { count: 1_000, open: openClient } };

async function inParallel(count: number, work: (index: number) => Promise<void>): Promise<void> {
  let next = 0;
  const worker = async (): Promise<void> => {
    while (next < count) await work(next++);
  };
  await Promise.all(Array.from({ length: AT_ONCE }, worker));
}

function residentKib(pid: number): number {
  return Number(/^VmRSS:\s+(\d+)/m.exec(readFileSync(`/proc/${pid}/status`, "utf8"))?.[1]);
}

async function readAll(reader: Reader): Promise<void> {
  const files = await reader.epoch();
  if (files !== DIRECTORIES * FILES_EACH) throw new Error(`an epoch read ${files} files, expected ${DIRECTORIES * FILES_EACH}`);
}

/** The figures of one row, for each reader. */
async function measure(node: TestNode, { count, open }: (typeof READERS)["mounts"], snapshotId: number | null): Promise<string[]> {
  await node.restart();
  // The first reader opens the shard and fills its page cache.
  const first = await openClient(node, snapshotId);
  await readAll(first);
  await first.close();
  const cpuMsEach = async (work: () => Promise<unknown>): Promise<number> => {
    const before = cpuMicroseconds(node.pid);
    await work();
    return (cpuMicroseconds(node.pid) - before) / 1_000 / count;
  };
  const baseKib = residentKib(node.pid);
  const readers: Reader[] = [];
  const startMs = await cpuMsEach(() => inParallel(count, async () => void readers.push(await open(node, snapshotId))));
  const connectedKib = residentKib(node.pid);
  const epochMs = await cpuMsEach(() => inParallel(count, (index) => readAll(readers[index] as Reader)));
  const idleMs = await cpuMsEach(() => Bun.sleep(IDLE_MS));
  const endKib = residentKib(node.pid);
  await inParallel(count, (index) => (readers[index] as Reader).close());
  const cpu = [startMs.toFixed(1), epochMs.toFixed(1), ((idleMs * 1e6) / IDLE_MS).toFixed(0)];
  return [...cpu, ...[connectedKib, endKib].map((kib) => ((kib - baseKib) / count).toFixed(0)), (endKib / KIB).toFixed(0)];
}

export async function benchReaders(): Promise<string> {
  const node = await TestNode.start();
  const writer = await TestMount.mount(node);
  await runOk("python3", ["-Ic", FILL], { cwd: writer.path });
  const { id } = JSON.parse(await runOk(KISEKI, ["snapshot", "create", writer.path, "v1", "--json"]));
  await writer.unmount();
  const lines: string[][] = [];
  for (const [kind, readers] of Object.entries(READERS))
    for (const view of ["snapshot", "live"])
      lines.push([`${readers.count} ${kind}`, view, ...(await measure(node, readers, view === "live" ? null : id))]);
  const costs = ["start, ms", "epoch, ms", "idle, us/s", "connected, KiB", "after the epoch, KiB", "whole node, MiB"];
  return markdownTable(["readers", "view", ...costs], lines, 2);
}
