// @needs python3
/** The kernel's size, mode and pages of an open file stay right, without a wait that only its timeout ends. kernel_state.py has the cases. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { OPERATIONS } from "../random/settings.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, Dialog, KISEKI, runOk, TestMount, TestNode } from "../support/harness.ts";
import { sampleOf, scrape } from "../support/monitoring/metrics.ts";
import { allowExpiredWaits, requireNoExpiredWaits } from "../support/mount/expired-waits.ts";
import { DROP_KERNEL_CACHE } from "../support/mount/kernel-cache.ts";
import { probeProcesses } from "../support/mount/mount-processes.ts";
import { untilDisconnected } from "../support/mount/outage.ts";
import { mountWithoutProbe } from "../support/mount/without-probe.ts";

const ROUNDS = Math.ceil(OPERATIONS / 200);

let node: TestNode;
let [root, untraced]: TestMount[] = [];
let metricsPort: number;
beforeAll(async () => {
  node = await TestNode.start();
  metricsPort = await freePort();
  root = await TestMount.mount(node, { args: ["-o", "allow_other"] });
  const host = { via: ["setpriv", "--bounding-set=-sys_ptrace"] };
  untraced = await TestMount.mount(node, { host, args: ["-o", `metrics=127.0.0.1:${metricsPort}`] });
  await runOk("chmod", ["755", root.path, join(root.path, "..")]);
});
afterAll(cleanUp);

let files = 0;
/** The arguments of env(1) that run a case with its file in the top directory. */
function caseOn(here: { path: string }, name: string, ...args: string[]): string[] {
  const file = `${++files}-${name}`;
  const paths = [here, here === root ? untraced : root].map(({ path }) => join(path, file));
  const variables = [`ROUNDS=${ROUNDS}`, `PYTHONPATH=${join(import.meta.dir, "../random")}`];
  return [...variables, "python3", "-B", join(import.meta.dir, "kernel_state.py"), name, ...paths, ...args];
}

const expiries = async (wait: string) => sampleOf(await scrape(metricsPort), `kiseki_expired_waits_total{wait="${wait}"}`);

test("SEEK_END after the mount's own appends waits for no lock, even if the mount cannot trace its caller", async () => {
  await runOk("env", caseOn(untraced, "own_appends"));
  expect(await expiries("untraced_lock")).toBe(0);
});

test.each([
  ["[SHARE-3] a followed log in the top directory is renamed after another mount has emptied it", ["renamed_log", DROP_KERNEL_CACHE]],
  ["[SHARE-3] a log that another mount has emptied reads as its last line", ["rotated_log"]],
  ["[SHARE-3] writes keep their bytes while followers learn of another mount's truncates", ["writes_after_cuts"]],
  ["[DIFF-1] a followed mapping grows between the appends of two mounts", ["growing_mapping"]],
  ["[SHARE-3] io_uring truncates a file to which another mount has appended", ["uring_truncates"]],
  ["[ATTR-3] a mapped sparse file shows its holes, and its unsynced stores", ["sparse_image"]],
])("%s", async (_, words) => {
  for (const mount of [root, untraced]) await runOk("env", caseOn(mount, ...words));
});

test("[SHARE-3] a write keeps its bytes if the kernel takes another mount's truncate between their copy and their request", async () => {
  for (const mount of [root, untraced]) await runOk("env", caseOn(mount, "write_across_cut", String(mount.pid)));
});

test("[DIFF-11] without a probe, a stalled write is repeated if another mount's truncate has zeroed its bytes", async () => {
  const source = [join(untraced.path, "source"), String(untraced.pid)];
  await runOk("env", caseOn(await mountWithoutProbe(node), "stalled_write_across_cut", ...source));
});

test.each(["there", "here"])("another mount's chmod and chown apply to the next open of a followed file that grows %s", async (writer) => {
  await runOk("env", caseOn(root, "changed_access", writer));
});

test("[UPGRADE-1] a live upgrade succeeds beside followers of files that another mount keeps emptying", async () => {
  const before = root.pid;
  await runOk("env", caseOn(root, "upgraded_followers", KISEKI));
  expect(root.pid).not.toBe(before);
});

test("a wait for a stopped probe is counted, logged, and fails a test that does not declare it", async () => {
  await runOk("env", caseOn(untraced, "rotated_log"));
  const probes = probeProcesses(untraced.path);
  for (const pid of probes) process.kill(pid, "SIGSTOP");
  const running = runOk("env", caseOn(untraced, "rotated_log"));
  try {
    await until(async () => (await expiries("probe")) > 0 && untraced.log().includes("a wait for the kernel has expired"));
    expect(requireNoExpiredWaits).toThrow("have expired: probe");
  } finally {
    allowExpiredWaits("probe");
    for (const pid of probes) process.kill(pid, "SIGCONT");
  }
  await running;
});

test("[OUTAGE-1] a cached file that a second descriptor has extended keeps its size in an outage", async () => {
  const application = new Dialog("env", caseOn(untraced, "cached_in_outage"));
  expect(await application.line()).toBe("synced");
  await node.stop();
  await untilDisconnected(untraced);
  application.say("");
  expect([await application.line(), await application.end()]).toEqual(["1010 1010", ""]);
});
