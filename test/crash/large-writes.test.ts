/** Large writes land in the journal, and reach L1 only with their upload. Kills and live upgrades meet them in each of these states. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readdir } from "node:fs/promises";
import { join } from "node:path";
import { SEED } from "../random/settings.ts";
import { until } from "../support/deadline.ts";
import { cleanEnvironment, cleanUp, declareFault, KISEKI, runOk, TestMount, TestNode } from "../support/harness.ts";
import { untilDead } from "../support/mount/mount-processes.ts";
import { activityOf } from "../support/mount/request-counts.ts";
import { releaseBinary } from "../support/releases.ts";

let node: TestNode;

beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(cleanUp);

type Event = (mount: TestMount) => Promise<unknown>;

async function kill({ pid, path }: TestMount): Promise<void> {
  process.kill(pid, "SIGKILL");
  await untilRestarted(path, pid);
}

async function untilRestarted(path: string, deadPid: number): Promise<void> {
  await untilDead([deadPid]);
  await until(() => activityOf(path).then(Boolean, () => false), "the next mount process");
}

const replaceBy =
  (binary: string): Event =>
  (mount) =>
    runOk(binary, ["mount", "--replace", mount.path]);

/** Runs each event while the writer is busy, and then reads all files through a new mount. */
async function expectWritesToSurvive(mount: TestMount, tenant: string, events: readonly Event[], ...flags: string[]): Promise<void> {
  const command = ["python3", join(import.meta.dir, "large_writes.py"), String(SEED), ...flags];
  const writer = Bun.spawn(command, { cwd: mount.path, env: cleanEnvironment(), stdio: ["pipe", "pipe", "inherit"] });
  const fileCount = async (): Promise<number> => (await readdir(mount.path)).filter((name) => name !== "doomed").length;
  for (const event of events) {
    const before = await fileCount();
    await until(async () => writer.exitCode !== null || (await fileCount()) > before, "the writer's next file");
    await event(mount);
  }
  writer.stdin.end();
  const sums = await new Response(writer.stdout).text();
  expect(await writer.exited).toBe(0);
  await mount.unmount();
  await using again = await TestMount.mount(node, { tenant });
  expect(await runOk("sh", ["-c", "ls | sort -n | xargs sha256sum"], { cwd: again.path })).toBe(sums);
}

test.each(["20M", "256M"])("[CRASH-1] large writes apply once across kills of a mount with cache_l1_max=%s", async (size) => {
  const tenant = `t${size.toLowerCase()}`;
  await expectWritesToSurvive(
    await TestMount.mount(node, { tenant, args: ["-o", `cache_l1_max=${size}`] }),
    tenant,
    [kill, kill],
    "--delete-during-upload",
  );
});

/** Kills the process of each line of its input after a few MiB of a stream, when most of the journal is new to that process. */
const KILLING_WRITER = `
import os, sys, threading
fd = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT); data = os.urandom(1 << 20)
for step, pid in enumerate(sys.stdin):
    killer = threading.Timer(0.0003 * step, os.kill, (int(pid), 9))
    for i in range(10):
        if i == 2: killer.start()
        assert os.pwrite(fd, data, 0) == len(data)
    killer.join(); os.fsync(fd); os.write(1, b"written\\n")
`;

test("[CRASH-1] a WRITE succeeds although the mount process is killed while the kernel copies it", async () => {
  declareFault();
  await using mount = await TestMount.mount(node, { tenant: "copying" });
  const writer = Bun.spawn(["python3", "-c", KILLING_WRITER, join(mount.path, "file")], { stdio: ["pipe", "pipe", "inherit"] });
  const lines = writer.stdout.pipeThrough(new TextDecoderStream()).getReader();
  for (let kills = 0; kills < 5; kills++) {
    const { pid } = mount;
    writer.stdin.write(`${pid}\n`);
    expect((await lines.read()).value).toBe("written\n");
    await untilRestarted(mount.path, pid);
  }
  writer.stdin.end();
  expect(await writer.exited).toBe(0);
});

test("large writes continue across live upgrades from the last release and back", async () => {
  const binary = await releaseBinary();
  const mount = await TestMount.mount(node, { tenant: "upgraded", binary });
  await expectWritesToSurvive(mount, "upgraded", [replaceBy(KISEKI), replaceBy(KISEKI), replaceBy(binary)]);
});
