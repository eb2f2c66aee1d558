/** Reads update atime, so a purge by access time spares the files in use. The updates cost few requests and invalidate nothing. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { scrape } from "../support/monitoring/metrics.ts";
import { type JobMount, JobMounts } from "../support/mount/kinds.ts";
import { py } from "../support/posix/posix.ts";

afterAll(cleanUp);

/** Timers and connections cause these requests. */
const PERIODIC = "hello|ping|nodeTime|keyList|namespaceList|policy|credit|namespaceCredit|sync";

const PRELUDE = py`
  import mmap, os, sys, threading, time
  here, *others = sys.argv[1:]
  OLD = time.time() - 40 * 86400
  def flush(path): fd = os.open(os.path.dirname(path), os.O_RDONLY); os.fsync(fd); os.close(fd)
  def get(path, flags=os.O_RDONLY): fd = os.open(path, flags); os.read(fd, 1 << 20); os.close(fd)
  def fill(names, size=1000, atime=OLD):
      os.makedirs(here, exist_ok=True)
      for name in names:
          with open(f"{here}/{name}", "wb") as file: file.write(os.urandom(size))
          os.utime(f"{here}/{name}", (atime, OLD))
      flush(here)
  def epoch(top):
      for name in os.listdir(top): get(f"{top}/{name}")
      flush(top)
`;

let node: TestNode;
let metricsPort: number;
let job: JobMounts;
/** Mounts of an ordinary user. The purge runs on the first. */
const mounts: JobMount[] = [];

beforeAll(async () => {
  metricsPort = await freePort();
  node = await TestNode.start({ args: ["--http", `127.0.0.1:${metricsPort}`] });
  job = await JobMounts.prepare("user", node);
  while (mounts.length < 4) mounts.push(await job.mount(node.addr));
});

/** Runs a program as the user. `here` is the directory on the first mount, and `others` has it on the rest. */
function python(directory: string, code: string): Promise<string> {
  return job.account.runOk("python3", "-c", `${PRELUDE}\n${code}`, ...mounts.map(({ path }) => `${path}/${directory}`));
}

/** The files that a purge would keep. */
async function inUse(directory: string): Promise<string[]> {
  const found = await job.account.runOk("find", `${mounts[0].path}/${directory}`, "-type", "f", "-atime", "-30", "-printf", "%P\n");
  return found.split("\n").filter(Boolean).sort();
}

async function countOf(operations: string): Promise<number> {
  const samples = new RegExp(`^kiseki_node_request_duration_seconds_count\\{tenant="t",operation="${operations}"\\} (.+)$`, "gm");
  return (await scrape(metricsPort)).matchAll(samples).reduce((sum, [, value]) => sum + Number(value), 0);
}

async function cost(work: () => Promise<unknown>, operations = `(?!(?:${PERIODIC})")\\w+`): Promise<number> {
  const before = await countOf(operations);
  await work();
  return (await countOf(operations)) - before;
}

test("[ATTR-2] a read updates an old atime on every mount, and no other time", async () => {
  const output = await python(
    "kinds",
    py`
      names = "read cached mapped both written noatime restored untouched".split(); [there, *_] = others
      fill(names); fill(["recent"], atime=time.time() - 3600)
      times = lambda top: [(s.st_mtime_ns, s.st_ctime_ns) for s in (os.stat(f"{top}/{name}") for name in ["read", "cached", "mapped"])]
      before, recent = times(here), os.stat(f"{here}/recent").st_atime_ns
      get(f"{there}/read"); get(f"{there}/both", os.O_RDWR); get(f"{there}/recent"); get(f"{there}/noatime", os.O_NOATIME)
      get(f"{there}/cached", os.O_NOATIME); get(f"{there}/cached")
      with open(f"{there}/mapped") as file: mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)[:]
      with open(f"{there}/written", "ab") as file: file.write(b"more")
      get(f"{there}/restored"); os.utime(f"{there}/restored", (OLD, OLD))
      flush(there)
      print(times(here) == times(there) == before, os.stat(f"{here}/recent").st_atime_ns == recent)
      print(os.stat(f"{there}/read").st_atime_ns == os.stat(f"{here}/read").st_atime_ns)
    `,
  );
  expect(output).toBe("True True\nTrue\n");
  expect(await inUse("kinds")).toEqual(["both", "cached", "mapped", "read", "recent"]);
});

test("[ATTR-2] the update needs no flush, and survives concurrent changes of the file", async () => {
  await python(
    "changed",
    py`
      fill(["renamed", "mode", "removed", "own"]); [there, *_] = others
      for name in ["renamed", "mode", "removed"]: get(f"{there}/{name}")
      os.rename(f"{here}/renamed", f"{here}/moved"); os.chmod(f"{here}/mode", 0o600); os.unlink(f"{here}/removed")
      get(f"{here}/own"); os.chmod(f"{here}/own", 0o600)
    `,
  );
  await until(async () => (await inUse("changed")).join() === "mode,moved,own", "the access times");
  expect(await python("changed", 'print([oct(os.stat(f"{others[1]}/{name}").st_mode) for name in ["mode", "own"]])')).toBe(
    "['0o100600', '0o100600']\n",
  );
});

test("[ATTR-8] 1,000 old files take few commits, and no mount fetches them again", async () => {
  await python("old", "fill(range(1000))");
  const epoch = (): Promise<string> =>
    python(
      "old",
      py`
        threads = [threading.Thread(target=epoch, args=[top]) for top in others]
        for thread in threads: thread.start()
        for thread in threads: thread.join()
      `,
    );
  expect(await cost(epoch, "commit")).toBeWithin(2, 16);
  expect(await inUse("old")).toHaveLength(1_000);
  expect(await cost(epoch)).toBe(0);
});

test("[ATTR-8] reads wait for no update while the node is down, and it follows later", async () => {
  await python("outage", 'fill(["f"]); get(f"{others[0]}/f", os.O_NOATIME)');
  node.freeze();
  try {
    await python("outage", 'get(f"{others[0]}/f"); time.sleep(1.5); get(f"{others[0]}/f"); os.stat(f"{others[0]}/f")');
  } finally {
    node.resume();
  }
  await until(async () => (await inUse("outage")).length === 1, "the access time");
});

test("[ATTR-9] noatime, ro, chattr +A, snapshots and kiseki's commands leave atime alone", async () => {
  await python("spared", 'fill(["f", "flagged"])');
  await using root = await TestMount.mount(node, { hasTenantKey: true, args: ["-o", "noatime"] });
  const sh = (script: string): Promise<string> => runOk("sh", ["-ec", script, KISEKI, root.path, tempDirectory("copy-")]);
  const read = 'cat "$1"/spared/* > /dev/null; "$0" flush "$1"';
  await sh(`"$0" snapshot create "$1" before; ${read}`);
  await sh(`"$0" mount "$1" -o remount,relatime,ro; sleep 1; ${read}; "$0" mount "$1" -o remount,rw; sleep 1`);
  await sh('"$0" sync "$1/spared" "$2"; "$0" cat "$1/spared/f" "$1"/.kiseki/snapshots/before/spared/f > /dev/null');
  await sh('cat "$1"/.kiseki/snapshots/before/spared/f > /dev/null; "$0" flush "$1"');
  await mounts[1].kiseki("warmup", `${mounts[1].path}/spared`);
  await python("spared", "flush(others[0])");
  expect(await inUse("spared")).toEqual([]);
  await sh(read);
  expect(await inUse("spared")).toEqual(["f", "flagged"]);
  expect(await sh('"$0" snapshot diff "$1" before; find "$1"/.kiseki/snapshots/before/spared -type f -atime -30')).toBe("");
  await sh(`chattr +A "$1/spared/flagged"; touch -a -d '40 days ago' "$1"/spared/*; ${read}`);
  expect(await inUse("spared")).toEqual(["f"]);
});

test("[ATTR-2, ATTR-8] staged files count as used, stay staged, and are not fetched by the next staging", async () => {
  await python("staged", 'fill(range(100)); fill(["large"], 1 << 20)');
  await using root = await TestMount.mount(node);
  const top = `${root.path}/staged`;
  const stage = (): Promise<string> => runOk(KISEKI, ["stage", top]);
  const epoch = (): Promise<string> => runOk("python3", ["-c", `${PRELUDE}\nepoch(here)`, top]);
  await stage();
  const unchanged = await cost(stage);
  expect(await inUse("staged")).toEqual([]);
  expect(await cost(epoch)).toBeLessThan(6);
  expect(await inUse("staged")).toHaveLength(101);
  await runOk("flock", [`${top}/large`, "true"]);
  await runOk("sh", ["-c", 'for file in "$0"/*; do dd if="$file" iflag=nocache,noatime count=0 status=none; done', top]);
  expect(await cost(epoch)).toBe(0);
  expect(await cost(stage)).toBeLessThanOrEqual(unchanged + 2);
});

test("[ATTR-2] reads update atime at a full quota", async () => {
  await python("full", 'fill(["f"])');
  await runOk(KISEKI, ["tenant", "limit", "t", "--bytes", "1K", "--data-addr", node.addr, "--ca", `${node.dataDir}/pki`]);
  await python("full", "epoch(others[0])");
  expect(await inUse("full")).toEqual(["f"]);
});
