/** The memory of a mount whose applications have far more bytes in flight than its L1 holds. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { cleanUp, runOk, TestMount, TestNode } from "../support/harness.ts";
import { py } from "../support/posix/posix.ts";

afterAll(cleanUp);

const L1_MIB = 16;
/** docs/use/MOUNT.md allows about 150 MiB besides L1. The margin is for the timing of garbage collections. */
const ALLOWED_MIB = 1.25 * (L1_MIB + 150);

let mount: TestMount;
beforeAll(async () => {
  mount = await TestMount.mount(await TestNode.start(), { args: ["-o", `cache_l1_max=${L1_MIB}M,cache_l2_max=0,transfer_workers=1`] });
});

test("32 O_DIRECT writers and readers stay within the memory that the manual allows", async () => {
  const script = py`
    import concurrent.futures, mmap, os, threading
    together, size = threading.Barrier(32), 6 << 20
    def rank(number):
        written, read = mmap.mmap(-1, size), mmap.mmap(-1, size)
        written[:] = os.urandom(4096) * (size // 4096)
        fd = os.open(f"part{number}", os.O_RDWR | os.O_CREAT | os.O_DIRECT)
        together.wait()
        return os.write(fd, written) == size and os.preadv(fd, [read], 0) == size and read[:] == written[:]
    print(sum(concurrent.futures.ThreadPoolExecutor(32).map(rank, range(32))))
  `;
  expect(await runOk("python3", ["-c", script], { cwd: mount.path })).toBe("32\n");
  const peakKib = Number(/VmHWM:\s*(\d+)/.exec(readFileSync(`/proc/${mount.pid}/status`, "utf8"))?.[1]);
  expect(peakKib / 1024).toBeLessThan(ALLOWED_MIB);
});

// This mount has 32 slots. A write of exactly 32 MiB leaves no further request that would start the queued writeback.
test.each([32, 40])("an O_DIRECT write of %d MiB leaves a slot for the writeback that its replies wait for", async (mib) => {
  const script = py`
    import mmap, os
    size = ${mib} << 20
    fd = os.open("mapped${mib}", os.O_RDWR | os.O_CREAT); os.ftruncate(fd, size + 4096)
    mapping, data = mmap.mmap(fd, 0), mmap.mmap(-1, size)
    data[:] = b"d" * size; mapping[-1:] = b"m"
    assert os.write(os.open("mapped${mib}", os.O_WRONLY | os.O_DIRECT), data) == size
    print(mapping[size - 1 : size], mapping[-1:])
  `;
  expect(await runOk("python3", ["-c", script], { cwd: mount.path })).toBe("b'd' b'm'\n");
  expect(mount.log()).not.toContain("the kernel does not take notifications");
});
