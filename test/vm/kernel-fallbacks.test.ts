/** The fallbacks of docs/reference/KERNELS.md that are not about the page cache, with the features of the oldest supported kernel. */
import { expect, test } from "bun:test";
import { existsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { Kernel, OLDEST_KERNEL } from "#common/process/system/kernel-features.ts";
import { until } from "../support/deadline.ts";
import { declareFault } from "../support/harness.ts";
import { JobMounts } from "../support/mount/kinds.ts";
import { mountProcessEnded } from "../support/mount/mount-processes.ts";
import { requestsDuring } from "../support/mount/request-counts.ts";
import { isMounted, TestMount } from "../support/mount/test-mount.ts";
import { PosixLab, py } from "../support/posix/posix.ts";
import { KISEKI, tempDirectory } from "../support/resources.ts";
import { run } from "../support/run.ts";

const env = { KISEKI_DEBUG_KERNEL: OLDEST_KERNEL };
const lab = new PosixLab({ mount: { env } });

test("doctor and the mount's log name each missing feature", async () => {
  const { status, stdout } = await run(KISEKI, ["doctor", "--cache-dir", tempDirectory("cache-")], { env });
  expect(status).toBe(0);
  expect(stdout).toMatch(/^kernel feature could be better: no FUSE_HAS_EXPIRE_ONLY before Linux 6\.5\. The kernel caches no names/m);
  expect(stdout).not.toContain("memfd_create");
  await lab.python(lab.mount.path, "os.listdir()");
  expect(lab.mount.log()).toMatch(
    /"missing":\["FUSE_MAX_PAGES",.*"FUSE_NOTIFY_RESEND","FUSE_NOTIFY_STORE that zeroes the rest of a page","FUSE_ALLOW_IDMAP",.*"FUSE_NO_OPEN_SUPPORT [^"]*","FUSE_HAS_SYNCFS"\]/,
  );
});

test("when the mount process dies, a call in progress fails with EIO, and buffered writes and later calls succeed", async () => {
  declareFault();
  const lines = await lab.python(
    lab.mount.path,
    py`
      import threading
      put("lock"); held, waiting = os.open("lock", os.O_RDWR), os.open("lock", os.O_RDWR); fcntl.flock(held, fcntl.LOCK_EX)
      log = os.open("log", os.O_WRONLY | os.O_CREAT, 0o644); os.write(log, b"before ")
      waiter = threading.Thread(target=do, args=("blocked call", fcntl.flock, waiting, fcntl.LOCK_EX)); waiter.start()
      while "request_wait_answer" not in open(f"/proc/self/task/{waiter.native_id}/wchan").read(): time.sleep(0.01)
      # Requests are read in order, so the reply to this one proves that the process has taken the blocked call.
      os.statvfs("."); os.kill(${lab.mount.pid}, signal.SIGKILL); waiter.join()
      os.write(log, b"after"); os.close(log); show("log", get("log")); do("still locked", fcntl.flock, waiting, fcntl.LOCK_EX | fcntl.LOCK_NB)
    `,
  );
  expect(lines).toEqual(["blocked call: EIO", "log: b'before after'", "still locked: EAGAIN"]);
});

test("umount --force kills a frozen mount process without a pidfd", async () => {
  await using mount = await TestMount.mount(lab.node, { env });
  mount.freeze();
  expect(await run(KISEKI, ["umount", "--force", mount.path], { env })).toMatchObject({ status: 0 });
  expect([isMounted(mount.path), await mountProcessEnded(mount.path, 30_000)]).toEqual([false, true]);
});

test.each([
  ["6.18", 0],
  ["7.0", 20],
])("[SHARE-2] a mount lets Linux %s cache an absent name only if it can expire it", async (version, lookups) => {
  await using mount = await TestMount.mount(lab.node, { env: { KISEKI_DEBUG_KERNEL: version } });
  writeFileSync(join(mount.path, "present"), "");
  const look = async () => {
    for (let i = 0; i < 20; i++) expect(["absent", "present"].map((name) => existsSync(join(mount.path, name)))).toEqual([false, true]);
  };
  // The kernel that runs this test may itself lack the feature.
  const expected = new Kernel().has("absenceExpiry") ? lookups : 20;
  // No name is cached just after another mount has had the directory, and other test files drop the kernel's caches.
  await until(async () => ((await requestsDuring(mount.path, look)).lookup ?? 0) === expected, `a run with ${expected} lookups`);
});

test.each(["from", "to"])(
  "[SHARE-2] on Linux 7.0, a sidecar copies into a directory that another mount has just moved into %s",
  async (parent) => {
    const { path } = await (await JobMounts.prepare("sidecar", lab.node)).mount(lab.node.addr, [], { KISEKI_DEBUG_KERNEL: "7.0" });
    const script = `
    mkdir -p "$here/$parent"/{from,to}
    for i in 1 2 3 4 5; do
      mkdir "$here/$parent/from/$i.tmp"; test -d "$there/$parent/from/$i.tmp"
      mv "$here/$parent/from/$i.tmp" "$here/$parent/$parent/$i"; cp /etc/passwd "$there/$parent/$parent/$i"
    done
    ls "$here/$parent/$parent"/*/passwd | wc -l`;
    const variables = { here: lab.mount.path, there: path, parent };
    expect(await run("bash", ["-ec", script], { env: variables })).toMatchObject({ status: 0, stdout: "5\n" });
  },
);
