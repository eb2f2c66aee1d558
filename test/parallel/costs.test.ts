/** Counts the node's requests while ranks on separate mounts share a directory, a lock or a file. */
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { freePort } from "../support/free-port.ts";
import { cleanUp, runOk, TestMount, TestNode } from "../support/harness.ts";
import { sampleOf, scrape } from "../support/monitoring/metrics.ts";
import { storeFile } from "../support/mount/l2.ts";
import { py } from "../support/posix/posix.ts";

setDefaultTimeout(120_000);
afterAll(cleanUp);

const RANKS = 8;
const SMALL_MOUNT = { args: ["--cache-l2-max", "0"] };

let node: TestNode;
let metricsPort: number;
let mounts: TestMount[];

beforeAll(async () => {
  metricsPort = await freePort();
  node = await TestNode.start({ args: ["--http", `127.0.0.1:${metricsPort}`] });
  mounts = await Promise.all(Array.from({ length: RANKS }, () => TestMount.mount(node, SMALL_MOUNT)));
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

/** Runs a snippet. Returns a function that gives the growth of one of the node's request counters meanwhile. */
async function job(snippet: string): Promise<(counter: string, labels: string) => number> {
  const before = await scrape(metricsPort);
  await runOk("python3", ["-c", `${PRELUDE}\n${snippet}`, ...mounts.map(({ path }) => path)]);
  const after = await scrape(metricsPort);
  return (counter, labels) => {
    const sample = `kiseki_node_request_${counter}{tenant="t",${labels}}`;
    return (sampleOf(after, sample) ?? 0) - (sampleOf(before, sample) ?? 0);
  };
}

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
