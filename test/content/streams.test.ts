/** Large reads and writes: writers past the page cache, replies by the chunk workers, and the read-ahead of O_DIRECT. */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { cleanUp, runOk, TestMount, TestNode } from "../support/harness.ts";
import { cacheStats, expectSameBytes, MIB, storeFile, untilStats } from "../support/mount/l2.ts";
import { requestsDuring } from "../support/mount/request-counts.ts";

afterAll(cleanUp);

/** More than L1. */
const FILE_MIB = 40;
const BLOCKS_PER_MIB = 16;
const OPTIONS = ["-o", "cache_l1_max=32M,cache_l2_max=0"];

let node: TestNode;
let mount: TestMount;
let expected: string;
beforeAll(async () => {
  node = await TestNode.start();
  expected = await storeFile(node, "large", FILE_MIB);
  mount = await TestMount.mount(node, { args: OPTIONS });
});

async function python({ path }: TestMount, script: string, ...args: string[]): Promise<string> {
  return (await runOk("python3", ["-c", `import ctypes, mmap, os, sys\n${script}`, ...args], { cwd: path })).trim();
}

/** Prints whether a write has left its page in the page cache, without a reader and with one. */
const LEAVES_PAGE = `
def is_cached(name):
    with open(name, "rb") as f, mmap.mmap(f.fileno(), 0, access=mmap.ACCESS_COPY) as m:
        state = ctypes.create_string_buffer(1)
        assert ctypes.CDLL(None).mincore(ctypes.byref(ctypes.c_char.from_buffer(m)), 1, state) == 0
        return state.raw[0] & 1 == 1
for name in ["alone", "watched"]:
    reader = os.open(name, os.O_RDONLY | os.O_CREAT) if name == "watched" else None
    writer = os.open(name, os.O_WRONLY | os.O_CREAT); other = os.open(name, os.O_RDONLY)
    os.write(writer, bytes(1 << 20)); print(name, is_cached(name))
`;

describe("a write-only descriptor", () => {
  test("does not fill the page cache, unless the file has a reader", async () => {
    expect(await python(mount, LEAVES_PAGE)).toBe("alone False\nwatched True");
  });

  test("keeps the first reader's open from storing pages, because it may have locked them", async () => {
    const script = `
writer = os.open("stored", os.O_WRONLY | os.O_CREAT); os.write(writer, b"first"); os.fsync(writer)
reader = os.open("stored", os.O_RDONLY); print(os.pread(reader, 9, 0))
os.pwrite(writer, b"later", 0); print(os.pread(reader, 9, 0))`;
    const { read } = await requestsDuring(mount.path, async () => expect(await python(mount, script)).toBe("b'first'\nb'later'"));
    expect(read).toBeGreaterThanOrEqual(2);
  });

  test("[WRITE-4] with O_DSYNC or RWF_DSYNC has its bytes on the node when the write returns", async () => {
    const script = `
def stored(): return sum(os.path.getsize(os.path.join(d, n)) == 300_120 for d, _, names in os.walk(sys.argv[1]) for n in names if len(n) >= 64)
for flags, once in [(0, os.RWF_DSYNC), (os.O_DSYNC, 0), (os.O_APPEND | os.O_SYNC, 0)]:
    os.pwritev(os.open(f"synced-{flags}", os.O_WRONLY | os.O_CREAT | flags), [os.urandom(300_000)], 0, once); print(stored())`;
    expect(await python(mount, script, node.dataDir)).toBe("1\n2\n3");
  });
});

/** The bytes that the main thread of a process has written, and those of its other threads. */
function writtenBytes(pid: number): { main: number; others: number } {
  const of = (thread: string | number): number =>
    Number(/^wchar: (\d+)$/m.exec(readFileSync(`/proc/${pid}/task/${thread}/io`, "utf8"))?.[1]);
  const workers = readdirSync(`/proc/${pid}/task`).filter((thread) => {
    try {
      return readFileSync(`/proc/${pid}/task/${thread}/comm`, "utf8").startsWith("Worker");
    } catch {
      // A helper thread of the runtime has ended.
      return false;
    }
  });
  return { main: of(pid), others: workers.reduce((sum, thread) => sum + of(thread), 0) };
}

describe("large reads", () => {
  const blocksFetched = async (): Promise<number> => (await cacheStats(mount)).reads.bypasses;
  const readDirect = (...args: string[]) =>
    runOk("dd", [`if=${join(mount.path, "large")}`, "of=/dev/null", "iflag=direct", "status=none", ...args]);

  test("get their replies from the chunk workers, and a file that exceeds L1 does not fill it", async () => {
    const before = writtenBytes(mount.pid);
    await runOk("bash", ["-c", `dd if=large bs=1M iflag=direct status=none | cmp - ${expected}`], { cwd: mount.path });
    // The main thread steps in for a worker that gets no CPU.
    expect(writtenBytes(mount.pid).others - before.others).toBeGreaterThanOrEqual(MIB);
    const { evictions } = (await cacheStats(mount)).l1;
    await runOk("dd", ["if=large", "of=/dev/null", "bs=1M", "status=none"], { cwd: mount.path });
    await expectSameBytes(join(mount.path, "large"), expected);
    expect((await cacheStats(mount)).l1.evictions - evictions).toBeLessThan(FILE_MIB * BLOCKS_PER_MIB);
  });

  test("[WRITE-7] with O_DIRECT are read ahead of, and the unread blocks expire; small and single ones are not", async () => {
    const before = await blocksFetched();
    const { bytes } = (await cacheStats(mount)).l1;
    await readDirect("bs=64K", "count=16");
    await readDirect("bs=1M", "count=1");
    expect((await blocksFetched()) - before).toBe(2 * BLOCKS_PER_MIB);
    await readDirect("bs=1M", "count=8");
    expect((await blocksFetched()) - before).toBeGreaterThan(10 * BLOCKS_PER_MIB);
    await untilStats(mount, ({ l1 }) => l1.bytes <= bytes);
  });

  test("[WRITE-7] with O_DIRECT see another mount's write to the range that was read ahead", async () => {
    await using other = await TestMount.mount(node, { args: ["--cache-mode", "bypass"] });
    const script = `
with open("changed", "wb") as f: f.write(os.urandom(12 << 20))
fd = os.open("changed", os.O_RDONLY | os.O_DIRECT); block = mmap.mmap(-1, 1 << 20)
for _ in range(6): os.readv(fd, [block])
with open(sys.argv[1], "r+b") as f: f.seek(6 << 20); f.write(b"theirs"); f.flush(); os.fsync(f.fileno())
os.readv(fd, [block]); print(block[:6])`;
    expect(await python(mount, script, join(other.path, "changed"))).toBe("b'theirs'");
  });
});
