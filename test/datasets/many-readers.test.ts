/** Epochs of many readers on a snapshot mount with several workers, which then fetch, verify and reply. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { POOL_FORMS } from "../support/mount/l2.ts";
import { activityOf } from "../support/mount/request-counts.ts";
import { controlOf, poolOf, stage } from "../support/mount/staging.ts";

const PICTURE_BYTES = 110_000;
const PICTURES = 48;
/** Around the limits of a block, a pack, and a reply from the disk. */
const OTHER_SIZES = [40_001, 65_536, 65_537, 262_144, 322_957, 524_288];
const READERS = 16;

/** Arguments: original, copy, readers, and a file that must exist before they stop. Each reads whole files and a range of each. */
const EPOCHS = `
import os, random, sys
from concurrent.futures import ThreadPoolExecutor
original, copy, readers, stop = sys.argv[1:]
def check(name):
    with open(f"{original}/{name}", "rb") as file:
        expected = file.read()
    fd = os.open(f"{copy}/{name}", os.O_RDONLY)
    os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_RANDOM)
    for start, length in (0, len(expected) + 1), (random.Random(name).randrange(len(expected)), 40000):
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
        assert os.pread(fd, length, start) == expected[start : start + length], name
    os.close(fd)
with ThreadPoolExecutor(int(readers)) as pool:
    while list(pool.map(check, os.listdir(original))) and not os.path.exists(stop):
        pass
`;

let node: TestNode;
let original: string;

const sh = (cwd: string, script: string): Promise<string> => runOk("bash", ["-ec", script], { cwd });
const mountSnapshot = (args: string[] = []): Promise<TestMount> =>
  TestMount.mount(node, { args: ["-o", "snapshot=v1,transfer_workers=4", ...args] });
const epochs = (mount: TestMount, readers: number, directory = "whole", stop = "/"): Promise<string> =>
  runOk("python3", ["-c", EPOCHS, join(original, directory), join(mount.path, directory), String(readers), stop], { timeoutMs: 110_000 });

/** The bytes that threads other than the main one have written during `work`. */
async function writtenByWorkers({ pid }: TestMount, work: () => Promise<unknown>): Promise<number> {
  const written = (path: string): number => Number(/wchar: (\d+)/.exec(readFileSync(path, "utf8"))?.[1]);
  const total = (): number => written(`/proc/${pid}/io`) - written(`/proc/${pid}/task/${pid}/io`);
  const before = total();
  await work();
  return total() - before;
}

beforeAll(async () => {
  node = await TestNode.start();
  original = tempDirectory("original-");
  await sh(
    original,
    `mkdir whole parts; head -c ${PICTURES * PICTURE_BYTES} /dev/urandom | split -d -b ${PICTURE_BYTES} - whole/p; cp whole/p00 whole/same
    for size in ${OTHER_SIZES.join(" ")}; do head -c $size /dev/urandom > whole/$size; done
    for name in shrunk grown patched; do cp whole/p01 parts/$name; done; head -c 524289 /dev/urandom > parts/large`,
  );
  const live = await TestMount.mount(node);
  await sh(live.path, `cp -r ${original}/* .; sync .`);
  for (const tree of [original, live.path])
    await sh(join(tree, "parts"), "truncate -s 70000 shrunk; truncate -s 200000 grown; echo x | dd of=patched bs=1 seek=9 conv=notrunc");
  await runOk(KISEKI, ["snapshot", "create", live.path, "v1"]);
  await live.unmount();
});
afterAll(cleanUp);

test.each(POOL_FORMS)(
  "staged %s files of one chunk bypass L1, also after restaging, and workers reply only if there are several readers",
  async (_, args) => {
    await using mount = await mountSnapshot(args);
    const pool = poolOf(mount);
    await stage(pool, "/");
    await epochs(mount, READERS);
    expect(await writtenByWorkers(mount, () => epochs(mount, 1))).toBeLessThan(PICTURE_BYTES);
    await stage(pool, "/");
    await until(
      async () => (await writtenByWorkers(mount, () => epochs(mount, READERS))) > (PICTURES * PICTURE_BYTES) / 2,
      "workers' replies",
    );
    const { reads, l1 } = await controlOf(pool).stats();
    expect([reads.l1Hits, reads.l2Hits > 6 * PICTURES, l1.bytes]).toEqual([0, true, 0]);
    await epochs(mount, READERS, "parts");
    expect((await controlOf(pool).stats()).reads.misses).toBe(0);
  },
);

test("[CACHE-5, STAGE-4] corrupt, truncated and deleted staged data comes from the node, and is counted", async () => {
  await using mount = await mountSnapshot();
  const pool = poolOf(mount);
  await stage(pool, "/whole");
  const files = join(pool, "files", readdirSync(join(pool, "files")).join());
  const [truncated, deleted] = readdirSync(files).filter((name) => !name.endsWith(".pack"));
  await sh(files, `echo corrupt | dd of=$(echo *.pack) conv=notrunc; truncate -s 4096 ${truncated}; rm ${deleted}`);
  await epochs(mount, READERS);
  expect(Object.keys((await controlOf(pool).stats()).l2?.faults ?? {}).sort()).toEqual(["crc", "missing", "short"]);
});

test.each(["staged", "not staged"])("readers of files that are %s notice no crash, live upgrade or wipe", async (state) => {
  await using mount = await mountSnapshot();
  if (state === "staged") await stage(poolOf(mount), "/");
  const stop = join(tempDirectory("stop-"), "stop");
  const readCount = async (): Promise<number> => (await activityOf(mount.path).catch(() => null))?.fuse.read?.latency.count ?? 0;
  const moreReads = async (): Promise<void> => {
    const before = await readCount();
    await until(async () => (await readCount()) > before + 2 * PICTURES, "further reads");
  };
  const disturb = async (): Promise<void> => {
    await moreReads();
    process.kill(mount.pid, "SIGKILL");
    await until(() => mount.log().includes("this process recovers the mount"), "the restart");
    for (const command of [
      ["mount", "--replace"],
      ["cache", "wipe"],
    ]) {
      await moreReads();
      await runOk(KISEKI, [...command, mount.path]);
    }
    await moreReads();
  };
  await Promise.all([epochs(mount, READERS, "whole", stop), disturb().finally(() => Bun.write(stop, ""))]);
  expect(mount.log()).not.toContain("rejected a reply");
  await mount.unmount();
});
