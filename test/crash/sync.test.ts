// @needs losetup
/** sync(2) stores a mount's changes, and does not hang on it. No test calls it for the whole host: see sync_one_mount.py. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { existsSync, readdirSync, readFileSync, readlinkSync } from "node:fs";
import { join } from "node:path";
import { orDefault } from "#common/or-default.ts";
import { until } from "../support/deadline.ts";
import {
  allowWarnings,
  cleanEnvironment,
  cleanUp,
  FORGET_MOUNTS,
  isMounted,
  KISEKI,
  onCleanUp,
  run,
  runOk,
  TestMount,
  TestNode,
  tempDirectory,
} from "../support/harness.ts";
import { longTest } from "../support/long.ts";
import { mountProcesses, supervisorProcesses } from "../support/mount/mount-processes.ts";
import type { TestMountOptions } from "../support/mount/test-mount.ts";
import { DelayRelay } from "../support/node/delay-relay.ts";

/** A kernel without FUSE_HAS_SYNCFS. */
const DETACHED = { KISEKI_DEBUG_KERNEL: "6.19" };
const FILE_KIB = 6 * 1024;
/** The upload then takes over the 30 s after which the kernel aborts a request, however many connections share it. */
const SLOW_BYTES_PER_SECOND = 120_000;
const GAVE_UP = "sync returns although this mount has changes that are not stored";

/** Leaves changes in each kind of buffer: an open file, a shared mapping, and a batch. */
const WRITER = `
import mmap, os, random, sys
# The random byte keeps the node from having the chunks already.
data = lambda: b"".join(b"x" * 1023 + bytes([random.randrange(100)]) for _ in range(${FILE_KIB}))
os.mkdir(sys.argv[1]); os.chdir(sys.argv[1])
log = os.open("open", os.O_WRONLY | os.O_CREAT); os.write(log, data())
fd = os.open("mapped", os.O_RDWR | os.O_CREAT); os.ftruncate(fd, 1024 * ${FILE_KIB}); shared = mmap.mmap(fd, 1024 * ${FILE_KIB}); shared[:] = data()
with open("closed", "wb") as closed: closed.write(b"xxx")
os.write(1, b"ready"); sys.stdin.read()`;

let node: TestNode;
let reader: TestMount;
beforeAll(async () => {
  node = await TestNode.start();
  reader = await TestMount.mount(node, { args: ["-o", "ro"] });
});
afterAll(cleanUp);

/** Mounts, and waits until the supervisor has taken over the mount's filesystem. */
async function mountDetached(options: TestMountOptions = {}, source: Parameters<typeof TestMount.mount>[0] = node): Promise<TestMount> {
  const mount = await TestMount.mount(source, { env: DETACHED, ...options });
  await until(() => loopDevicesOf([mount.supervisorPid]).length === 1 && loopDevicesOf([mount.pid]).length === 0, "the supervisor");
  return mount;
}

async function write(path: string, directory: string): Promise<Bun.Subprocess> {
  const child = Bun.spawn(["python3", "-c", WRITER, directory], { cwd: path, env: cleanEnvironment(), stdin: "pipe" });
  const end = (): void => child.kill("SIGKILL");
  onCleanUp({ end, endNow: end });
  expect(new TextDecoder().decode((await child.stdout.getReader().read()).value)).toBe("ready");
  return child;
}

async function sync({ path }: TestMount): Promise<void> {
  const pids = [...mountProcesses(path), ...supervisorProcesses(path)];
  await runOk("python3", [join(import.meta.dir, "sync_one_mount.py"), ...pids.map(String)]);
}

async function expectStored(directory: string, mount = reader): Promise<void> {
  const count = 'for name in open mapped closed; do tr -cd x < "$0/$name" | wc -c; done';
  expect(await runOk("bash", ["-c", count, join(mount.path, directory)])).toBe(`${1023 * FILE_KIB}\n${1023 * FILE_KIB}\n3\n`);
}

async function flushedBy(path: string): Promise<unknown> {
  return JSON.parse(await runOk(KISEKI, ["status", path, "--json"])).flushedBy;
}

/** The loop devices of these processes' detached filesystems, each with a number that the kernel changes when it detaches the device. */
function loopDevicesOf(pids: readonly number[]): { sequenceFile: string; sequence: string }[] {
  return pids.flatMap(detachedRootsOf).flatMap((root) => {
    const sequenceFile = `/sys/dev/block/${cachedDevice(root)}/diskseq`;
    return existsSync(sequenceFile) ? { sequenceFile, sequence: readFileSync(sequenceFile, "utf8") } : [];
  });
}

function detachedRootsOf(pid: number): string[] {
  const links = readdirSync(`/proc/${pid}/fd`).map((fd) => `/proc/${pid}/fd/${fd}`);
  return links.filter((link) => orDefault("", () => readlinkSync(link)) === "/");
}

/** MAJOR:MINOR of a file's device. The detached filesystem serves no attributes. */
function cachedDevice(path: string): string {
  return Bun.spawnSync(["stat", "--dereference", "--cached=always", "--format=%Hd:%Ld", path]).stdout.toString().trim();
}

async function untilDetached(devices: ReturnType<typeof loopDevicesOf>): Promise<void> {
  expect(devices).toHaveLength(1);
  await until(() => devices.every(({ sequenceFile, sequence }) => readFileSync(sequenceFile, "utf8") !== sequence), "a free loop device");
}

test("[BUFFER-10, BUFFER-12] sync stores open, mapped and closed files, and a kill leaves no loop device", async () => {
  const mount = await mountDetached();
  expect(await runOk(KISEKI, ["status", mount.path])).toContain("  sync         reaches this mount; sync -f does not\n");
  expect(await runOk("findmnt", ["--noheadings", "--output", "FSTYPE,SOURCE", mount.path])).toBe(`fuse.kiseki ${node.addr}/t/default\n`);
  const devices = loopDevicesOf([mount.supervisorPid]);
  await write(mount.path, "plain");
  await sync(mount);
  await mount.kill();
  await expectStored("plain");
  await untilDetached(devices);
});

test("[BUFFER-10] sync waits for the restart after a crash, and reaches the new process of a live upgrade", async () => {
  const mount = await mountDetached();
  const devices = loopDevicesOf([mount.supervisorPid]);
  const dirtyFiles = async (): Promise<number> => JSON.parse(await runOk(KISEKI, ["status", mount.path, "--json"])).dirty.files;
  await write(mount.path, "crashed");
  process.kill(mount.pid, "SIGKILL");
  await sync(mount);
  expect(mount.log()).toContain("this process recovers the mount");
  expect(await dirtyFiles()).toBe(0);
  await runOk(KISEKI, ["mount", "--replace", mount.path], { env: DETACHED });
  await untilDetached(devices);
  await write(mount.path, "upgraded");
  await sync(mount);
  await mount.kill();
  await expectStored("crashed");
  await expectStored("upgraded");
});

test("[BUFFER-11, BUFFER-12] sync returns while the node or the mount process is frozen, and an unmount leaves no loop device", async () => {
  await using own = await TestNode.start();
  const [cutOff, frozen] = await Promise.all([mountDetached({}, own), mountDetached()]);
  const devices = loopDevicesOf([frozen.supervisorPid]);
  const writer = await write(cutOff.path, "outage");
  allowWarnings(GAVE_UP);
  own.freeze();
  frozen.freeze();
  await Promise.all([sync(cutOff), sync(frozen)]);
  own.resume();
  frozen.resume();
  await until(() => cutOff.log().includes(GAVE_UP), "the warning");
  writer.kill();
  await writer.exited;
  await Promise.all([cutOff.unmount(), frozen.unmount()]);
  await untilDetached(devices);
});

test("[BUFFER-12] a mount that sync cannot reach works, and its status says why", async () => {
  const unreached = (obstacle: string): object => ({ sync: false, syncfs: false, obstacle });
  expect(await flushedBy(reader.path)).toEqual(unreached("it is read-only"));
  await using old = await TestMount.mount(node, { env: { KISEKI_DEBUG_KERNEL: "6.17" } });
  expect(await flushedBy(old.path)).toEqual(unreached("Linux is older than 6.18"));
  const script = `
    mount --bind /dev/null /dev/loop-control
    "$0" mount "$1" --data-addr "$2" --credentials "$3" --cache-dir "$1.cache" --log-file "$1.log" >&2
    echo works > "$1/loopless"; "$0" status "$1" | grep ' sync '; "$0" umount "$1" >&2`;
  const path = join(tempDirectory("loopless-"), "mnt");
  await runOk("mkdir", [path]);
  const args = ["--mount", "bash", "-ec", `${FORGET_MOUNTS}\n${script}`, KISEKI, path, node.addr, await node.credentials("t")];
  expect(await runOk("unshare", args, { env: DETACHED })).toMatch(/^ {2}sync +does not reach this mount: no loop device can be used \(/);
  expect(await runOk("cat", [join(reader.path, "loopless")])).toBe("works\n");
});

// The kernel sends SYNCFS to a fuseblk mount as it does with FUSE_HAS_SYNCFS, which no kernel before 7.4 has.
test("[BUFFER-10, BUFFER-11] the mount's own SYNCFS stores its changes, and fails in an outage", async () => {
  const path = join(tempDirectory("syncfs-"), "mnt");
  const script = `
    mkdir "$1"; truncate -s 4096 "$1.image"; loop=$(losetup --find --show "$1.image"); exec 3<> /dev/fuse
    mount -i -t fuseblk -o fd=3,rootmode=40000,user_id=0,group_id=0 $loop "$1"; losetup --detach $loop
    exec "$0" mount /dev/fd/3 --foreground --data-addr "$2" --credentials "$3" --cache-dir "$1.cache" --log-file "$1.log"`;
  const driver = Bun.spawn(["bash", "-ec", script, KISEKI, path, node.addr, await node.credentials("t")], { env: cleanEnvironment() });
  const end = (): void => {
    allowWarnings("the supervisor of this mount has died");
    const children = orDefault("", () => readFileSync(`/proc/${driver.pid}/task/${driver.pid}/children`, "utf8"));
    driver.kill("SIGKILL");
    for (const pid of children.match(/\d+/g) ?? []) process.kill(Number(pid), "SIGKILL");
    Bun.spawnSync(["umount", "-i", "--lazy", path]);
  };
  onCleanUp({ end, endNow: end });
  await until(() => isMounted(path), "the mount");
  await write(path, "own");
  allowWarnings(GAVE_UP);
  node.freeze();
  const { stderr } = await run("sync", ["--file-system", path], { env: { LC_ALL: "C" } });
  node.resume();
  expect(stderr).toContain("Connection timed out");
  await until(async () => (await run("sync", ["--file-system", path])).status === 0, "a syncfs that succeeds");
  end();
  await expectStored("own");
});

longTest("[BUFFER-11] sync waits for a flush that outlasts the kernel's timeout", async () => {
  // Chunk servers would bypass the relay.
  await using own = await TestNode.start({ args: ["--chunk-servers", "0"] });
  const relay = await DelayRelay.open(own.addr);
  const mount = await mountDetached({}, { addr: relay.addr, credentials: (tenant) => own.credentials(tenant) });
  relay.bytesPerSecond = SLOW_BYTES_PER_SECOND;
  await write(mount.path, "slow");
  await sync(mount);
  await mount.kill();
  await using again = await TestMount.mount(own);
  await expectStored("slow", again);
});

longTest("[BUFFER-11] the kernel frees sync from a frozen supervisor, which then serves it again", async () => {
  const mount = await mountDetached();
  const devices = loopDevicesOf([mount.supervisorPid]);
  process.kill(mount.supervisorPid, "SIGSTOP");
  const { stderr } = await run("sync", ["--file-system", ...detachedRootsOf(mount.supervisorPid)], { env: { LC_ALL: "C" } });
  process.kill(mount.supervisorPid, "SIGCONT");
  expect(stderr).toContain("connection abort");
  await untilDetached(devices);
  await until(() => loopDevicesOf([mount.supervisorPid]).length === 1, "a new filesystem");
  await write(mount.path, "thawed");
  await sync(mount);
  await mount.kill();
  await expectStored("thawed");
});
