/** Counts the node's requests while ranks on separate mounts share a directory, a lock or a file. */

import { afterAll, beforeAll, expect, test } from "bun:test";
import { freePort } from "../support/free-port.ts";
import { cleanUp, runOk, TestMount, TestNode } from "../support/harness.ts";
import { scrape } from "../support/monitoring/metrics.ts";
import { storeFile } from "../support/mount/l2.ts";
import { activityOf } from "../support/mount/request-counts.ts";
import { DelayRelay } from "../support/node/delay-relay.ts";
import { py } from "../support/posix/posix.ts";

afterAll(cleanUp);

const RANKS = 8;
const SMALL_MOUNT = { args: ["--cache-l2-max", "0"] };

let node: TestNode;
let relay: DelayRelay;
let metricsPort: number;
const mounts: TestMount[] = [];

beforeAll(async () => {
  metricsPort = await freePort();
  node = await TestNode.start({ args: ["--http", `127.0.0.1:${metricsPort}`] });
  relay = await DelayRelay.open(node.addr);
  const distant = { addr: relay.addr, credentials: (tenant: string) => node.credentials(tenant) };
  while (mounts.length < RANKS) mounts.push(await TestMount.mount(distant, SMALL_MOUNT));
});

const PRELUDE = py`
  import fcntl, multiprocessing, os, sys, time
  MOUNTS = sys.argv[1:]
  barrier = multiprocessing.Barrier(len(MOUNTS), timeout=60)
  def on_each(work):
      ranks = [multiprocessing.Process(target=work, args=pair) for pair in enumerate(MOUNTS)]
      for rank in ranks: rank.start()
      for rank in ranks: rank.join()
      assert not any(rank.exitcode for rank in ranks)
`;

/** The growth of one of the node's request counters. Without labels: the sum of all operations, except those of connections, timers and space credit. */
type Growth = (counter: string, labels?: string) => number;

function sumOf(
  metrics: string,
  counter: string,
  labels = 'operation="(?!hello|ping|keyList|namespaceList|policy|credit|namespaceCredit)\\w+"',
): number {
  const samples = metrics.matchAll(new RegExp(`^kiseki_node_request_${counter}\\{tenant="t",${labels}\\} (.+)$`, "gm"));
  return samples.reduce((sum, [, value]) => sum + Number(value), 0);
}

async function job(snippet: string, on = mounts): Promise<Growth> {
  const before = await scrape(metricsPort);
  await runOk("python3", ["-c", `${PRELUDE}\n${snippet}`, ...on.map(({ path }) => path)]);
  const after = await scrape(metricsPort);
  return (counter, labels) => sumOf(after, counter, labels) - sumOf(before, counter, labels);
}

// First, because the relay also counts the background work that other tests leave.
test("[WRITE-6] a line of 100 bytes costs at most 2 KB of traffic, if 4 mounts append in turn", async () => {
  const before = relay.carriedBytes;
  await job(py`
    logs = [os.open(f"{mount}/log", os.O_WRONLY | os.O_APPEND | os.O_CREAT) for mount in MOUNTS[:4]]
    for i in range(80): os.write(logs[i % 4], b"%100d" % i)
  `);
  expect((relay.carriedBytes - before) / 80).toBeWithin(100, 2_000);
  // Beyond the pieces and the inline bytes that one record can have.
  await job(py`
    logs = [os.open(f"{mount}/log", os.O_WRONLY | os.O_APPEND) for mount in MOUNTS[:4]]
    for i in range(80, 400): os.write(logs[i % 4], b"%100d" % i)
    assert open(f"{MOUNTS[-1]}/log", "rb").read() == b"".join(b"%100d" % i for i in range(400))
  `);
});

test("[SHARE-2] mounts that create files in one directory are rarely refused, and see each other's changes of it at once", async () => {
  const each = 60;
  const grown = await job(py`
    def work(rank, mount):
        shared = f"{mount}/shared"
        barrier.wait()
        for i in range(${each}):
            with open(f"{shared}/{rank}.{i}", "w") as file: file.write(f"{rank}.{i}")
        descriptor = os.open(shared, os.O_RDONLY)
        os.fstat(descriptor); assert not os.path.exists(f"{shared}/late")
        barrier.wait()
        if rank == 0: os.mkdir(f"{shared}/late"); os.chmod(shared, 0o711)
        barrier.wait()
        seen = os.fstat(descriptor)
        assert (seen.st_mode & 0o777, seen.st_nlink, os.path.isdir(f"{shared}/late")) == (0o711, 3, True), seen
        assert len(os.listdir(shared)) == ${RANKS * each + 1}
        for other in range(len(MOUNTS)): assert open(f"{shared}/{other}.{rank}").read() == f"{other}.{rank}"
    os.mkdir(f"{MOUNTS[0]}/shared")
    on_each(work)
  `);
  expect(grown("errors_total", 'operation="commit",error="recalled"')).toBeWithin(1, 0.1 * RANKS * each);
});

test("a mount caches a contended directory again once it only reads", async () => {
  const stats = 1_000;
  const grown = await job(py`
    def work(rank, mount):
        barrier.wait()
        for i in range(5): os.mkdir(f"{mount}/calm/{rank}.{i}")
        barrier.wait()
        for _ in range(${stats}): os.stat(f"{mount}/calm/0.0")
    os.mkdir(f"{MOUNTS[0]}/calm")
    on_each(work)
  `);
  const reads = grown("duration_seconds_count", 'operation="inode"') + grown("duration_seconds_count", 'operation="lookup"');
  expect(reads / (RANKS * stats)).toBeWithin(0.001, 0.15);
});

test.each(["lockf", "flock"])("[SHARE-7] a %s that all mounts want costs at most 4 requests with its unlock", async (call) => {
  const each = 15;
  const grown = await job(py`
    def work(rank, mount):
        counter = os.open(f"{mount}/${call}", os.O_RDWR | os.O_CREAT)
        barrier.wait()
        for _ in range(${each}):
            fcntl.${call}(counter, fcntl.LOCK_EX)
            os.pwrite(counter, b"%4d" % (int(os.pread(counter, 4, 0) or 0) + 1), 0)
            fcntl.${call}(counter, fcntl.LOCK_UN)
    on_each(work)
    assert int(open(f"{MOUNTS[0]}/${call}").read()) == ${RANKS * each}
  `);
  expect(grown("duration_seconds_count", 'operation="lock"') / (RANKS * each)).toBeWithin(1, 4);
});

test("one of 32 ranks fetches little more than the blocks of its own records", async () => {
  const [recordBytes, records] = [47_008, 44];
  const copy = await storeFile(node, "strided", 64);
  const grown = await job(py`
    mounted, local = os.open(f"{MOUNTS[0]}/strided", os.O_RDONLY), os.open("${copy}", os.O_RDONLY)
    for i in range(${records}):
        at = (32 * i + 5) * ${recordBytes}
        assert os.pread(mounted, ${recordBytes}, at) == os.pread(local, ${recordBytes}, at)
  `);
  expect(grown("content_bytes_total", 'operation="chunkGet"') / (records * recordBytes)).toBeWithin(1, 3);
});

const REQUESTS = "duration_seconds_count";

test("interleaved records of four mounts are read in few requests, by one rank and as a whole", async () => {
  const records = 300;
  const layout = py`
    import random
    SIZE = 47008
    def record(i): return random.Random(i).randbytes(SIZE)
  `;
  const write = py`
    def work(rank, mount):
        fd = os.open(f"{mount}/interleaved", os.O_RDWR | os.O_CREAT)
        barrier.wait()
        for i in range(rank, 4 * ${records}, 4): os.pwrite(fd, record(i), i * SIZE)
        os.fsync(fd)
    on_each(work)
  `;
  await job(`${layout}\n${write}`, mounts.slice(0, 4));
  for (const [index, ranks] of [4, 1].entries()) {
    const read = py`
      fd = os.open(f"{MOUNTS[0]}/interleaved", os.O_RDONLY)
      for i in range(1, 4 * ${records}, ${ranks}): assert os.pread(fd, SIZE, i * SIZE) == record(i)
    `;
    const grown = await job(`${layout}\n${read}`, mounts.slice(4 + index, 5 + index));
    // A request for each block of 64 KiB would be two to three for each record of a rank.
    expect(grown(REQUESTS, 'operation="chunkGet"') / records).toBeWithin(0.03, 0.75);
  }
});

test("POSIX order costs a file's only user no request, except one to write an existing file", async () => {
  await using posix = await TestMount.mount(node, SMALL_MOUNT);
  await using closeToOpen = await TestMount.mount(node, { args: [...SMALL_MOUNT.args, "-o", "consistency=cto"] });
  const steps = [
    'os.read(os.open("existing", os.O_RDONLY), 1 << 20)',
    'os.write(os.open("small", os.O_RDWR | os.O_CREAT | os.O_SYNC), b"x")',
    'f = os.open("stream", os.O_WRONLY | os.O_CREAT); [os.write(f, os.urandom(1 << 20)) for _ in range(12)]; os.fsync(f)',
    'f = os.open("existing", os.O_RDWR); [os.pwrite(f, b"x", i * 7919 % 200 * 5000) for i in range(200)]; os.fsync(f)',
  ];
  // Timers decide when a mount flushes and prefetches, so those requests are left out.
  const forOrder = /^(?:range\w+|queue\w+|inode)$/;
  // The node's counters would include the other mounts, which check the earlier tests' files for compaction 5 s later.
  const sentBy = async ({ path }: TestMount): Promise<number> =>
    Object.entries((await activityOf(path)).node.operations).reduce(
      (sum, [name, { latency }]) => sum + (forOrder.test(name) ? latency.count : 0),
      0,
    );
  const requestsOf = async (mount: TestMount, directory: string): Promise<number[]> => {
    await job(`os.chdir(MOUNTS[0]); os.mkdir("${directory}"); open("${directory}/existing", "w").write("old")`);
    await runOk("ls", [`${mount.path}/${directory}`]);
    const counts: number[] = [];
    for (const step of steps) {
      const before = await sentBy(mount);
      await job(`os.chdir(f"{MOUNTS[0]}/${directory}"); ${step}`, [mount]);
      counts.push((await sentBy(mount)) - before);
    }
    return counts;
  };
  expect(await requestsOf(closeToOpen, "cto")).toEqual([0, 0, 0, 0]);
  expect(await requestsOf(posix, "posix")).toEqual([0, 0, 0, 1]);
  // A killed mount would keep its leases, and be cut off during a later test.
  for (const mount of [posix, closeToOpen]) await mount.unmount();
});

test("mounts that write their own 64 MiB of one file need at most 4 requests for each 4 MiB", async () => {
  const writers = mounts.slice(0, 4);
  const grown = await job(
    py`
    def work(rank, mount):
        file, noise = os.open(f"{mount}/parts", os.O_RDWR | os.O_CREAT), os.urandom((1 << 20) - 2)
        barrier.wait()
        for mib in range(64): os.pwrite(file, bytes([rank, mib]) + noise, (64 * rank + mib) << 20)
        os.fsync(file)
    on_each(work)
    file = os.open(f"{MOUNTS[0]}/parts", os.O_RDONLY)
    assert all(os.pread(file, 2, (64 * rank + 63) << 20) == bytes([rank, 63]) for rank in range(len(MOUNTS)))
  `,
    writers,
  );
  expect(grown(REQUESTS) / (writers.length * 16)).toBeWithin(1, 4);
});

test.each(["O_WRONLY", "O_RDWR"])(
  "[SHARE-12] interleaved records through %s cost less than one request and 0.2 flushes each",
  async (flag) => {
    const each = 60;
    const recordOf = "import random; record = lambda i: random.Random(i).randbytes(47_008)";
    const grown = await job(py`
    ${recordOf}
    def work(rank, mount):
        file = os.open(f"{mount}/${flag}", os.${flag} | os.O_CREAT)
        barrier.wait()
        for i in range(rank, ${RANKS * each}, ${RANKS}): os.pwrite(file, record(i), i * 47_008)
        os.fsync(file)
    on_each(work)
  `);
    await job(`${recordOf}; assert open(f"{MOUNTS[0]}/${flag}", "rb").read() == b"".join(map(record, range(${RANKS * each})))`);
    expect(grown(REQUESTS)).toBeWithin(RANKS, RANKS * each);
    expect(grown(REQUESTS, 'operation="commit"')).toBeWithin(RANKS, 0.2 * RANKS * each);
    expect(node.log().match(/.*cut off.*/g)).toBeNull();
  },
);

const RECALLS = py`
  import http.client, re
  def recalls(port):
      link = http.client.HTTPConnection("127.0.0.1", port); link.request("GET", "/metrics")
      return sum(map(int, re.findall("(?m)^kiseki_node_recalls_total.* (.+)$", link.getresponse().read().decode())))
`;

test("once all mounts have synced, their stats cause at most one recall together", async () => {
  const snippet = py`
    files = [os.open(f"{mount}/synced", os.O_RDWR | os.O_CREAT) for mount in MOUNTS]
    for i in range(80): os.pwrite(files[i % ${RANKS}], os.urandom(4_700), i * 4_700)
    for file in files: os.fsync(file)
    # A request that follows each mount's release of its ranges.
    for rank, mount in enumerate(MOUNTS): os.write(os.open(f"{mount}/synced{rank}", os.O_WRONLY | os.O_CREAT | os.O_SYNC), b"x")
    before = recalls(${metricsPort})
    assert {os.fstat(file).st_size for file in 5 * files} == {80 * 4_700}
    assert before > 0 and (count := recalls(${metricsPort}) - before) <= 1, count
  `;
  await job(`${RECALLS}\n${snippet}`);
});

test("4 ranks on each mount write strided records behind a slow network with at most 0.1 recalls and 0.2 range requests each", async () => {
  const [ranks, writes] = [4 * RANKS, 40 * 4 * RANKS];
  const snippet = py`
    def work(rank, mount):
        file = os.open(f"{mount}/ranks", os.O_RDWR)
        barrier.wait()
        for i in range(rank, ${writes}, ${ranks}): os.pwrite(file, b"%4700d" % i, i * 4_700)
        os.close(file)
    open(f"{MOUNTS[0]}/ranks", "w").close()
    before = recalls(${metricsPort})
    on_each(work)
    assert 0 < (count := recalls(${metricsPort}) - before) <= ${0.1 * writes}, count
    assert open(f"{MOUNTS[0]}/ranks", "rb").read() == b"".join(b"%4700d" % i for i in range(${writes}))
  `;
  relay.roundTripMs = 40;
  const grown = await job(
    `${RECALLS}\n${snippet}`,
    mounts.flatMap((mount) => Array(4).fill(mount)),
  );
  relay.roundTripMs = 0;
  expect(grown(REQUESTS, 'operation="rangeLease"')).toBeWithin(RANKS, 0.2 * writes);
});
