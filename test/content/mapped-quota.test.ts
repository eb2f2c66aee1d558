/** A shared mapping at a full quota: a store is kept or raises SIGBUS, read(2) never fails, and unused reservations end. */
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { allowWarnings, cleanUp, KISEKI, runOk, TestMount, TestNode } from "../support/harness.ts";
import { longTest } from "../support/long.ts";
import { sampleOf, scrape } from "../support/monitoring/metrics.ts";
import { JobMounts } from "../support/mount/kinds.ts";
import { py } from "../support/posix/posix.ts";

const PRELUDE = py`
  import ctypes, errno, mmap, os, random, signal, subprocess, sys, time
  MIB, PAGE = 2**20, mmap.PAGESIZE
  os.chdir(sys.argv[1])
  def create(name, size): fd = os.open(name, os.O_RDWR | os.O_CREAT); os.ftruncate(fd, size); return fd
  # Equal chunks would be stored only once.
  def page(name, index): return random.Random(f"{name}{index}").randbytes(PAGE)
  def store(fd, size):
      """Fills a mapping in a child, which never calls msync. Returns how it ended, and the number of pages that it has stored."""
      count, name = mmap.mmap(-1, 8), os.path.basename(os.readlink(f"/proc/self/fd/{fd}"))
      if (child := os.fork()) == 0:
          mapping = mmap.mmap(fd, size)
          for index in range(size // PAGE):
              mapping[index * PAGE:(index + 1) * PAGE] = page(name, index); count[:] = (index + 1).to_bytes(8)
          os._exit(0)
      status = os.waitpid(child, 0)[1]
      return signal.Signals(os.WTERMSIG(status)).name if os.WIFSIGNALED(status) else "exit", int.from_bytes(count[:])
  def write_back(fd, name, mapping, index):
      """Stores one page, and waits for the file's writeback. Unlike msync, this does not flush the file."""
      mapping[index * PAGE:(index + 1) * PAGE] = page(name, index)
      assert ctypes.CDLL(None).sync_file_range(fd, ctypes.c_long(0), ctypes.c_long(0), 7) == 0
  def lost(name, pages):
      with open(name, "rb") as file: return sum(file.read(PAGE) != page(name, index) for index in range(pages))
  def fill():
      with open("filler", "ab", buffering=0) as file:
          for size in [MIB, 32768]:
              try:
                  while True: file.write(os.urandom(size))
              except OSError as error: assert error.errno == errno.EDQUOT
  def reads_zeros(fd, size): return all(os.pread(fd, MIB, at) == bytes(MIB) for at in range(0, size, MIB))
`;

let node: TestNode;
let metricsPort: number;

beforeAll(async () => {
  metricsPort = await freePort();
  node = await TestNode.start({ args: ["--http", `127.0.0.1:${metricsPort}`] });
});
afterAll(cleanUp);
beforeEach(() => allowWarnings("EDQUOT"));

async function limitCommand(tenant: string, bytes = "8M", ...scope: string[]): Promise<string[]> {
  await node.credentials(tenant);
  return [KISEKI, "tenant", "limit", tenant, ...scope, "--bytes", bytes, "--data-addr", node.addr, "--ca", join(node.dataDir, "pki")];
}

async function limit(tenant: string, bytes = "8M", ...scope: string[]): Promise<void> {
  const [program, ...args] = await limitCommand(tenant, bytes, ...scope);
  await runOk(program, args);
}

function python({ path }: TestMount, code: string, ...args: string[]): Promise<string> {
  return runOk("python3", ["-c", `${PRELUDE}\n${code}`, path, ...args]);
}

/** The pages that a new mount finds wrong. */
async function lostPages(tenant: string, name: string, pages: string): Promise<number> {
  await using other = await TestMount.mount(node, { tenant });
  return Number(await python(other, `print(lost("${name}", ${pages}))`));
}

test("[MAP-5] a user's mapping gets SIGBUS at its namespace's quota, and keeps every earlier store", async () => {
  const job = await JobMounts.prepare("user", node);
  await limit("t", "8M", "--namespace", "default");
  const { path } = await job.mount(node.addr);
  const code = py`
    fd = create("array", 24 * MIB); print(*store(fd, 24 * MIB)); os.fsync(fd)
    print(os.pread(os.open("array", os.O_RDONLY), PAGE, 23 * MIB) == bytes(PAGE))
  `;
  const [end, pages, readsHole] = (await job.account.runOk("python3", "-c", `${PRELUDE}\n${code}`, path)).split(/\s/);
  expect([end, readsHole]).toEqual(["SIGBUS", "True"]);
  expect(Number(pages) * 4_096).toBeWithin(7 * 2 ** 20, 13 * 2 ** 20);
  expect(await lostPages("t", "array", pages)).toBe(0);
});

test("[MAP-5] a descriptor from before the quota reads holes, and its mapping loses no store", async () => {
  await using mount = await TestMount.mount(node, { tenant: "early" });
  const code = py`
    fd = create("array", 24 * MIB); assert reads_zeros(fd, MIB); os.close(fd)
    fd = os.open("array", os.O_RDWR)
    subprocess.run(sys.argv[2:], check=True, stdout=subprocess.DEVNULL)
    while os.statvfs(".").f_blocks * os.statvfs(".").f_frsize > 8 * MIB: time.sleep(0.1)
    # The mount returns its earlier credit after 2 s.
    time.sleep(3.5); fill()
    print(reads_zeros(fd, 3 * MIB), *store(fd, 24 * MIB)); os.fsync(fd)
  `;
  const [readsHoles, end, pages] = (await python(mount, code, ...(await limitCommand("early")))).split(/\s/);
  expect([readsHoles, end]).toEqual(["True", "SIGBUS"]);
  expect(await lostPages("early", "array", pages)).toBe(0);
});

test("[MAP-5] writebacks that arrive together each get their part of the overdraft", async () => {
  await limit("together");
  await using mount = await TestMount.mount(node, { tenant: "together" });
  const code = py`
    # The kernel sends each MiB as one request, and all of a file's at once.
    files = [create(f"array{i}", 2 * MIB) for i in range(3)]; fill()
    for fd in files: print(*store(fd, 2 * MIB)); os.fsync(fd)
  `;
  expect(await python(mount, code)).toBe("exit 512\n".repeat(3));
  expect(await lostPages("together", "array2", "512")).toBe(0);
});

test("[MAP-5] at a full quota, holes can be read, and stored data can be overwritten through a mapping", async () => {
  await limit("full");
  await using mount = await TestMount.mount(node, { tenant: "full" });
  const code = py`
    data, sparse = create("data", 0), create("sparse", 24 * MIB); os.write(data, os.urandom(MIB // 2)); os.fsync(data); fill()
    reader = os.open("sparse", os.O_RDONLY)
    print(reads_zeros(sparse, 24 * MIB), reads_zeros(reader, 4 * MIB), any(mmap.mmap(reader, 6 * MIB, prot=mmap.PROT_READ)[4 * MIB:]))
    print(*store(data, MIB // 2), store(sparse, 24 * MIB)[0]); os.fsync(data); os.fsync(sparse)
  `;
  expect(await python(mount, code)).toBe("True True False\nexit 128 SIGBUS\n");
  expect(await lostPages("full", "data", "128")).toBe(0);
});

test("[MAP-6] pages that a mapping only loads show no blocks, and give their space back", async () => {
  await limit("loads");
  await using mount = await TestMount.mount(node, { tenant: "loads" });
  await using other = await TestMount.mount(node, { tenant: "loads" });
  const code = py`
    fd = create("sparse", 24 * MIB); mapping = mmap.mmap(fd, 0); mapping[0] = 1
    print(any(mapping[PAGE:]), os.fstat(fd).st_blocks * 512 < MIB)
    with open("own", "wb") as file: file.write(os.urandom(2 * MIB))
    print(any(mapping[PAGE:4 * MIB]), flush=True)
    free = lambda: os.statvfs(sys.argv[2]).f_bavail * os.statvfs(sys.argv[2]).f_frsize
    while free() < 5 * MIB: time.sleep(0.2)
    print(any(mapping[PAGE:4 * MIB]), mapping[0])
  `;
  expect(await python(mount, code, other.path)).toBe("False True\nFalse\nFalse 1\n");
  await until(async () => Number(await runOk("stat", ["-fc", "%a", other.path])) * 4_096 > 5 * 2 ** 20, "the space after the close");
});

test("[MAP-6] loaded holes give their space back when another mount has brought the limit near", async () => {
  await limit("neared", "600M");
  await using mount = await TestMount.mount(node, { tenant: "neared" });
  await using other = await TestMount.mount(node, { tenant: "neared" });
  const code = py`
    mapping = mmap.mmap(create("sparse", 32 * MIB), 0); print(any(mapping[::PAGE]))
    # The pages are also dropped after 40 s, wherever the limit is.
    end = time.monotonic() + 35
    os.chdir(sys.argv[2]); filler = create("filler", 0)
    def reserves(size):
        while time.monotonic() < end:
            try: os.posix_fallocate(filler, 0, size); return True
            except OSError as error: assert error.errno == errno.EDQUOT; time.sleep(0.2)
    print(reserves(400 * MIB) and reserves(570 * MIB))
  `;
  expect(await python(mount, code, other.path)).toBe("False\nTrue\n");
});

test("[MAP-6] stores that are not written back yet keep their space from another mount", async () => {
  await limit("raced", "16M");
  await using mount = await TestMount.mount(node, { tenant: "raced" });
  await using other = await TestMount.mount(node, { tenant: "raced" });
  const code = py`
    os.close(create("filler", 0)); fd = create("array", 11 * MIB); mapping = mmap.mmap(fd, 0); mapping[:] = b"".join(page("array", index) for index in range(2816))
    os.chdir(sys.argv[2]); fill(); print(os.stat("filler").st_size < 5 * MIB); mapping.flush()
  `;
  expect(await python(mount, code, other.path)).toBe("True\n");
  expect(await lostPages("raced", "array", "2816")).toBe(0);
});

test("[MAP-5] many small arrays end with SIGBUS, and none is lost once there is space again", async () => {
  await limit("many");
  await using mount = await TestMount.mount(node, { tenant: "many" });
  const code = py`
    fill(); files = [create(f"array{i}", MIB) for i in range(40)]
    stored = next(i for i, fd in enumerate(files) if store(fd, MIB)[0] == "SIGBUS")
    print(stored, flush=True); subprocess.run(sys.argv[2:], check=True, stdout=subprocess.DEVNULL)
    for fd in files: os.fsync(fd)
  `;
  const stored = Number(await python(mount, code, ...(await limitCommand("many", "1G"))));
  expect(stored).toBeWithin(1, 20);
  for (const index of [0, stored - 1]) expect(await lostPages("many", `array${index}`, "256")).toBe(0);
});

test("[MAP-5] beyond the overdraft, a small file's writebacks do not each repeat the refused uploads", async () => {
  await limit("beyond", "16M");
  await using mount = await TestMount.mount(node, { tenant: "beyond" });
  const code = py`
    files = [create(f"array{i}", 0) for i in range(12)]
    for fd in files: os.write(fd, os.urandom(MIB)); os.fsync(fd)
    fill(); refused = 0
    for fd in files:
        mapping = mmap.mmap(fd, 0); mapping[:] = os.urandom(MIB)
        try: mapping.flush()
        except OSError as error: assert error.errno == errno.EDQUOT; refused += 1
    for index in range(256): write_back(fd, "array11", mapping, index)
    subprocess.run(sys.argv[2:], check=True, stdout=subprocess.DEVNULL)
    for fd in files: os.fsync(fd)
    assert refused > 0
  `;
  await python(mount, code, ...(await limitCommand("beyond", "1G")));
  const uploads = sampleOf(await scrape(metricsPort), 'kiseki_node_request_duration_seconds_count{tenant="beyond",operation="chunkPut"}');
  // About 50. A flush for each page would add 2,000.
  expect(uploads).toBeWithin(12, 500);
  expect(await lostPages("beyond", "array11", "256")).toBe(0);
});

test("[MAP-5] a large file gets no SIGBUS once there is space for the buffered stores of many small ones", async () => {
  await limit("back", "28M");
  await using mount = await TestMount.mount(node, { tenant: "back" });
  const code = py`
    def mapped(name, size): fd = create(name, 0); os.write(fd, os.urandom(size)); os.fsync(fd); return fd, name, mmap.mmap(fd, 0)
    large, fillers = mapped("large", 5 * MIB), [mapped(f"filler{i}", MIB) for i in range(12)]
    small = [mapped(f"small{i}", 16 * PAGE) for i in range(100)]
    fill(); large[2][:MIB] = os.urandom(MIB); large[2].flush()
    for _, _, mapping in fillers:
        mapping[:] = os.urandom(MIB)
        try: mapping.flush()
        except OSError as error: assert error.errno == errno.EDQUOT; break
    for file in small: file[2][:] = os.urandom(16 * PAGE); write_back(*file, 0)
    subprocess.run(sys.argv[2:], check=True, stdout=subprocess.DEVNULL)
    # The credit for these exceeds the new limit, until a flush shows how little they take.
    for file in small: write_back(*file, 1)
    for index in range(0, 1280, 64): write_back(*large, index); time.sleep(0.02)
    for fd, _, _ in [large, *fillers, *small]: os.fsync(fd)
  `;
  await python(mount, code, ...(await limitCommand("back", "47M")));
  expect([await lostPages("back", "large", "1"), await lostPages("back", "small99", "2")]).toEqual([0, 0]);
});

test("[MAP-5] SQLite in WAL mode reports a full quota, and gets no SIGBUS", async () => {
  await limit("wal");
  await using mount = await TestMount.mount(node, { tenant: "wal" });
  const code = py`
    import sqlite3
    database = sqlite3.connect("wal.db", isolation_level=None)
    for statement in ["pragma journal_mode=wal", "pragma wal_autocheckpoint=0", "create table rows (data)"]: database.execute(statement)
    try:
        while True: database.execute("insert into rows values (randomblob(200000))")
    except sqlite3.OperationalError: print(database.execute("select count(*) > 10 from rows").fetchone())
  `;
  expect(await python(mount, code)).toBe("(1,)\n");
});

test("[MAP-5] scattered stores that fit get no SIGBUS, and loads take no space from another mount", async () => {
  await limit("scattered");
  await using mount = await TestMount.mount(node, { tenant: "scattered" });
  await using other = await TestMount.mount(node, { tenant: "scattered" });
  const code = py`
    loaded = [mmap.mmap(create(f"loaded{i}", 200 * PAGE), 0) for i in range(10)]; print(any(any(mapping[:]) for mapping in loaded))
    with open(f"{sys.argv[2]}/data", "wb") as file: file.write(os.urandom(5 * MIB)); os.fsync(file.fileno())
    mapping = mmap.mmap(create("sparse", 24 * MIB), 0); mapping[::MIB] = 24 * b"x"; mapping.flush()
    with open(f"{sys.argv[2]}/sparse", "rb") as file: print(file.read().count(b"x"))
  `;
  expect(await python(mount, code, other.path)).toBe("False\n24\n");
});

test("[MAP-5] overwriting a snapshot's data ends with SIGBUS before the stores outgrow the write buffer", async () => {
  const raise = await limitCommand("kept", "1G");
  await using mount = await TestMount.mount(node, { tenant: "kept", hasTenantKey: true, args: ["-o", "cache_l1_max=32M"] });
  await python(mount, 'fd = create("array", 0); os.write(fd, os.urandom(40 * MIB)); os.fsync(fd)');
  await runOk(KISEKI, ["snapshot", "create", mount.path, "before"]);
  await limit("kept");
  const code = py`
    time.sleep(3.5); fd = os.open("array", os.O_RDWR); print(*store(fd, 40 * MIB), flush=True)
    subprocess.run(sys.argv[2:], check=True, stdout=subprocess.DEVNULL); os.fsync(fd)
  `;
  const [end, pages] = (await python(mount, code, ...raise)).split(/\s/);
  expect(end).toBe("SIGBUS");
  expect(await lostPages("kept", "array", pages)).toBe(0);
});

longTest("[MAP-5] overwriting an array that is cached already ends with SIGBUS too", async () => {
  await using mount = await TestMount.mount(node, { tenant: "cached", hasTenantKey: true });
  await python(mount, 'fd = create("array", 0)\nfor _ in range(400): os.write(fd, os.urandom(MIB))\nos.fsync(fd)');
  await runOk(KISEKI, ["snapshot", "create", mount.path, "before"]);
  await limit("cached");
  const code = py`
    # The default limit on changed pages grows with the machine's memory, and can exceed the write buffer.
    device = os.stat(".").st_dev
    with open(f"/sys/class/bdi/{os.major(device)}:{os.minor(device)}/max_bytes", "w") as limit: limit.write(str(16 * MIB))
    time.sleep(3.5); fd = os.open("array", os.O_RDWR)
    for _ in range(4): mmap.mmap(fd, 0)[::PAGE]
    print(*store(fd, 400 * MIB), flush=True)
    subprocess.run(sys.argv[2:], check=True, stdout=subprocess.DEVNULL); os.fsync(fd)
  `;
  const [end, pages] = (await python(mount, code, ...(await limitCommand("cached", "2G")))).split(/\s/);
  expect(end).toBe("SIGBUS");
  expect(await lostPages("cached", "array", pages)).toBe(0);
});
