// @needs strace, sqlite3
/** Epochs of many applications on a snapshot mount, whose reader threads serve the staged files. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { closeSync, constants, openSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { maxOf } from "#common/arrays.ts";
import { until } from "../support/deadline.ts";
import { allowWarnings, cleanUp, declareFault, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { longTest } from "../support/long.ts";
import { DROP_KERNEL_CACHE, dropKernelCache } from "../support/mount/kernel-cache.ts";
import { MIB, POOL_FORMS } from "../support/mount/l2.ts";
import { bytesByReaders, duringEpochs, epochs, readersOf, untilReadersServe } from "../support/mount/readers.ts";
import { activityOf, requestsDuring } from "../support/mount/request-counts.ts";
import { controlOf, poolOf, stage } from "../support/mount/staging.ts";

const PICTURE_BYTES = 110_000;
const PICTURES = 48;
/** These sizes lie around the limits of a record, a block, a pack, and the table of whole chunks. */
const OTHER_SIZES = [1, 6_000, 32_768, 40_001, 65_536, 65_537, 262_144, 322_957, 524_288];
const STREAMS = 6;
const STREAM_MIB = 6;
const THREADS = 4;
/** This kernel sends OPEN and RELEASE, and cannot resend requests. */
const OLD_KERNEL = { KISEKI_DEBUG_KERNEL: "6.8" };

let node: TestNode;
let original: string;

const sh = (cwd: string, script: string): Promise<string> => runOk("bash", ["-ec", `cd "$0"; ${script}`, cwd], { timeoutMs: 600_000 });
const both = (mount: TestMount, directory = "whole"): [string, string] => [join(original, directory), join(mount.path, directory)];
const statsOf = (mount: TestMount) => controlOf(poolOf(mount)).stats();
const filesOf = (mount: TestMount): string => join(poolOf(mount), "files", readdirSync(join(poolOf(mount), "files")).join());

async function mountStaged(path = "/", args: readonly string[] = [], env: Record<string, string> = {}): Promise<TestMount> {
  const mount = await TestMount.mount(node, { args: ["-o", `snapshot=v1,reader_threads=${THREADS}`, ...args], env });
  await stage(poolOf(mount), path);
  await until(() => readersOf(mount).size === THREADS, "the reader threads");
  return mount;
}

/** Runs `work` while the reader threads take all requests. */
function whileServing(mount: TestMount, work: () => Promise<unknown>, ...options: string[]): Promise<void> {
  return duringEpochs(...both(mount), () => untilReadersServe(mount).then(work), ...options);
}

/** Makes a system call of these threads fail, as strace's option `inject` describes it. */
function inject(threads: Iterable<number>, rule: string, ...more: string[]): Bun.Subprocess {
  return Bun.spawn(["strace", "-qq", "-o", "/dev/null", "-p", [...threads].join(), "-e", `inject=${rule}`, ...more]);
}

beforeAll(async () => {
  node = await TestNode.start();
  original = tempDirectory("original-");
  await sh(
    original,
    `mkdir whole parts streams; head -c ${PICTURES * PICTURE_BYTES} /dev/urandom | split -d -b ${PICTURE_BYTES} - whole/p; cp whole/p00 whole/same
    for size in ${OTHER_SIZES.join(" ")}; do head -c $size /dev/urandom > whole/$size; done
    head -c ${STREAMS * STREAM_MIB}M /dev/urandom | split -d -b ${STREAM_MIB}M - streams/s
    for name in shrunk grown patched; do cp whole/p01 parts/$name; done
    for name in large holey appended overwritten; do head -c 1524289 /dev/urandom > parts/$name; done`,
  );
  const live = await TestMount.mount(node, { hasTenantKey: true });
  await sh(
    live.path,
    `cp -r ${original}/* .; mkdir -p kinds/directory; cd kinds; mkfifo fifo; mknod device c 1 3; ln -s nowhere link; ln ../whole/1 hard
    echo secret > private; chown 7:8 private; chmod 4600 private; touch -d '1960-01-01 00:00:00.5' old; truncate -s 5T sparse; sync .`,
  );
  for (const tree of [original, live.path])
    await sh(
      join(tree, "parts"),
      `truncate -s 70000 shrunk; truncate -s 200000 grown; echo x | dd of=patched bs=1 seek=9 conv=notrunc; echo end >> appended
      fallocate -p -o 70001 -l 300000 holey; dd if=../whole/p02 of=overwritten bs=100003 seek=3 conv=notrunc`,
    );
  await runOk(KISEKI, ["snapshot", "create", live.path, "v1"]);
  await live.unmount();
});
afterAll(cleanUp);

test.each(POOL_FORMS)("[STAGE-11] %s pool: reader threads serve it, also after restaging, and end with its release", async (_, args) => {
  await using mount = await mountStaged("/", args);
  const pool = poolOf(mount);
  const first = readersOf(mount);
  await whileServing(mount, async () => {
    await stage(pool, "/");
    await until(() => ![...readersOf(mount).keys()].some((id) => first.has(id)), "the first threads to exit");
    await untilReadersServe(mount);
  });
  const before = bytesByReaders(mount);
  await duringEpochs(...both(mount, "parts"), () => until(() => bytesByReaders(mount) > before + 30 * MIB, "replies for patched files"));
  expect(await statsOf(mount)).toMatchObject({ reads: { misses: 0 }, datasets: [{ state: "complete" }] });
  await controlOf(pool).release({ all: true });
  await until(() => readersOf(mount).size === 0, "all threads to exit");
  expect(mount.log()).not.toContain("reader thread");
});

test("the manifest stays locked when reader threads close it", async () => {
  await using mount = await mountStaged("/whole");
  const [manifest = ""] = new Bun.Glob("staging/*.manifest").scanSync({ cwd: poolOf(mount), absolute: true });
  const first = readersOf(mount);
  await whileServing(mount, () => stage(poolOf(mount), "/parts"));
  await until(() => ![...readersOf(mount).keys()].some((id) => first.has(id)), "the first threads to exit");
  expect((await run("sqlite3", [manifest, "SELECT count(*) FROM inode"])).stderr).toContain("database is locked");
});

test("reader threads show the attributes that the main thread shows, and leave root_squash to it", async () => {
  await using mount = await mountStaged("/", ["-o", "root_squash,allow_other"]);
  const user = "setpriv --reuid 7 --regid 8 --clear-groups";
  const names = "kinds/{private,fifo,device,link,hard,old,sparse,directory} parts/{holey,grown}";
  const described = (): Promise<string> => sh(mount.path, `${user} stat -c '%n %i %f %h %u %g %t:%T %s %b %x %y %z' ${names}`);
  const expected = await described();
  await whileServing(mount, async () => {
    await dropKernelCache(mount);
    expect(await described()).toBe(expected);
    expect(await sh(mount.path, `${user} cat kinds/private; ! cat kinds/private kinds/absent 2>&1`)).toBe(
      "secret\ncat: kinds/private: Permission denied\ncat: kinds/absent: No such file or directory\n",
    );
  });
});

test("[STAGE-11] statistics and profiles count each request of the reader threads once", async () => {
  await using mount = await mountStaged("/whole", [], OLD_KERNEL);
  await sh(mount.path, "stat whole");
  const read = `for i in range(${PICTURES}): open(f"whole/p{i:02}", "rb").read()`;
  const counts = await requestsDuring(mount.path, () => sh(mount.path, `python3 -I -c '${read}'`));
  expect(counts).toMatchObject({ lookup: PICTURES, open: PICTURES, ioctl: PICTURES, read: PICTURES });
  expect((await activityOf(mount.path)).fuse.read?.bytes).toBe(PICTURES * PICTURE_BYTES);
  expect((await statsOf(mount)).reads.l2Hits).toBe(2 * PICTURES);
  expect(bytesByReaders(mount)).toBeGreaterThan((PICTURES * PICTURE_BYTES) / 2);
  await whileServing(mount, async () => {
    const profile = JSON.parse(await runOk(KISEKI, ["profile", "--json", "--interval", "1", mount.path]));
    expect(profile.processes[0]).toMatchObject({ command: "python3" });
    expect(profile.processes[0].bytes).toBeGreaterThan(PICTURE_BYTES);
  });
});

test("a lone stream keeps its prefetching, small random reads keep L1, and several streams use every reader thread", async () => {
  await using mount = await mountStaged("/streams");
  await sh(mount.path, "head -c 3M streams/s00 > /dev/null");
  const { read } = (await activityOf(mount.path)).fuse;
  await until(async () => (await statsOf(mount)).l1.bytes > (read?.bytes ?? Number.NaN), "prefetched blocks");
  expect(bytesByReaders(mount)).toBeLessThan(PICTURE_BYTES);
  await duringEpochs(...both(mount, "streams"), () =>
    until(
      () =>
        readersOf(mount)
          .values()
          .every((bytes) => bytes > 8 * MIB),
      "all threads",
    ),
  );
  await stage(poolOf(mount), "/whole");
  await whileServing(mount, async () => {
    const before = (await statsOf(mount)).reads.l1Hits;
    await sh(mount.path, "for i in $(seq 11); do dd if=streams/s01 of=/dev/null iflag=direct bs=4k skip=999 count=1; done");
    expect((await statsOf(mount)).reads.l1Hits).toBeGreaterThanOrEqual(before + 10);
  });
});

test("[CACHE-5, STAGE-4] corrupt, truncated and deleted staged data comes from the node, and is counted", async () => {
  declareFault();
  await using mount = await mountStaged("/whole");
  const files = filesOf(mount);
  const [truncated, deleted] = readdirSync(files).filter((name) => !name.endsWith(".pack"));
  await sh(files, `echo corrupt | dd of=$(echo *.pack) conv=notrunc; truncate -s 4096 ${truncated}; rm ${deleted}`);
  await epochs(...both(mount));
  expect(Object.keys((await statsOf(mount)).l2?.faults ?? {}).sort()).toEqual(["crc", "missing", "short"]);
  await whileServing(mount, async () => {
    // The mount deletes all of these files as soon as it finds one corrupt.
    await sh(poolOf(mount), "for file in staging/*.manifest*; do shred -n 1 $file || test ! -e $file; done");
    await until(() => readersOf(mount).size === 0, "the dataset to be dropped");
  });
});

test("[STAGE-11] a reader thread that dies is replaced, and a pool without O_DIRECT is read through the page cache", async () => {
  allowWarnings("a reader thread has failed");
  await using mount = await mountStaged("/whole");
  await whileServing(mount, async () => {
    await using _fault = inject(readersOf(mount).keys().take(1), "read:error=EIO");
    await until(() => mount.log().includes("a reader thread has failed"), "the thread's death");
    await until(() => readersOf(mount).size === THREADS, "new threads");
    await untilReadersServe(mount);
  });
  const isBufferedPack = `for fd in $(find fd -lname '*.pack' -printf '%f '); do echo $(($(sed -n 's/^flags://p' fdinfo/$fd) & ${constants.O_DIRECT})); done`;
  await whileServing(mount, async () => {
    const [pack = ""] = new Bun.Glob("*.pack").scanSync({ cwd: filesOf(mount), absolute: true });
    await using _fault = inject(readersOf(mount).keys(), "pread64:error=EINVAL:when=1", "-P", pack);
    await until(async () => /^0$/m.test((await run("bash", ["-c", `cd /proc/${mount.pid}; ${isBufferedPack}`])).stdout), "a buffered pack");
    await untilReadersServe(mount);
  });
  expect((await statsOf(mount)).reads.misses).toBe(0);
});

test("[STAGE-11, CACHE-10] the request of a reader thread whose disk hangs is served by the node, and umount returns", async () => {
  declareFault();
  await using mount = await mountStaged();
  const inode = (await sh(mount.path, "stat -c %i streams/s05")).trim();
  const [image = ""] = new Bun.Glob(`${inode}-*`).scanSync({ cwd: filesOf(mount), absolute: true });
  // The open of a FIFO blocks. The second name outlasts the pool's wipe.
  const fifo = join(tempDirectory("fifo-"), "fifo");
  await sh("/", `mkfifo ${fifo}; ln -f ${fifo} '${image}'`);
  const isHung = (id: number): boolean => /wait_for_partner|fifo_open/.test(readFileSync(`/proc/${id}/wchan`, "utf8"));
  await whileServing(mount, () => sh(mount.path, `for i in 0 1 2 5; do cmp -n 4096 {.,${original}}/streams/s0$i; done`));
  expect(readersOf(mount).keys().some(isHung)).toBeTrue();
  await epochs(...both(mount, "streams"));
  expect((await statsOf(mount)).l2).toMatchObject({ faults: { timeout: 1 } });
  expect(await run(KISEKI, ["umount", mount.path])).toMatchObject({ status: 0 });
  closeSync(openSync(fifo, constants.O_RDWR));
});

test("[STAGE-3] during an outage reader threads serve on, and a signal ends a forwarded call", async () => {
  await using mount = await mountStaged("/whole");
  await whileServing(mount, async () => {
    await node.stop();
    try {
      expect((await run("timeout", ["0.3", "stat", join(mount.path, "parts/large")])).status).toBe(124);
      await untilReadersServe(mount);
    } finally {
      await node.restart();
    }
  });
});

async function crash(mount: TestMount): Promise<void> {
  const restarts = (): number => mount.log().split("this process recovers the mount").length;
  const before = restarts();
  process.kill(mount.pid, "SIGKILL");
  await until(() => restarts() > before, "the restart");
}

test("[CRASH-1] applications notice no live upgrade, wipe or crash, with reader threads and without", async () => {
  declareFault();
  await using mount = await mountStaged("/whole");
  const readCount = async (): Promise<number> => (await activityOf(mount.path).catch(() => null))?.fuse.read?.latency.count ?? 0;
  const replace = () => runOk(KISEKI, ["mount", "--replace", mount.path]);
  const wipe = () => runOk(KISEKI, ["cache", "wipe", mount.path]);
  await whileServing(mount, async () => {
    await replace();
    await untilReadersServe(mount);
    await wipe();
    await until(() => readersOf(mount).size === 0, "all threads to exit");
    await stage(poolOf(mount), "/whole");
    await untilReadersServe(mount);
    for (const disturb of [crash, replace, wipe, crash]) {
      await disturb(mount);
      const before = await readCount();
      await until(async () => (await readCount()) > before + 2 * PICTURES, "further reads");
    }
  });
  expect(mount.log()).not.toContain("rejected a reply");
  await mount.unmount();
});

test("[CRASH-1] without FUSE_NOTIFY_RESEND, no call hangs that a reader thread had taken, long after the main thread's last", async () => {
  declareFault();
  await using mount = await mountStaged("/whole", [], OLD_KERNEL);
  const disturb = async (): Promise<void> => {
    await until(async () => ((await activityOf(mount.path)).fuse.read?.latency.count ?? 0) > 5_000, "many requests");
    await crash(mount);
  };
  await whileServing(mount, disturb, "--tolerate-eio");
  await epochs(...both(mount));
});

longTest(
  "[STAGE-11] the memory of eight reader threads stays level over a million reads",
  async () => {
    await using live = await TestMount.mount(node, { hasTenantKey: true });
    await sh(
      live.path,
      "mkdir many; for size in 6000 40000; do head -c $((size * 10000)) /dev/urandom | split -d -a 4 -b $size - many/$size-; done",
    );
    await runOk(KISEKI, ["snapshot", "create", live.path, "v2"]);
    await using mount = await TestMount.mount(node, { args: ["-o", "snapshot=v2,reader_threads=8,cache_l1_max=16M"] });
    await stage(poolOf(mount), "/many");
    const residentMib = [];
    for (let epoch = 0; epoch < 50; epoch++) {
      await sh(mount.path, `${DROP_KERNEL_CACHE} "$0"; echo many/{6000,40000}-{0000..9999} | xargs -n 1250 -P 16 cat > /dev/null`);
      residentMib.push(Math.round((await activityOf(mount.path)).process.residentBytes / MIB));
    }
    console.log(`resident MiB after each 20,000 reads: ${residentMib.join(" ")}`);
    expect((await activityOf(mount.path)).fuse.read?.latency.count).toBeGreaterThanOrEqual(1_000_000);
    expect(bytesByReaders(mount)).toBeGreaterThan(0.9 * 500_000 * 46_000);
    expect(maxOf(residentMib.slice(25))).toBeLessThan(maxOf(residentMib.slice(0, 10)) + 16);
  },
  1_800_000,
);
