/**
 * FUSE passthrough of staged files on real mounts. The tests freeze or kill the client to prove that the kernel reads the files directly.
 */

import { afterAll, beforeAll, expect, test } from "bun:test";
import { readdirSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, Dialog, declareFault, isMounted, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { PLAINTEXT_POOL } from "../support/mount/l2.ts";
import { killClient, untilDead } from "../support/mount/mount-processes.ts";
import { requestsDuring } from "../support/mount/request-counts.ts";
import { cacheDirOf, controlOf, poolOf, poolsIn, stage } from "../support/mount/staging.ts";

const BYTES = 5_000_003;
let node: TestNode;
let other: TestMount;
/** For the tests that neither end their mount nor corrupt its pool. */
let shared: TestMount;
/** Gives each test its own directory. */
let directories = 0;

beforeAll(async () => {
  node = await TestNode.start();
  other = await TestMount.mount(node);
  shared = await TestMount.mount(node, { args: PLAINTEXT_POOL });
});
afterAll(cleanUp);

const sh = (script: string, ...args: string[]): Promise<string> => runOk("sh", ["-ec", script, "sh", ...args]);
const sumOf = async (path: string): Promise<string> => (await sh('sha256sum < "$1"', path)).slice(0, 64);

/** An application with open files. Descriptors have names, and each command gets a one-line reply. */
const PROGRAM = `
import ctypes, fcntl, hashlib, mmap, os, sys
# Not Python's own mapping, which keeps the descriptor.
libc = ctypes.CDLL(None, use_errno=True)
libc.mmap.restype = ctypes.c_void_p
libc.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long]
libc.munmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t]
fds, maps = {}, {}
sha = lambda data: hashlib.sha256(data).hexdigest()
def do(words):
    what, name, *more = words
    if what == "open": fds[name] = os.open(more[0], getattr(os, more[1]) | (os.O_DIRECT if "direct" in more else 0)); return "ok"
    if what == "read": return sha(os.pread(fds[name], ${BYTES} + 1000, 0))
    if what == "write": return str(os.pwrite(fds[name], more[0].encode(), 0))
    if what == "map":
        how = {"private": (mmap.MAP_PRIVATE, mmap.PROT_READ), "shared": (mmap.MAP_SHARED, mmap.PROT_READ),
               "writable": (mmap.MAP_SHARED, mmap.PROT_READ | mmap.PROT_WRITE)}[more[0]]
        at = libc.mmap(None, ${BYTES}, how[1], how[0], fds[name], 0)
        if at == 2**64 - 1: raise OSError(ctypes.get_errno(), "mmap")
        maps[name] = at; return "ok"
    if what == "look": return sha((ctypes.c_char * ${BYTES}).from_address(maps[name]).raw)
    if what == "change": ctypes.memmove(maps[name], more[0].encode(), len(more[0])); return "ok"
    if what == "lock": fcntl.flock(fds[name], fcntl.LOCK_EX | fcntl.LOCK_NB); return "ok"
    if what == "unmap": libc.munmap(maps.pop(name), ${BYTES}); return "ok"
    if what == "close": os.close(fds.pop(name)); return "ok"
    if what == "uncache": os.posix_fadvise(fds[name], 0, 0, os.POSIX_FADV_DONTNEED); return "ok"
for line in sys.stdin:
    try: print(do(line.split()), flush=True)
    except OSError as e: print(e.errno, flush=True)
`;

class Program {
  readonly #dialog = new Dialog("python3", ["-c", PROGRAM]);

  async do(command: string): Promise<string> {
    this.#dialog.say(command);
    return (await this.#dialog.line()) ?? "the program has ended";
  }

  end(): Promise<string> {
    return this.#dialog.end();
  }
}

interface Staged extends AsyncDisposable {
  readonly mount: TestMount;
  /** The dataset's file, in the mount that has staged it and in another. */
  readonly file: string;
  readonly there: string;
  readonly dataset: string;
  readonly sum: string;
}

const imagesIn = (pool: string): string[] => readdirSync(join(pool, "files")).filter((name) => !name.endsWith(".crc"));

async function emptySharedPool(): Promise<void> {
  // A test that has failed may have left the mount frozen.
  shared.resume();
  await controlOf(poolOf(shared)).release({ all: true });
  await until(() => imagesIn(poolOf(shared)).length === 0, "the images to be deleted");
}

/** Stages a new dataset: in a new mount with these arguments, or else in the shared one. */
async function staged(args?: string[]): Promise<Staged> {
  const dataset = `/set${++directories}`;
  await sh(`mkdir "$1" && head -c ${BYTES} /dev/urandom > "$1/file"`, other.path + dataset);
  const mount = args === undefined ? shared : await TestMount.mount(node, { args });
  await stage(poolOf(mount), dataset);
  const [file, there] = [join(mount.path, dataset, "file"), join(other.path, dataset, "file")];
  // A killed client keeps its leases for seconds, and the next test would wait for them.
  const end = (): Promise<void> => (mount.isRunning ? mount.unmount().catch(() => mount.kill()) : mount.kill());
  return { mount, file, there, dataset, sum: await sumOf(there), [Symbol.asyncDispose]: mount === shared ? emptySharedPool : end };
}

test("[PASS-1] a staged file is read without the client, from the disk too", async () => {
  await using set = await staged();
  const program = new Program();
  expect(await program.do(`open a ${set.file} O_RDONLY`)).toBe("ok");
  set.mount.freeze();
  expect(await program.do("read a")).toBe(set.sum);
  expect(await program.do("map a private")).toBe("ok");
  expect(await program.do("uncache a")).toBe("ok");
  await sh(`find "$1" -type f -exec sh -ec 'sync "$0"; dd if="$0" iflag=nocache count=0 status=none' {} ';'`, poolOf(set.mount));
  expect(await program.do("look a")).toBe(set.sum);
  expect(await program.do("read a")).toBe(set.sum);
  set.mount.resume();
  await program.end();
  expect(await sumOf(set.file)).toBe(set.sum);
});

test("[PASS-5] O_DIRECT reads bypass the image while others read it", async () => {
  await using set = await staged();
  const program = new Program();
  await program.do(`open a ${set.file} O_RDONLY`);
  expect(await program.do(`open b ${set.file} O_RDONLY direct`)).toBe("ok");
  set.mount.freeze();
  expect(await program.do("read a")).toBe(set.sum);
  set.mount.resume();
  const before = await controlOf(poolOf(set.mount)).stats();
  expect(await sh('dd if="$1" iflag=direct bs=1M status=none | sha256sum', set.file)).toStartWith(set.sum);
  expect((await controlOf(poolOf(set.mount)).stats()).reads.bypasses).toBeGreaterThan(before.reads.bypasses);
  await program.end();
});

test("[PASS-1] an open descriptor keeps the snapshot while the file is written; later opens see the writes", async () => {
  await using set = await staged();
  const program = new Program();
  await program.do(`open reader ${set.file} O_RDONLY`);
  expect(await program.do(`open writer ${set.file} O_RDWR`)).toBe("ok");
  expect(await program.do("write writer CHANGED")).toBe("7");
  expect(await sh('head -c 7 "$1"', set.file)).toBe("CHANGED");
  expect(await program.do("read reader")).toBe(set.sum);
  expect(await program.do("close writer")).toBe("ok");
  const now = await sumOf(set.there);
  expect(await sh('head -c 7 "$1"', set.there)).toBe("CHANGED");
  expect(await sumOf(set.file)).toBe(now);
  expect(await program.do("read reader")).toBe(set.sum);
  // Further changes of every kind.
  await sh('printf more >> "$1"; printf MIDDLE | dd of="$1" bs=1 seek=1000 conv=notrunc 2>/dev/null', set.file);
  expect(await sumOf(set.file)).toBe(await sumOf(set.there));
  await sh('truncate -s 100 "$1"', set.file);
  expect(await sh('stat -c %s "$1"', set.file)).toBe("100\n");
  expect(await sumOf(set.file)).toBe(await sumOf(set.there));
  expect(await program.do("read reader")).toBe(set.sum);
  await program.end();
  expect(await sumOf(set.file)).toBe(await sumOf(set.there));
});

test("[PASS-3] locks apply between readers of a snapshot and users of the current file", async () => {
  await using set = await staged();
  const program = new Program();
  for (const name of ["a", "b"]) await program.do(`open ${name} ${set.file} O_RDONLY`);
  expect(await program.do("lock a")).toBe("ok");
  expect(await program.do("lock b")).toBe("11");
  for (const name of ["c", "d"]) await program.do(`open ${name} ${set.file} O_RDWR`);
  for (const name of ["c", "d"]) expect(await program.do(`lock ${name}`)).toBe("11");
  await program.end();
});

test("[PASS-2] a shared writable mapping of a staged file changes the file, but not the snapshot that others read", async () => {
  await using set = await staged();
  const program = new Program();
  await program.do(`open reader ${set.file} O_RDONLY`);
  await program.do(`open writer ${set.file} O_RDWR`);
  expect(await program.do("map reader shared")).toBe("ok");
  expect(await program.do("map writer writable")).toBe("ok");
  expect(await program.do("look writer")).toBe(set.sum);
  expect(await program.do("change writer in-place")).toBe("ok");
  const changed = await program.do("look writer");
  expect(changed).not.toBe(set.sum);
  expect(await program.do("read writer")).toBe(changed);
  expect(await program.do("look reader")).toBe(set.sum);
  await program.do("close writer");
  expect([await sumOf(set.file), await sumOf(set.there)]).toEqual([changed, changed]);
  expect(await program.do("read reader")).toBe(set.sum);
  await program.end();
});

test("[PASS-1] new opens read a restaged file while old descriptors still read the previous snapshot", async () => {
  await using set = await staged();
  const program = new Program();
  await program.do(`open old ${set.file} O_RDONLY`);
  await sh(`head -c ${BYTES} /dev/urandom > "$1"`, set.there);
  await stage(poolOf(set.mount), set.dataset);
  const now = await sumOf(set.there);
  await program.do(`open new ${set.file} O_RDONLY`);
  set.mount.freeze();
  expect(await program.do("read old")).toBe(set.sum);
  expect(await program.do("read new")).toBe(now);
  set.mount.resume();
  await program.end();
});

test("[PASS-4] a released file stays on the disk until its last mapping or descriptor is closed", async () => {
  await using set = await staged();
  const pool = poolOf(set.mount);
  const program = new Program();
  await program.do(`open a ${set.file} O_RDONLY`);
  await program.do("map a shared");
  await program.do("close a");
  const released = controlOf(pool).release({ path: set.dataset });
  await Bun.sleep(1_000);
  expect(imagesIn(pool)).toHaveLength(1);
  expect(await sumOf(set.file)).toBe(set.sum);
  expect(await program.do("look a")).toBe(set.sum);
  await program.do("unmap a");
  await released;
  expect(imagesIn(pool)).toEqual([]);
  await program.end();
});

test("[PASS-1, PASS-4] readers keep their snapshot when the client is killed or terminated, and scrub waits for them", async () => {
  declareFault();
  for (const signal of ["SIGKILL", "SIGTERM"] as const) {
    await using set = await staged(PLAINTEXT_POOL);
    const cacheDir = cacheDirOf(set.mount);
    const program = new Program();
    await program.do(`open a ${set.file} O_RDONLY`);
    await program.do("map a private");
    await program.do(`open b ${set.file} O_RDONLY`);
    await program.do("close a");
    if (signal === "SIGKILL") await untilDead(killClient(set.mount.path));
    else process.kill(set.mount.pid, signal);
    await until(() => !set.mount.isRunning, "the supervisor's exit");
    expect((await run(KISEKI, ["scrub", "--cache-dir", cacheDir])).stdout).toContain("an application has this staged file open");
    expect(await program.do("read b")).toBe(set.sum);
    expect(await program.do("look a")).toBe(set.sum);
    const [pool = ""] = poolsIn(cacheDir);
    expect(imagesIn(pool)).toHaveLength(1);
    await program.end();
    expect((await run(KISEKI, ["scrub", "--cache-dir", cacheDir])).status).toBe(0);
    expect(poolsIn(cacheDir)).toEqual([]);
  }
});

test("[PASS-4, OUTAGE-6] a scrub in a sandbox's mount namespace detaches a dead mount from the host, and wipes its staged files", async () => {
  declareFault();
  await using set = await staged(PLAINTEXT_POOL);
  const cacheDir = cacheDirOf(set.mount);
  const program = new Program();
  await program.do(`open a ${set.file} O_RDONLY`);
  await untilDead(killClient(set.mount.path));
  await program.end();
  const sandbox = ["-m", "--propagation", "slave", KISEKI, "scrub", "--cache-dir", cacheDir];
  expect(await run("unshare", sandbox)).toMatchObject({ status: 0, stderr: "" });
  expect([isMounted(set.mount.path), poolsIn(cacheDir)]).toEqual([false, []]);
});

test("[PASS-1] the kernel's writeback cache disables passthrough, and reads return the same bytes", async () => {
  await using set = await staged([...PLAINTEXT_POOL, "-o", "writeback_cache"]);
  expect(await sumOf(set.file)).toBe(set.sum);
  const program = new Program();
  await program.do(`open reader ${set.file} O_RDONLY`);
  await program.do(`open writer ${set.file} O_RDWR`);
  await program.do("write writer CHANGED");
  expect(await sh('head -c 7 "$1"', set.file)).toBe("CHANGED");
  expect(await program.do("read reader")).not.toBe(set.sum);
  await program.end();
});

/** Reads the file with an empty page cache, checks its content, and tells whether the mount process was bypassed. */
async function isPassedThrough({ mount, file, sum }: Staged): Promise<boolean> {
  const requests = await requestsDuring(mount.path, async () => {
    await sh('dd if="$1" iflag=nocache count=0 status=none', file);
    expect(await sumOf(file)).toBe(sum);
  });
  return (requests.read ?? 0) === 0;
}

const imageOf = ({ mount }: Staged): string => join(poolOf(mount), "files", readdirSync(join(poolOf(mount), "files"))[0] ?? "");

test.each([
  ["truncated", 'truncate -s 500000 "$1"'],
  ["extended", 'echo more >> "$1"'],
  [
    "altered under its old times",
    'touch -r "$1" "$1.times"; printf 0123456789 | dd of="$1" conv=notrunc status=none; touch -r "$1.times" "$1"',
  ],
  ["swapped", `head -c ${BYTES} /dev/zero > "$1.new"; touch -r "$1" "$1.new"; mv "$1.new" "$1"`],
  ["deleted", 'rm "$1"'],
])("[CACHE-5, PASS-6] an image that was %s is not passed through until it is restaged", async (_, damage) => {
  declareFault();
  await using set = await staged(PLAINTEXT_POOL);
  const program = new Program();
  // Later opens must not join this one.
  await program.do(`open earlier ${set.file} O_RDONLY`);
  await sh(damage, imageOf(set));
  expect(await isPassedThrough(set)).toBe(false);
  await until(async () => (await controlOf(poolOf(set.mount)).stats()).datasets[0]?.state === "incomplete");
  await program.end();
  await stage(poolOf(set.mount), set.dataset);
  await until(() => isPassedThrough(set));
});

test("[PASS-6] an intact image stays passed through after restaging, and returns to it after a change of its attributes", async () => {
  await using set = await staged();
  await stage(poolOf(set.mount), set.dataset);
  expect(await isPassedThrough(set)).toBe(true);
  await sh('touch "$1"', imageOf(set));
  await until(() => isPassedThrough(set));
  expect((await controlOf(poolOf(set.mount)).stats()).datasets).toMatchObject([{ state: "complete" }]);
});

test("[PASS-7] with nopassthrough the mount process serves staged files, and two overlays stack on the mount", async () => {
  await using set = await staged([...PLAINTEXT_POOL, "-o", "nopassthrough"]);
  expect(await isPassedThrough(set)).toBe(false);
  const stack = `cd "$1"; mount -t tmpfs layers .; cd "$1"; mkdir empty first second
    mount -t overlay first -o "lowerdir=$2:empty" first; mount -t overlay second -o lowerdir=first:empty second; sha256sum < second/file`;
  const args = ["-m", "sh", "-ec", stack, "sh", tempDirectory("layers-"), set.mount.path + set.dataset];
  expect(await runOk("unshare", args)).toStartWith(set.sum);
  const replaced = await run(KISEKI, ["mount", "--replace", set.mount.path, "-o", "passthrough"]);
  expect(replaced).toMatchObject({ status: 2, stderr: expect.stringContaining("nopassthrough: can't be changed while") });
});

test("[PASS-1] an encrypted image is never passed through, and is served from the pool", async () => {
  await using set = await staged([]);
  expect(await isPassedThrough(set)).toBe(false);
  expect(await sumOf(imageOf(set))).not.toBe(set.sum);
  expect((await controlOf(poolOf(set.mount)).stats()).reads.misses).toBe(0);
});

test("thousands of concurrent and sequential opens of staged files", async () => {
  await using set = await staged();
  const script = `
import hashlib, os, sys
path, want = sys.argv[1], sys.argv[2]
fds = [os.open(path, os.O_RDONLY) for _ in range(900)]
for i in range(5000): os.close(os.open(path, os.O_RDONLY))
for fd in fds: assert hashlib.sha256(os.pread(fd, ${BYTES}, 0)).hexdigest() == want if fd % 100 == 0 else True
`;
  await runOk("python3", ["-c", script, set.file, set.sum]);
  await controlOf(poolOf(set.mount)).release({ path: set.dataset });
  expect(imagesIn(poolOf(set.mount))).toEqual([]);
});
