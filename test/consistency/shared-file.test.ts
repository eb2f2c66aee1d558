/** Applications on three real mounts that append to, follow and map one file. */
import { beforeAll, expect, test } from "bun:test";
import { TestMount } from "../support/harness.ts";
import { HOOK_TIMEOUT_MS, PosixLab, py } from "../support/posix/posix.ts";

const lab = new PosixLab();
let others: TestMount[];
beforeAll(async () => {
  others = [await TestMount.mount(lab.node), await TestMount.mount(lab.node)];
}, HOOK_TIMEOUT_MS);

const PRELUDE = py`
  import mmap, multiprocessing, threading
  def on_each(work):
      ranks = [multiprocessing.Process(target=work, args=(rank, path)) for rank, path in enumerate(PATHS)]
      for rank in ranks: rank.start()
      for rank in ranks: rank.join()
      show("exit codes", [rank.exitcode for rank in ranks])
`;
const ALL_SUCCEED = "exit codes: [0, 0, 0]";

let count = 0;
/** The snippet finds one empty file as A, B and C, and all three as PATHS. */
async function share(snippet: string): Promise<string[]> {
  const paths = [lab.mount, ...others].map(({ path }) => `${path}/shared-${count}`);
  count++;
  return await lab.python("/", `PATHS = A, B, C = ${JSON.stringify(paths)}\nput(A, "")\n${PRELUDE}\n${snippet}`);
}

test("[WRITE-6] an append lands at the new end after another mount has truncated the file", async () => {
  const lines = await share(py`
    log = os.open(A, os.O_WRONLY | os.O_APPEND)
    os.write(log, b"old\n" * 20_000); os.fsync(log)
    os.truncate(B, 0)
    os.write(log, b"first\n"); os.fsync(log)
    show("written after", (get(A), get(B)))
    os.write(log, b"second\n")
    os.truncate(B, 2)
    os.close(log)
    show("buffered before", (get(A), get(B)))
  `);
  expect(lines).toEqual(["written after: (b'first\\n', b'first\\n')", "buffered before: (b'fi', b'fi')"]);
});

test("[WRITE-10] readers that follow a log concurrently with its appenders on every mount read exactly the file", async () => {
  const lines = await share(py`
    def work(rank, path):
        reader, log = os.open(path, os.O_RDONLY), os.open(path, os.O_WRONLY | os.O_APPEND)
        def append():
            for i in range(50): os.write(log, b"%d %02d\n" % (rank, i))
            os.close(log)
        threading.Thread(target=append).start()
        seen = b""
        while len(seen) < 3 * 50 * 5: seen += os.read(reader, 4096); time.sleep(0.001)
        assert seen == get(path), seen
    on_each(work)
    show("distinct lines", len(set(get(C).splitlines())))
  `);
  expect(lines).toEqual([ALL_SUCCEED, "distinct lines: 150"]);
});

test("[WRITE-10] a reader that opens a file with buffered appends sees them at their final offset", async () => {
  const lines = await share(py`
    log = os.open(A, os.O_WRONLY | os.O_APPEND); os.write(log, b"buffered\n")
    reader = os.open(A, os.O_RDONLY); seen = os.read(reader, 100)
    with open(B, "ab") as other: other.write(b"from another mount\n")
    os.close(log)
    show("seen", seen + os.read(reader, 100)); show("file", get(C))
  `);
  expect(lines).toEqual(["seen", "file"].map((what) => `${what}: b'buffered\\nfrom another mount\\n'`));
});

test("[DIFF-8] ranks on three mounts fill interleaved rows of the same mapped pages, and all rows are kept", async () => {
  const lines = await share(py`
    ROW, ROWS = 100, 3_000
    row = lambda i, round: bytes([(i + round) % 3 * 100]) * ROW
    os.truncate(A, ROW * ROWS)
    for round in range(2):
        def work(rank, path):
            with open(path, "r+b") as file, mmap.mmap(file.fileno(), 0) as pages:
                for n, i in enumerate(range(rank, ROWS, 3)):
                    pages[i * ROW:(i + 1) * ROW] = row(i, round)
                    if n % 100 == 99: pages.flush()
        on_each(work)
        show("whole", [get(path) == b"".join(row(i, round) for i in range(ROWS)) for path in PATHS])
  `);
  expect(lines).toEqual([ALL_SUCCEED, "whole: [True, True, True]", ALL_SUCCEED, "whole: [True, True, True]"]);
});

test("[SHARE-3] appends, xattrs, links and renames of one file on three mounts at once all succeed", async () => {
  const lines = await share(py`
    def work(rank, path):
        for i in range(20):
            with open(path, "ab") as log: log.write(b"%d %02d\n" % (rank, i))
            os.setxattr(path, "user.%d" % rank, b"%d" % i); os.chmod(path, 0o600 + rank)
            name = "%s.%d" % (path, rank)
            os.link(path, name); os.rename(name, name + "x"); os.unlink(name + "x")
    on_each(work)
    show("result", (len(set(get(C).splitlines())), os.stat(C).st_nlink, [os.getxattr(C, "user.%d" % rank) for rank in range(3)]))
  `);
  expect(lines).toEqual([ALL_SUCCEED, "result: (60, 1, [b'19', b'19', b'19'])"]);
});
