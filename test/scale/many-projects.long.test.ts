/** Many projects of one tenant: a mount that walks them all, as on a login node, and the list of their usage. */
import { afterAll, expect, test } from "bun:test";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { cleanUp, KISEKI, runOk, TestMount, TestNode } from "../support/harness.ts";
import { createProjects, fill, jobRequests, leaseCount, prepareJob, walk } from "./projects.ts";

const TIMEOUT_MS = 1_800_000;
/** cache_l1_max and the 150 MiB of docs/use/MOUNT.md. */
const MEMORY_MIB = 256 + 150;
/** COSTS.md allows this much more if L1 and the inode cache are both full. */
const ATTRIBUTES_MIB = 130;
/** The inodes that a mount caches, and those that it is about to evict. */
const LEASES_MAX = 70_000;
const FILES = 2_000;
/** Fills L1 and the journal, as the users of a login node soon do. */
const FILL_L1 = "head -c 400M /dev/urandom | split -b 200K && sync . && cat x* >/dev/null";

afterAll(cleanUp);

const peakMib = ({ pid }: TestMount): number => Number(/VmHWM:\s+(\d+)/.exec(readFileSync(`/proc/${pid}/status`, "utf8"))?.[1]) >> 10;

test.each([10, 100])(
  "a mount that has walked %d projects stays within the documented memory, and a job on it keeps its cache",
  async (count) => {
    await using node = await TestNode.start();
    const projects = Array.from({ length: count }, (_, i) => `p${i}`);
    await prepareJob(node);
    await using single = await TestMount.mount(node);
    const alone = await jobRequests(single);
    await createProjects(node, projects);
    const writer = await TestMount.mount(node, { namespace: "all" });
    for (const name of projects) await fill(join(writer.path, name, "files"), FILES);
    const writerMib = peakMib(writer);
    console.log(`${count} projects: ${writerMib} MiB to write`);
    await writer.unmount();

    await using login = await TestMount.mount(node, { namespace: "all" });
    for (const name of projects) expect(await walk(join(login.path, name))).toBe(FILES);
    const requests = await jobRequests(login, join(login.path, "default"));
    console.log(`${count} projects: ${peakMib(login)} MiB to walk; ${requests} requests, and ${alone} alone`);
    expect(requests).toBeLessThanOrEqual(2 * alone);
    expect(await leaseCount(node)).toBeLessThan(LEASES_MAX);
    expect(Math.max(writerMib, peakMib(login))).toBeLessThan(MEMORY_MIB);

    await runOk("sh", ["-c", FILL_L1], { cwd: join(login.path, "default"), timeoutMs: TIMEOUT_MS });
    for (const name of projects) await walk(join(login.path, name));
    console.log(`${count} projects: ${peakMib(login)} MiB with a full L1`);
    expect(peakMib(login)).toBeLessThan(MEMORY_MIB + ATTRIBUTES_MIB);
  },
  TIMEOUT_MS,
);

test(
  "[QUOTA-6] namespace list -l knows the trash of 4,096 namespaces after a start",
  async () => {
    await using node = await TestNode.start();
    const projects = Array.from({ length: 4_095 }, (_, i) => `p${i}`);
    await createProjects(node, projects);
    // The node keeps the databases of this many namespaces open.
    for (const names of projects.values().chunks(256)) {
      const writer = await TestMount.mount(node, { namespace: names.join() });
      for (const name of names) writeFileSync(join(writer.path, name, "file"), name);
      await writer.unmount();
    }
    await node.restart();

    const began = performance.now();
    const connection = ["--data-addr", node.addr, "--credentials", await node.credentials("t")];
    const lines = await runOk(KISEKI, ["namespace", "list", "-l", "--json", ...connection], { timeoutMs: TIMEOUT_MS });
    console.log(`${Math.round(performance.now() - began)} ms for the list`);
    expect(Bun.JSONL.parse(lines).filter(({ trash }) => trash.bytes === 0)).toHaveLength(projects.length + 1);
  },
  TIMEOUT_MS,
);
