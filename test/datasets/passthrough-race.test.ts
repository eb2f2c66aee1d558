/**
 * Applications concurrently read, map, write and replace staged files that are being restaged and released. No call fails, and no byte is
 * wrong.
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { cleanUp, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { POOL_FORMS } from "../support/mount/l2.ts";
import { controlOf, poolOf, stage } from "../support/mount/staging.ts";

const SECONDS = 6;
/** Of each program. A slow machine runs longer. */
const OPERATIONS_MIN = 100;
const FILES = 4;
const BYTES = 1_000_000;

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(cleanUp);

/**
 * Arguments: the directory, a number, seconds. The files contain no zeros, so a zero is invalid data.
 */
const PROGRAM = `
import ctypes, os, random, sys, time
libc = ctypes.CDLL(None, use_errno=True)
libc.mmap.restype = ctypes.c_void_p
libc.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long]
libc.munmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t]
base, number, until = sys.argv[1], int(sys.argv[2]), time.time() + float(sys.argv[3])
chance, held, done = random.Random(number), [], 0
letter = lambda: bytes([97 + chance.randrange(26)])
def check(data): assert b"\\0" not in data, "zeros"
def keep(fd, share):
    if chance.random() < share: held.append(fd)
    else: os.close(fd)
while time.time() < until or done < ${OPERATIONS_MIN}:
    path, what, done = f"{base}/f{chance.randrange(${FILES})}", chance.random(), done + 1
    if what < 0.55:
        fd = os.open(path, os.O_RDONLY | (os.O_DIRECT if what < 0.05 else 0))
        if what >= 0.05: check(os.pread(fd, 100000, chance.randrange(${BYTES} // 100000) * 100000))
        if what > 0.5:
            at = libc.mmap(None, 65536, 1, chance.choice([1, 2]), fd, 0)
            assert at != 2**64 - 1, os.strerror(ctypes.get_errno())
            check(ctypes.string_at(at, 65536))
            libc.munmap(at, 65536)
        keep(fd, 0.3)
    elif what < 0.8:
        fd = os.open(path, chance.choice([os.O_RDWR, os.O_WRONLY, os.O_RDWR | os.O_APPEND]))
        if what < 0.75: os.pwrite(fd, letter() * 4096, 4096 * chance.randrange(200))
        keep(fd, 0.2)
    elif what < 0.85: os.chmod(path, chance.choice([0o644, 0o600]))
    elif what < 0.9: os.stat(path)
    elif what < 0.92 and number == 0:
        with open(path + ".new", "wb") as file: file.write(letter() * ${BYTES})
        os.rename(path + ".new", path)
    elif held: os.close(held.pop(chance.randrange(len(held))))
    if len(held) > 30: os.close(held.pop(0))
`;

test.each(POOL_FORMS)(
  "[PASS-2] all kinds of readers and writers run concurrently with staging and releasing of %s files",
  async (_, args) => {
    await using mount = await TestMount.mount(node, { args });
    const directory = join(mount.path, "set");
    const fill = `rm -rf "$1"; mkdir "$1"; for i in $(seq 0 ${FILES - 1}); do head -c ${BYTES} /dev/zero | tr '\\0' a > "$1/f$i"; done`;
    await runOk("sh", ["-ec", fill, "sh", directory]);
    await stage(poolOf(mount), "/set");
    let isOver = false;
    const staging = (async () => {
      for (let round = 1; !isOver; round++) {
        if (round % 5 === 0) await controlOf(poolOf(mount)).release({ path: "/set" });
        await stage(poolOf(mount), "/set");
        await Bun.sleep(200);
      }
    })();
    const programs = [0, 1, 2, 3].map((number) => run("python3", ["-c", PROGRAM, directory, String(number), String(SECONDS)]));
    try {
      for (const outcome of await Promise.all(programs)) expect(outcome).toEqual({ status: 0, stdout: "", stderr: "" });
    } finally {
      isOver = true;
      await staging;
    }
    await mount.unmount();
  },
);
