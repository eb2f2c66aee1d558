/** Shared mappings and copies of a file that two mounts use in turn, and their costs. history/ has the concurrent cases. */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { freePort } from "../support/free-port.ts";
import { cleanUp, TestNode } from "../support/harness.ts";
import { type JobMount, JobMounts, MOUNT_KINDS } from "../support/mount/kinds.ts";
import { py } from "../support/posix/posix.ts";

afterAll(cleanUp);

const PRELUDE = py`
  import http.client, mmap, os, re, subprocess, sys
  PORT, *MOUNTS = sys.argv[1:]
  A, B = MOUNTS[0], MOUNTS[-1]
  def put(path, data):
      with open(path, "wb") as file: file.write(data)
  def get(path):
      with open(path, "rb") as file: return file.read()
  def counted(pattern):
      link = http.client.HTTPConnection("127.0.0.1", int(PORT)); link.request("GET", "/metrics")
      return sum(map(int, re.findall(f"(?m)^kiseki_node_{pattern}.* (.+)$", link.getresponse().read().decode())))
  # Timers cause the operations "range", which scans records, and "rangeRelease".
  def range_requests(): return counted('request_duration_seconds_count.*operation="(?:range(?:Lease|Flush|Glimpse|Claim)|inode)')
`;

describe.each([...MOUNT_KINDS])("on the mounts of a %s", (kind) => {
  let node: TestNode;
  let job: JobMounts;
  let port: number;
  const mounts: JobMount[] = [];

  const python = async (snippet: string): Promise<string> =>
    (await job.account.runOk("python3", "-c", `${PRELUDE}\n${snippet}`, String(port), ...mounts.map(({ path }) => path))).trim();

  beforeAll(async () => {
    port = await freePort();
    node = await TestNode.start({ args: ["--http", `127.0.0.1:${port}`] });
    job = await JobMounts.prepare(kind, node);
    mounts.push(await job.mount(node.addr));
  });

  test("[MAP-3] a mount that is alone needs no range for its mappings", async () => {
    const requests = await python(py`
      before = range_requests()
      for i in range(20):
          file = os.open(f"{A}/alone{i}", os.O_RDWR | os.O_CREAT); os.ftruncate(file, 100_000)
          with mmap.mmap(file, 0) as mapping: mapping[:] = 100_000 * b"m"
          os.close(file); file = os.open(f"{A}/alone{i}", os.O_RDWR)
          assert os.pread(file, 200_000, 0) == 100_000 * b"m"
      print(range_requests() - before)
    `);
    expect(requests).toBe("0");
  });

  test("[MAP-1] a new mount sees the stores into pages that were cached before it came", async () => {
    const holder = job.account.runOk(
      "python3",
      "-c",
      `${PRELUDE}\n${py`
        import time
        put(f"{A}/early", 50_000 * b"."); get(f"{A}/early")
        mapping = mmap.mmap(os.open(f"{A}/early", os.O_RDWR), 0); mapping[10:15] = b"first"
        put(f"{A}/mapped", b"")
        while not os.path.exists(f"{A}/second"): time.sleep(0.02)
        other = os.open(get(f"{A}/second").decode() + "/early", os.O_RDONLY)
        print(os.pread(other, 5, 10)); mapping[40_000:40_005] = b"later"; mapping[10:15] = b"again"
        print(os.pread(other, 5, 40_000), os.pread(other, 5, 10))
      `}`,
      String(port),
      mounts[0].path,
    );
    await python('import time\nwhile not os.path.exists(f"{A}/mapped"): time.sleep(0.02)');
    mounts.push(await job.mount(node.addr));
    await python('put(f"{B}/name", B.encode()); os.rename(f"{B}/name", f"{B}/second")');
    expect(await holder).toBe("b'first'\nb'later' b'again'\n");
  });

  test("[MAP-1] each store reaches the other mount's mappings, reads and copies without msync", async () => {
    const result = await python(py`
      put(f"{A}/counter", bytes(30_000))
      files = [os.open(f"{mount}/counter", os.O_RDWR) for mount in MOUNTS]; mappings = [mmap.mmap(file, 0) for file in files]
      readers = [os.open(f"{mount}/counter", os.O_RDONLY) for mount in MOUNTS]; views = [mmap.mmap(file, 0, prot=mmap.PROT_READ) for file in readers]
      def sent(file):
          target = os.memfd_create("sent"); os.sendfile(target, file, 20_000, 1); return os.pread(target, 1, 0)[0]
      looks = [
          lambda k: mappings[k][20_000], lambda k: views[k][20_000], lambda k: os.pread(files[k], 1, 20_000)[0],
          lambda k: os.pread(readers[k], 1, 20_000)[0], lambda k: get(f"{MOUNTS[k]}/counter")[20_000], lambda k: sent(readers[k]), lambda k: sent(files[k]),
      ]
      for turn in range(70): mappings[turn % 2][20_000] = looks[turn % 7](turn % 2) + 1
      print(get(f"{A}/counter")[20_000])
    `);
    expect(result).toBe("70");
  });

  test("[MAP-1] a later store or write replaces another mount's store, even with the value that the file had before", async () => {
    const result = await python(py`
      put(f"{A}/filled", bytes(120_004)); files = [os.open(f"{mount}/filled", os.O_RDWR) for mount in MOUNTS]
      first, second = (mmap.mmap(file, 0) for file in files)
      first[:] = 120_004 * b"x"; second[:60_000] = bytes(60_000); os.pwrite(files[1], 60_004 * b"w", 60_000)
      second.flush(); first.flush()
      print([get(f"{mount}/filled") == bytes(60_000) + 60_004 * b"w" for mount in MOUNTS])
    `);
    expect(result).toBe("[True, True]");
  });

  test("[MAP-1] a mapping reaches the pages that another mount has added, once it has loaded their announcement", async () => {
    const result = await python(py`
      import ctypes
      libc = ctypes.CDLL(None); libc.mmap.restype = ctypes.c_void_p
      libc.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long]
      put(f"{A}/tree", bytes(8192)); files = [os.open(f"{mount}/tree", os.O_RDWR) for mount in MOUNTS]
      bases = [libc.mmap(None, 1 << 24, mmap.PROT_READ, mmap.MAP_SHARED, file, 0) for file in files]
      for turn in range(20):
          newest = ctypes.string_at(bases[turn % 2], 1)[0]
          assert ctypes.string_at(bases[turn % 2] + 8192 * newest + 4096, 1)[0] == turn
          os.pwrite(files[turn % 2], 8192 * bytes([turn + 1]), 8192 * (newest + 1)); os.pwrite(files[turn % 2], bytes([newest + 1]), 0)
      print(os.stat(f"{A}/tree").st_size // 8192)
    `);
    expect(result).toBe("21");
  });

  test("[MAP-1] two mounts write one SQLite database in WAL mode at once", async () => {
    const result = await python(py`
      import multiprocessing, sqlite3
      def run(mount, *statements):
          database = sqlite3.connect(f"{mount}/wal.db", timeout=600, isolation_level=None)
          rows = [database.execute(statement).fetchone() for statement in statements]
          database.close(); return rows
      run(A, "pragma journal_mode=wal", "create table counter (n)", "insert into counter values (0)")
      writers = [multiprocessing.Process(target=run, args=(mount, *15 * ["update counter set n = n + 1"])) for mount in MOUNTS]
      for writer in writers: writer.start()
      for writer in writers: writer.join()
      print(run(B, "select n from counter", "pragma integrity_check"))
    `);
    expect(result).toBe("[(30,), ('ok',)]");
  });

  test("[MAP-3] reads through O_RDWR descriptors and read-only mappings do not take turns", async () => {
    const requests = await python(py`
      content = os.urandom(400_000); creator = os.open(f"{A}/table", os.O_RDWR | os.O_CREAT); os.write(creator, content); os.fsync(creator)
      put(f"{A}/tokens", content)
      files = [creator, *(os.open(f"{mount}/table", flags) for flags in (os.O_RDWR, os.O_RDONLY) for mount in (B, A))]
      views = [mmap.mmap(os.open(f"{mount}/tokens", os.O_RDONLY), 0, prot=mmap.PROT_READ) for mount in MOUNTS]
      before = range_requests()
      for at in 3 * list(range(0, 400_000, 10_000)):
          assert {*(os.pread(file, 5_000, at) for file in files), *(view[at : at + 5_000] for view in views)} == {content[at : at + 5_000]}
      print(range_requests() - before)
    `);
    expect(requests).toBe("0");
  });

  test("[MAP-3] a read-only mapping keeps its pages while another mount extends the file", async () => {
    const requests = await python(py`
      put(f"{A}/growing", 2**20 * b"x"); writer = os.open(f"{A}/growing", os.O_WRONLY)
      view = mmap.mmap(os.open(f"{B}/growing", os.O_RDONLY), 0, prot=mmap.PROT_READ); before = range_requests()
      for turn in range(100): os.pwrite(writer, 4_096 * b"y", 2**20 + 4_096 * turn); assert view[2**20 - 1] == ord("x")
      print(range_requests() - before)
    `);
    expect(Number(requests)).toBeLessThan(40);
  });

  test("[SHARE-21] a copy through an open descriptor includes what another mount has added", async () => {
    const short = await python(py`
      import itertools
      calls = {"sendfile": lambda source, target: os.sendfile(target, source, None, 1 << 24), "copy": lambda source, target: os.copy_file_range(source, target, 1 << 24)}
      short, cases = [], itertools.product(calls, (1_000, 8_192, 3_000_000), (os.O_RDONLY, os.O_RDWR), ("unread", "read", "read and flushed"))
      for index, (name, size, flags, state) in enumerate(cases):
          writer = os.open(f"{A}/log{index}", os.O_WRONLY | os.O_CREAT); os.write(writer, size * b"a")
          source = os.open(f"{B}/log{index}", flags)
          if state != "unread": os.sendfile(os.memfd_create("read"), source, 0, size)
          os.write(writer, 50_000 * b"b")
          if state == "read and flushed": os.close(writer)
          target = os.open(f"{B}/copy{index}", os.O_WRONLY | os.O_CREAT)
          while calls[name](source, target): pass
          if get(f"{B}/copy{index}") != size * b"a" + 50_000 * b"b": short.append((name, size, flags, state))
      # The last page comes from a write, whose range ends with it.
      put(f"{A}/grid", b"."); there, source = os.open(f"{A}/grid", os.O_WRONLY), os.open(f"{B}/grid", os.O_RDONLY)
      os.pwrite(there, b"a", 0); os.pwrite(os.open(f"{B}/grid", os.O_WRONLY), 65_536 * b"b", 65_536); os.pwrite(there, b"c", 1 << 20)
      if os.sendfile(os.memfd_create("grid"), source, 65_536, 1 << 24) != (1 << 20) - 65_535: short.append("grid")
      print(short)
    `);
    expect(short).toBe("[]");
  });
});
