/** mmap(2): shared mappings, of one mount and of two, private ones, and those that are refused (docs/internals/SPECIFICATION.md DIFF-1). */
import { expect, test } from "bun:test";
import { SEED } from "../random/settings.ts";
import { TestMount } from "../support/mount/test-mount.ts";
import { HOOK_TIMEOUT_MS, PosixLab, py } from "../support/posix/posix.ts";

const lab = new PosixLab();

lab.same(
  "[DIFF-1] shared read-write mappings: all processes of a mount see one state, however they read and write",
  py`
    for name, flags in [("RDWR", os.O_RDWR), ("RDWR|APPEND", os.O_RDWR | os.O_APPEND), ("RDWR|CREAT", os.O_RDWR | os.O_CREAT)]:
        path = "f" + str(flags)
        if flags != os.O_RDWR | os.O_CREAT: put(path, pattern(10000))
        fd = os.open(path, flags, 0o644)
        if flags == os.O_RDWR | os.O_CREAT: os.write(fd, pattern(10000))
        shared = mmap.mmap(fd, 10000); reader = os.open(path, os.O_RDONLY); seen = mmap.mmap(reader, 10000, prot=mmap.PROT_READ)
        shared[4090:4100] = b"in place.."; show(name, (seen[4090:4100], os.pread(fd, 10, 4090), os.pread(reader, 10, 4090), get(path)[4090:4100]))
        if not flags & os.O_APPEND: os.pwrite(fd, b"written", 8190); show("pwrite", (shared[8185:8200], seen[8185:8200]))
        with_fd(path, os.O_WRONLY, lambda w: os.pwrite(w, b"by another", 20)); show("by another", (shared[15:35], seen[15:35]))
        child = os.fork()
        if child == 0: shared[100:105] = b"child"; os._exit(0)
        os.waitpid(child, 0); show("a child", (shared[98:107], os.pread(fd, 9, 98)))
        private = mmap.mmap(fd, 0, flags=mmap.MAP_PRIVATE); private[0:4] = b"mine"; show("private", (shared[0:4], get(path)[0:4]))
        os.close(fd); os.close(reader); shared[9990:10000] = b"after that"; shared.close(); show("at last", digest(get(path))); show("seen", digest(seen[:]))
  `,
);

lab.same(
  "[DIFF-1] a shared mapping updates its file's times, survives a rename and an unlink, and ends at the end of the file",
  py`
    put("f", pattern(20000)); os.utime("f", (1, 1)); fd = os.open("f", os.O_RDWR); m = mmap.mmap(fd, 20000)
    m[0:1] = b"x"; m.flush(); show("mtime moved", os.stat("f").st_mtime > 1)
    os.rename("f", "g"); m[1:2] = b"y"; m.flush(); show("renamed", get("g")[:3])
    os.ftruncate(fd, 5000); show("cut", (m[4990:5010], os.stat("g").st_size)); m[4999:5002] = b"end"; m.flush(); show("beyond the end", (get("g")[4990:], os.stat("g").st_size))
    os.ftruncate(fd, 20000); show("grown", (m[4990:5010], m[19990:]))
    m[19999:20000] = b"z"; show("last", os.pread(fd, 10, 19995))
    sys.stdout.flush(); child = os.fork()
    if child == 0: os.ftruncate(fd, 0); m[9000:9001] = b"x"; os._exit(0)
    show("beyond", os.waitpid(child, 0)[1] & 0x7f)
    os.ftruncate(fd, 20000); os.unlink("g"); m[5:9] = b"gone"; show("unlinked", os.pread(fd, 12, 0)); m.flush()
  `,
);

lab.same(
  "[DIFF-1] random changes through mappings, writes, truncation and reads",
  py`
    import random
    chance = random.Random(${SEED}); SIZE = 300_000
    put("f", pattern(SIZE)); fds = [os.open("f", os.O_RDWR), os.open("f", os.O_RDWR)]; writer = os.open("f", os.O_WRONLY); maps = [mmap.mmap(fd, SIZE) for fd in fds]
    for step in range(3000):
        at = chance.randrange(SIZE - 20000); length = chance.choice([1, 100, 4096, 20000]); data = pattern(length, step); what = chance.randrange(9)
        if what < 3: maps[what % 2][at:at + length] = data
        elif what < 5: os.pwrite(chance.choice([*fds, writer]), data, at)
        elif what < 7: show(step, digest(os.pread(chance.choice(fds), length, at)))
        elif what < 8: show(step, digest(chance.choice(maps)[at:at + length]))
        elif step % 10 == 0: os.ftruncate(writer, at); os.ftruncate(writer, SIZE)
        elif step % 10 == 1: maps[0].flush()
        elif step % 10 == 2: os.fsync(fds[1])
    show("all", digest(get("f")))
  `,
);

lab.same(
  "[DIFF-1] SQLite in WAL mode: two processes write at once, one is killed, and the database is intact",
  py`
    import sqlite3
    def connect(): c = sqlite3.connect("db", timeout=60, isolation_level=None); c.execute("pragma synchronous=normal"); return c
    c = connect(); show("mode", c.execute("pragma journal_mode=wal").fetchone()[0]); c.execute("create table t (who, n, data)"); c.close()
    def work(who, count):
        c = connect()
        for n in range(count): c.execute("begin immediate"); c.execute("insert into t values (?, ?, ?)", (who, n, pattern(2000, n))); c.execute("commit")
        c.close()
    sys.stdout.flush(); children = []
    for who, count in [(0, 150), (1, 150), (2, 10**9)]:
        children.append(os.fork())
        if children[-1] == 0: work(who, count); os._exit(0)
    show("ended", [os.waitpid(child, 0)[1] for child in children[:2]]); c = connect()
    while c.execute("select count(*) from t where who = 2").fetchone()[0] < 20: time.sleep(0.01)
    os.kill(children[2], signal.SIGKILL); os.waitpid(children[2], 0)
    show("counts", c.execute("select who, count(*) from t where who < 2 group by who order by who").fetchall())
    show("without gaps", c.execute("select count(*) = max(n) + 1 from t where who = 2").fetchone()); show("check", c.execute("pragma integrity_check").fetchone())
    c.execute("pragma wal_checkpoint(truncate)"); show("check", c.execute("pragma integrity_check").fetchone())
  `,
  { shows: ["mode: wal", "check: ('ok',)"] },
);

test(
  "[DIFF-1] another mount sees mapped changes after msync, fsync, close, munmap and process exit, and when it gets a lock",
  async () => {
    await using other = await TestMount.mount(lab.node);
    const elsewhere = JSON.stringify(other.path);
    const lines = await lab.python(
      lab.mount.path,
      py`
        there = ${elsewhere} + "/shared"; put("shared", pattern(100_000)); get(there); kept = os.open(there, os.O_RDWR); seen = mmap.mmap(kept, 100_000)
        def soon(label, data, at):
            # close() and msync wait for the data; a program's end and munmap do not.
            end = time.monotonic() + 4
            while os.pread(kept, len(data), at) != data and time.monotonic() < end: time.sleep(0.01)
            show(label, (os.pread(kept, len(data), at) == data, seen[at:at + len(data)] == data, get(there)[at:at + len(data)] == data))
        def now(label, data, at): show(label, (get(there)[at:at + len(data)] == data, seen[at:at + len(data)] == data))
        fd = os.open("shared", os.O_RDWR); m = mmap.mmap(fd, 100_000)
        m[0:5] = b"msync"; m.flush(); now("msync", b"msync", 0)
        m[5000:5005] = b"fsync"; os.fsync(fd); now("fsync", b"fsync", 5000)
        m[50_000:50_005] = b"close"; os.close(fd); now("close", b"close", 50_000)
        m[60_000:60_006] = b"munmap"; m.close(); soon("munmap", b"munmap", 60_000)
        child = os.fork()
        if child == 0: m = mmap.mmap(os.open("shared", os.O_RDWR), 100_000); m[70_000:70_006] = b"killed"; os.kill(os.getpid(), signal.SIGKILL)
        os.waitpid(child, 0); soon("killed", b"killed", 70_000)
        fd = os.open("shared", os.O_RDWR); m = mmap.mmap(fd, 100_000); fcntl.flock(fd, fcntl.LOCK_EX); m[80_000:80_006] = b"locked"
        fcntl.flock(fd, fcntl.LOCK_UN); fcntl.flock(kept, fcntl.LOCK_EX); now("locked", b"locked", 80_000); fcntl.flock(kept, fcntl.LOCK_UN)
        # Each has changed a page in place when the other writes the file out: both are kept.
        for round in range(30):
            a, b = b"a%05d" % round, b"b%05d" % round
            m[8192:8198] = a; seen[16384:16390] = b; seen.flush(); m.flush()
            if (m[16384:16390], seen[8192:8198]) != (b, a): show("lost", (round, m[16384:16390], seen[8192:8198]))
      `,
    );
    // Other mounts would wait for a killed mount.
    await other.unmount();
    const both = "(True, True)";
    expect(lines).toEqual([
      `msync: ${both}`,
      `fsync: ${both}`,
      `close: ${both}`,
      "munmap: (True, True, True)",
      "killed: (True, True, True)",
      `locked: ${both}`,
    ]);
  },
  HOOK_TIMEOUT_MS,
);

test(
  "[DIFF-1] shared_mmap=none: shared mappings of read-write descriptors fail with ENODEV",
  async () => {
    await using mount = await TestMount.mount(lab.node, { args: ["-o", "shared_mmap=none"] });
    const lines = await lab.python(
      mount.path,
      py`
        put("refused", pattern(10000)); fd = os.open("refused", os.O_RDWR)
        do("writable", lambda: mmap.mmap(fd, 10000)); do("readable", lambda: mmap.mmap(fd, 10000, prot=mmap.PROT_READ))
        do("private", lambda: mmap.mmap(fd, 10000, flags=mmap.MAP_PRIVATE)[:] == pattern(10000))
      `,
    );
    await mount.unmount();
    expect(lines).toEqual(["writable: ENODEV", "readable: ENODEV", "private: True"]);
  },
  HOOK_TIMEOUT_MS,
);

lab.same(
  "[DIFF-1] mappings of read-only descriptors, private changes, programs and libraries",
  py`
    put("f", pattern(3_000_000))
    fd = os.open("f", os.O_RDONLY)
    shared = mmap.mmap(fd, 0, flags=mmap.MAP_SHARED, prot=mmap.PROT_READ); show("shared", digest(shared[:]))
    private = mmap.mmap(fd, 0, flags=mmap.MAP_PRIVATE, prot=mmap.PROT_READ | mmap.PROT_WRITE); private[5:10] = b"mine!"; show("private", private[:20])
    show("file unchanged", digest(os.pread(fd, 10**7, 0)))
    do("shared writable of a read-only descriptor", lambda: mmap.mmap(fd, 0, flags=mmap.MAP_SHARED, prot=mmap.PROT_READ | mmap.PROT_WRITE))
    do("write-only descriptor", lambda: with_fd("f", os.O_WRONLY, lambda w: mmap.mmap(w, 100, flags=mmap.MAP_SHARED, prot=mmap.PROT_READ)))
    writer = os.open("f", os.O_WRONLY); os.pwrite(writer, b"seen in the mapping", 4096); show("seen", shared[4096:4115]); os.close(writer)
    show("seen after close", shared[4096:4115])
    do("a directory", lambda: with_fd(".", os.O_RDONLY, lambda d: mmap.mmap(d, 100, prot=mmap.PROT_READ)))
    import shutil
    shutil.copy("/bin/true", "program"); os.chmod("program", 0o755); show("program", os.system("./program"))
    libz = [line.split()[-1] for line in open("/proc/self/maps") if "libc.so" in line or "libc-" in line][0]
    shutil.copy(libz, "library.so"); show("library", digest(get("library.so")) == digest(get(libz)))
    import subprocess
    shutil.copy("/bin/sleep", "sleep"); os.chmod("sleep", 0o755); child = subprocess.Popen(["./sleep", "60"])
    do("write to a running program", lambda: os.close(os.open("sleep", os.O_WRONLY)))
    child.kill(); child.wait()
  `,
  { shows: ["program: 0", "library: True", "write to a running program: ETXTBSY"] },
);

lab.same(
  "a mapping beyond the end of a truncated file raises SIGBUS, and zeros fill the last page",
  py`
    put("f", pattern(10000)); fd = os.open("f", os.O_RDONLY); m = mmap.mmap(fd, 0, prot=mmap.PROT_READ)
    address = ctypes.addressof(ctypes.c_char.from_buffer(bytearray(1)))
    show("before", digest(m[:])); os.truncate("f", 5000)
    show("last page", m[4990:5010])
    sys.stdout.flush(); child = os.fork()
    if child == 0: m[9000]; os._exit(0)
    show("beyond", os.waitpid(child, 0)[1] & 0x7f)
    os.truncate("f", 10000); show("grown again", m[4990:5010] + m[9000:9010])
  `,
);
