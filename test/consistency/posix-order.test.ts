/** The order of reads and writes on real mounts, through descriptors that stay open. */
import { beforeAll, describe, expect, test } from "bun:test";
import { join } from "node:path";
import { allowWarnings, declareFault, runOk, TestMount } from "../support/harness.ts";
import { HOOK_TIMEOUT_MS, PosixLab, py } from "../support/posix/posix.ts";

const SMALL_CACHE = "cache_l1_max=32M";
const STALL = /cut off a client|does not take notifications/;

const lab = new PosixLab();
let mounts: TestMount[];
const mountWith = (options: string): Promise<TestMount> => TestMount.mount(lab.node, { args: ["-o", options] });
beforeAll(async () => {
  mounts = [lab.mount, await mountWith(SMALL_CACHE), await mountWith(`${SMALL_CACHE},wsync`)];
}, HOOK_TIMEOUT_MS);

let count = 0;
/** The snippet finds the paths of a file that does not exist yet as A, B and C, and the process of the first mount as PID. */
function onMounts(snippet: string, these = mounts): Promise<string[]> {
  count++;
  const paths = JSON.stringify(these.map(({ path }) => `${path}/ordered-${count}`));
  const prelude = py`
    import signal
    rw = lambda path: os.open(path, os.O_RDWR | os.O_CREAT)
  `;
  return lab.python("/", `A, B, C = ${paths}\nPID = ${these[0].pid}\n${prelude}\n${snippet}`);
}

async function race(name: string, rounds: number, these: TestMount[]): Promise<void> {
  await runOk("python3", [join(import.meta.dir, "order_races.py"), name, String(rounds), ...these.map(({ path }) => path)]);
  expect([lab.node, ...these].map((each) => each.log()).join("")).not.toMatch(STALL);
}

describe.each([
  ["with write-behind", () => mounts],
  ["with wsync", () => mounts.toReversed()],
])("a file's creator buffers writes %s", (_, these) => {
  test("[SHARE-3] a later write wins, whichever is flushed first", async () => {
    const snippet = py`
      a = rw(A); os.pwrite(a, b"fill fill", 0)
      b = rw(B); os.pwrite(a, b"FILL", 5)
      os.pwrite(b, b"result", 0); os.fsync(b); os.close(b); os.close(a)
      show("stored", get(C))
    `;
    expect(await onMounts(snippet, these())).toEqual(["stored: b'resultILL'"]);
  });

  test("[SHARE-3] cached pages and sizes give way to a buffered write", async () => {
    const snippet = py`
      a = rw(A); os.write(a, b"one")
      b = os.open(B, os.O_RDONLY); show("new", os.pread(b, 9, 0))
      before = os.stat(C).st_mtime_ns
      os.pwrite(a, b"two", 0); show("mtime", os.stat(C).st_mtime_ns > before); show("overwritten", os.pread(b, 3, 0))
      os.pwrite(a, b"!", 99_999); show("hole", os.pread(b, 5, 0))
      os.pwrite(a, b"!", 199_999); show("end", os.lseek(b, 0, os.SEEK_END))
      os.pwrite(a, b"!", 299_999); show("size", os.stat(C).st_size)
      os.ftruncate(a, 0); os.pwrite(a, b"short", 0); show("shortened", os.pread(b, 100, 0))
    `;
    expect(await onMounts(snippet, these())).toEqual([
      "new: b'one'",
      "mtime: True",
      "overwritten: b'two'",
      "hole: b'two\\x00\\x00'",
      "end: 200000",
      "size: 300000",
      "shortened: b'short'",
    ]);
  });

  test("[SHARE-2] attributes that are buffered with them are seen, and undo no later change", async () => {
    const snippet = py`
      changes = dict(st_mode=os.fchmod, st_uid=lambda f, id: os.fchown(f, id, -1), st_atime=lambda f, time: os.utime(f, (time, time)))
      for field, change in changes.items():
          a, b = rw(A + field), rw(B + field)
          value = lambda: int(getattr(os.stat(C + field), field)) & 0o777
          os.write(a, b"x"); change(a, 438); first = value()
          change(b, 384); os.close(a); show(field, (first, value()))
      a, b = rw(A), rw(B)
      os.write(a, b"x"); os.utime(a, (1, 1)); os.pwrite(b, b"y", 9); os.close(b); os.close(a); show("written", os.stat(C).st_mtime > 1)
    `;
    expect(await onMounts(snippet, these())).toEqual([
      "st_mode: (438, 384)",
      "st_uid: (438, 384)",
      "st_atime: (438, 384)",
      "written: True",
    ]);
  });

  test("[SHARE-4] another mount gets those that follow the file's deletion", async () => {
    const snippet = py`
      import mmap
      a, b = rw(A), rw(B)
      os.unlink(A); os.write(a, b"written"); os.close(a); time.sleep(0.2); show("read", os.read(b, 9))
      a, b = rw(A), rw(B)
      os.ftruncate(a, 6); os.unlink(A)
      with mmap.mmap(a, 6) as pages: os.close(a); pages[:] = b"mapped"
      while os.pread(b, 9, 0) != b"mapped": time.sleep(0.05)
    `;
    expect(await onMounts(snippet, these())).toEqual(["read: b'written'"]);
  });
});

test("[SHARE-3] truncate, fallocate, copy_file_range, lseek and utime follow another mount's buffered writes", async () => {
  const lines = await onMounts(py`
    import subprocess
    a, b, copy = rw(A), rw(B), rw(B + ".copy")
    os.pwrite(a, b"abcdef", 0); os.ftruncate(b, 2); os.fsync(a); show("truncated", get(C))
    os.pwrite(a, b"wxyz", 0); subprocess.run(["fallocate", "-p", "-o1", "-l2", B], check=True); os.fsync(a); show("punched", get(C))
    os.pwrite(a, b"copy", 0); os.copy_file_range(b, copy, 4, 0, 0); show("copied", get(C + ".copy"))
    os.pwrite(a, b"data", 1 << 20); show("data", os.lseek(b, 8192, os.SEEK_DATA))
    os.pwrite(a, b"time", 0); os.utime(b, (1, 1)); os.close(a); show("mtime", os.stat(C).st_mtime)
  `);
  expect(lines).toEqual(["truncated: b'ab'", "punched: b'w\\x00\\x00z'", "copied: b'copy'", "data: 1048576", "mtime: 1.0"]);
});

test("[SHARE-3] tar -S finds the buffered writes of a presized file", async () => {
  const lines = await onMounts(py`
    import io, subprocess, tarfile
    # Started first, because a child's close of the writers' descriptors would flush them.
    tar = subprocess.Popen(["sh", "-c", 'read _; tar -SPc "$0"', C], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    a, b = rw(A), rw(B)
    os.ftruncate(a, 1 << 20); os.pwrite(a, b"one" + bytes(509), 0); os.pwrite(b, b"two" + bytes(509), 1 << 19)
    archive = tarfile.open(fileobj=io.BytesIO(tar.communicate(b"")[0]))
    show("archived", archive.extractfile(C).read().replace(bytes(1), b""))
  `);
  expect(lines).toEqual(["archived: b'onetwo'"]);
});

test("[SHARE-3] lseek finds the end after a truncate, while invalidations race with its replies", async () => {
  const lines = await onMounts(py`
    import threading
    a, b, c = rw(A), rw(B), rw(C)
    ends = []
    def repeat(call):
        while len(ends) < 40: call()
    for call in lambda: os.pwrite(c, b"c", 0), lambda: os.pread(b, 1, 0): threading.Thread(target=repeat, args=(call,)).start()
    for size in [90_000, 10_000] * 20: os.ftruncate(a, size); ends.append(os.lseek(b, 0, os.SEEK_END) - size)
    show("errors", set(ends))
  `);
  expect(lines).toEqual(["errors: {0}"]);
});

test("[SHARE-3] the flush of an earlier write does not set mtime back", async () => {
  const lines = await onMounts(py`
    a, b = rw(A), rw(B)
    os.pwrite(a, b"earlier", 0); time.sleep(0.1); between = time.time(); time.sleep(0.1)
    os.pwrite(b, b"later", 100); os.close(b); os.close(a)
    show("later", os.stat(C).st_mtime > between)
  `);
  expect(lines).toEqual(["later: True"]);
});

test("[SHARE-3] a mount with an earlier buffered write shows the time of a later one", async () => {
  const lines = await onMounts(py`
    a, b = rw(A), rw(B)
    os.pwrite(a, b"earlier", 0); time.sleep(0.1); os.pwrite(b, b"later", 100)
    before = os.fstat(a).st_mtime_ns; os.close(b); show("kept", os.fstat(a).st_mtime_ns >= before)
    os.chmod(B, 0o600); os.close(a); show("after a chmod", os.stat(C).st_mtime_ns >= before)
  `);
  expect(lines).toEqual(["kept: True", "after a chmod: True"]);
});

test("[SHARE-3] the times of an open file stay while a reader makes its idle writers flush, the later one first", async () => {
  const lines = await onMounts(py`
    a, b, c = rw(A), rw(B), os.open(C, os.O_RDONLY)
    times = lambda: (os.fstat(c).st_mtime_ns, os.fstat(c).st_ctime_ns)
    os.pwrite(a, b"earlier", 8 << 20); time.sleep(0.1); os.pwrite(b, b"later", 0)
    before = times(); os.fsync(b); os.pread(c, 9, 8 << 20); show("idle", times() == before)
    os.pwrite(a, b"again", 0); show("written", times() > before)
  `);
  expect(lines).toEqual(["idle: True", "written: True"]);
});

test("[SHARE-2] a new mode counts although the open file has grown too", async () => {
  const lines = await onMounts(py`
    a, b = rw(A), rw(B)
    os.write(a, b"x"); os.fchmod(a, 0o700); os.pread(b, 1, 0); show("before", os.access(B, os.X_OK))
    os.write(a, b"more"); os.fchmod(a, 0o600); show("after", os.access(B, os.X_OK))
  `);
  expect(lines).toEqual(["before: True", "after: False"]);
});

test("[LOCAL-1] old bytes that are read into a write's pages while it waits for its range do not outlast it", async () => {
  const lines = await onMounts(py`
    import threading
    SIZE = 65_536
    put(B, "o" * SIZE)
    a, b = rw(A), rw(B)
    for file in a, b: os.pread(file, SIZE, 0)
    writer = threading.Thread(target=os.pwrite, args=(b, b"n" * SIZE, 0))
    invalidator = threading.Thread(target=os.fchmod, args=(rw(C), 0o600))
    os.kill(PID, signal.SIGSTOP)
    try:
        for thread in writer, invalidator: thread.start(); time.sleep(0.3)
        os.fstat(b); os.pread(b, SIZE, 0)
    finally:
        os.kill(PID, signal.SIGCONT)
    for thread in writer, invalidator: thread.join()
    show("read", bytes(set(os.pread(b, SIZE, 0))))
  `);
  expect(lines).toEqual(["read: b'n'"]);
});

test("[SHARE-3, WRITE-6] appends land in the order of their calls", async () => {
  const lines = await onMounts(py`
    logs = [os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT) for path in (A, B, C)]
    for i in range(10): os.write(logs[i % 3], b"%d" % i)
    for log in reversed(logs): os.close(log)
    show("log", get(B))
  `);
  expect(lines).toEqual(["log: b'0123456789'"]);
});

test.each([
  ["same-pages", 60],
  ["follower", 60],
  ["writer-beside-reader", 60],
  ["interleaved", 1_500],
])("[SHARE-3, SHARE-12] mounts race without a stall: %s", (name, rounds) => race(name, rounds, mounts));

test("[SHARE-10] a killed mount process keeps its ranges", async () => {
  declareFault();
  const lines = await onMounts(py`
    a, b = rw(A), rw(B)
    os.pwrite(b, b"....", 4); os.pwrite(a, b"old!", 0)
    os.kill(PID, signal.SIGKILL)
    os.pwrite(b, b"new", 0); os.fsync(b); os.fsync(a)
    show("stored", get(C))
  `);
  expect(lines).toEqual(["stored: b'new!....'"]);
});

test("[SHARE-11, SHARE-12] with consistency=cto the later flush wins, nothing stalls, and the node logs the sharing", async () => {
  allowWarnings("a mount with close-to-open consistency shares a file");
  const warning = "a mount with close-to-open consistency shares a file";
  expect(lab.node.log()).not.toContain(warning);
  const unordered = [await mountWith(`${SMALL_CACHE},consistency=cto`), await mountWith(`${SMALL_CACHE},consistency=cto`)];
  const snippet = py`
    a, b = rw(A), rw(B)
    os.pwrite(a, b"first", 0); os.pwrite(b, b"SECOND", 0); os.close(b); os.close(a)
    show("stored", get(C))
  `;
  expect(await onMounts(snippet, [...unordered, lab.mount])).toEqual(["stored: b'firstD'"]);
  expect(lab.node.log()).toContain(warning);
  await race("interleaved", 1_500, [lab.mount, ...unordered]);
  for (const mount of unordered) await mount.unmount();
});

test("[SHARE-14, SHARE-23] a frozen mount's late flush is applied where it replaces nothing, and is otherwise recovered", async () => {
  declareFault();
  const snippet = py`
    import glob
    a, b, apart_a, apart_b = rw(A), rw(B), rw(A + ".apart"), rw(B + ".apart")
    cut_a, cut_b = rw(A + ".cut"), rw(B + ".cut")
    far_a, far_b, FAR = rw(A + ".far"), rw(B + ".far"), 20 << 30
    os.pwrite(far_a, b"old", FAR); os.fsync(far_a); os.pwrite(far_a, b"new", FAR)
    os.pwrite(cut_a, b"cut", 0); os.pwrite(a, b"older", 0); os.pwrite(apart_a, b"left", 0)
    os.kill(PID, signal.SIGSTOP)
    try:
        os.pwrite(b, b"NEW", 0); os.fsync(b); os.pwrite(apart_b, b"right", 4); os.fsync(apart_b); os.ftruncate(cut_b, 0)
        os.pwrite(far_b, b"two", 2 * FAR); os.fsync(far_b)
    finally:
        os.kill(PID, signal.SIGCONT)
    os.fsync(apart_a); os.fsync(far_a); show("far", os.pread(far_b, 3, FAR))
    for late in a, cut_a:
        try: os.fsync(late)
        except OSError as error: show("fsync", error.strerror)
    show("stored", (get(C), get(C + ".apart"), get(C + ".cut")))
    show("recovered", sorted(get(path) for path in glob.glob(os.path.dirname(C) + "/.kiseki/recovered/0/*/*")))
  `;
  expect(await onMounts(snippet, [mounts[1], mounts[2], lab.mount])).toEqual([
    "far: b'new'",
    "fsync: Input/output error",
    "fsync: Input/output error",
    "stored: (b'NEW', b'leftright', b'')",
    "recovered: [b'cut', b'older']",
  ]);
  expect(lab.node.log()).toMatch(/silent until its leases expired.*cut off a client/);
});
