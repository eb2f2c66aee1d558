/** Real mounts of a tenant that is at its limit of leases. */
import { afterAll, expect, test } from "bun:test";
import { join } from "node:path";
import { mountArguments } from "../support/cli.ts";
import { cleanUp, Dialog, runOk, TestMount, TestNode } from "../support/harness.ts";
import { IS_LONG } from "../support/long.ts";
import { activityOf, requestsDuring } from "../support/mount/request-counts.ts";
import { releaseBinary } from "../support/releases.ts";
import { createProjects, fill, jobRequests, leaseCount, prepareJob, walk } from "./projects.ts";

afterAll(cleanUp);

const startNode = (leasesMax: number): Promise<TestNode> => TestNode.start({ env: { KISEKI_DEBUG_LEASES_MAX: String(leasesMax) } });

test.each(IS_LONG ? [4_000, 40_000] : [4_000])(
  "[NODE-6] idle, suspended and earlier mounts that want more than the tenant's %d leases cost another project nothing",
  async (max) => {
    await using node = await startNode(max);
    await Promise.all([prepareJob(node), createProjects(node, ["dataset"])]);
    const job = async (): Promise<number> => {
      await using mount = await TestMount.mount(node);
      return await jobRequests(mount);
    };
    const alone = await job();
    await using writer = await TestMount.mount(node, { namespace: "dataset" });
    await using earlier = await TestMount.mount(node, { namespace: "dataset", binary: await releaseBinary() });
    const files = 0.6 * max;
    await fill(join(writer.path, "read"), files);
    expect(await walk(earlier.path)).toBe(files);
    await fill(join(writer.path, "written"), files);
    expect(await runOk(await releaseBinary(), ["status", ...(await mountArguments(node))])).toContain("  ok\n");
    expect(await leaseCount(node)).toBeWithin(max / 2, max);
    expect(await job()).toBeLessThanOrEqual(2 * alone);

    await using active = await TestMount.mount(node);
    for (const mount of [writer, earlier]) mount.freeze();
    try {
      await fill(join(active.path, "more"), 0.4 * max);
      expect(await job()).toBeLessThanOrEqual(2 * alone);
    } finally {
      for (const mount of [writer, earlier]) mount.resume();
    }

    await runOk("chmod", ["-R", "700", join(writer.path, "read/d0")]);
    expect(await runOk("find", [earlier.path, "-type", "f", "-perm", "700", "-printf", "."])).toHaveLength(200);
    expect(await walk(earlier.path)).toBe(2 * files);
    expect((await activityOf(writer.path)).losses).toMatchObject({ recovered: 0, discarded: 0 });
  },
);

/** Has buffered writes, a dirty mapping and a reader until its input has a line. */
const HOLDER = `
import mmap, os, sys
os.chdir(sys.argv[1])
written, mapped, deleted = (os.open(name, os.O_RDWR | os.O_CREAT) for name in ["written", "mapped", "deleted"])
for fd in mapped, deleted: os.write(fd, b"........"); os.fsync(fd)
pages = mmap.mmap(mapped, 8)
pages[:3] = b"one"; os.write(written, b"one")
print("ready", flush=True); input()
pages[3:6] = b"two"; os.write(written, b"two")
pages.flush(); os.fsync(written)
print(pages[:].decode(), os.pread(deleted, 8, 0).decode(), flush=True)`;

test.each(IS_LONG ? ["this release", "the last release"] : ["this release"])(
  "[NODE-6] open, written and mapped files of %s stay coherent and keep their data when their leases are reclaimed",
  async (release) => {
    await using node = await startNode(64);
    await using mount = await TestMount.mount(node, release === "this release" ? {} : { binary: await releaseBinary() });
    await using other = await TestMount.mount(node);
    const holder = new Dialog("python3", ["-c", HOLDER, mount.path]);
    const onOther = (script: string): Promise<string> => runOk("bash", ["-ec", `cd "$0"; ${script}`, other.path]);
    expect(await holder.line()).toBe("ready");
    await fill(join(mount.path, "newer"), 400);
    expect(await onOther("cat written; rm deleted; printf X | dd of=mapped bs=1 seek=7 conv=notrunc")).toBe("one");
    holder.say("continue");
    expect([await holder.line(), await holder.end()]).toEqual(["onetwo.X ........", ""]);
    expect(await onOther("cat written mapped")).toBe("onetwoonetwo.X");
  },
);

/** Prints the distinct first bytes of a mapped file's pages, for each line of its input. */
const SERVER = `
import mmap, os, sys
pages = mmap.mmap(os.open(sys.argv[1], os.O_RDONLY), 0, prot=mmap.PROT_READ)
for _ in sys.stdin: print(bytes(sorted(set(pages[::4096]))).decode(), flush=True)`;

test("[NODE-6] a mapped file keeps its pages when its lease is reclaimed, and still shows a later change", async () => {
  await using node = await startNode(1_024);
  await using mount = await TestMount.mount(node);
  await using other = await TestMount.mount(node);
  await runOk("bash", ["-c", "head -c 1M /dev/zero | tr '\\0' a | dd of=weights conv=fsync"], { cwd: other.path });
  const server = new Dialog("python3", ["-c", SERVER, join(mount.path, "weights")]);
  const look = (): Promise<string | null> => {
    server.say("");
    return server.line();
  };
  expect(await look()).toBe("a");
  // A mount reports an open file when the file's lease ends.
  for (let i = 0; (await activityOf(mount.path)).node.operations.fileHold === undefined; i++) await fill(join(mount.path, `${i}`), 50);
  expect(await requestsDuring(mount.path, look)).not.toHaveProperty("read");
  await runOk("bash", ["-c", "printf b | dd of=weights conv=notrunc"], { cwd: other.path });
  expect([await look(), await server.end()]).toEqual(["ab", ""]);
});
