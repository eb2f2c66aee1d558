/** A directory whose kernel lock stays taken delays no other mount, and shows no stale name (src/client/fuse/invalidate/name-expiries.ts). */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { cleanUp, KISEKI, TestMount } from "../support/harness.ts";
import { JobMounts } from "../support/mount/kinds.ts";
import { HOOK_TIMEOUT_MS, PosixLab, py } from "../support/posix/posix.ts";
import { declareFault } from "../support/warnings/warnings.ts";

const lab = new PosixLab();
let blocked: TestMount;
beforeAll(async () => {
  blocked = await TestMount.mount(lab.node, { args: ["-o", "entry_timeout=600,attr_timeout=600"] });
}, HOOK_TIMEOUT_MS);
afterAll(cleanUp);

let count = 0;
/** Runs a snippet after mount B has changed `d` and `e`, while mount A has their old names cached and `d` locked. `last` follows the release. */
function whileBlocked(snippet: string, last = ""): Promise<string[]> {
  const top = `blocked-${count++}`;
  const before = py`
    sys.path.append("${import.meta.dir}")
    from blocked_directory import Background, Blocker
    import subprocess
    A, B = "${blocked.path}/${top}", "${lab.mount.path}/${top}"
    for name in "de": os.makedirs(f"{B}/{name}"); put(f"{B}/{name}/old")
    directory = os.open(f"{A}/d", os.O_RDONLY)
    def seen(name): return [os.path.exists(f"{A}/{name}/{file}") for file in ("old", "new")]
    def seen_by_descriptor(): return [os.access(file, os.F_OK, dir_fd=directory) for file in ("old", "new")]
    assert seen("d") == seen("e") == [True, False]
    blocker = Blocker(f"{A}/d")
    os.rename(f"{B}/d/old", f"{B}/d/new"); os.rename(f"{B}/e/old", f"{B}/e/new")
  `;
  const after = py`
    calls = [Background(lambda: seen("d")), Background(seen_by_descriptor)]
    show("blocked", [call.result(0.3) for call in calls])
    blocker.release()
    show("released", [call.result() for call in calls])
  `;
  return lab.python("/", [before, snippet, after, last].join("\n"));
}

const NO_STALE_NAME = ["blocked: ['waits', 'waits']", "released: [[False, True], [False, True]]"];

test("[SHARE-2, SHARE-20] a change returns while another mount has the directory locked, and nobody there sees the old names", async () => {
  const lines = await whileBlocked(py`
    show("bar", Background(lambda: os.fstat(directory)).result(0.1))
    show("other directory", seen("e"))
  `);
  expect(lines).toEqual(["bar: waits", "other directory: [False, True]", ...NO_STALE_NAME]);
});

test("[SHARE-20] the bar of a directory ends with its names' 5 s, however long entry_timeout is", async () => {
  const lines = await whileBlocked(`show("links", Background(lambda: os.fstat(directory).st_nlink).result(60))`);
  expect(lines).toEqual(["links: 2", ...NO_STALE_NAME]);
});

test.each([
  ["unlink", 'os.unlink(f"{A}/d/name")'],
  ["rename", 'os.rename(f"{A}/d/source", f"{A}/d/name")'],
])("[ATTR-3] the link count is exact after %s removes a name that another mount has just given to another file", async (kind, remove) => {
  const lines = await lab.python(
    "/",
    py`
      sys.path.append("${import.meta.dir}")
      from blocked_directory import Background, Blocker
      A, B = "${blocked.path}/links-${kind}", "${lab.mount.path}/links-${kind}"
      os.makedirs(f"{B}/d")
      for name in ("d/name", "d/source", "linked"): put(f"{B}/{name}")
      os.link(f"{B}/linked", f"{B}/link")
      blocker = Blocker(f"{A}/d/name"); removal = Background(lambda: ${remove})
      # The kernel locks the file after its lookup.
      stack = f"/proc/{removal.thread.native_id}/stack"
      while b"fuse_" in (frames := get(stack)) or b" vfs_${kind}+" not in frames: time.sleep(0.01)
      os.rename(f"{B}/link", f"{B}/d/name"); linked = os.open(f"{A}/linked", os.O_RDONLY)
      before = os.fstat(linked).st_nlink
      blocker.release(); removal.result()
      show("links", [before, os.fstat(linked).st_nlink])
    `,
  );
  expect(lines).toEqual(["links: [2, 1]"]);
});

test.each([3, 1_500])("[SHARE-2, SHARE-20] a sidecar's bar lets calls pass only while all %i cached names are true", async (names) => {
  const sidecar = await (await JobMounts.prepare("sidecar", lab.node)).mount(lab.node.addr);
  const lines = await lab.python(
    "/",
    py`
      sys.path.append("${import.meta.dir}")
      from blocked_directory import Background, Blocker
      A, B = "${sidecar.path}/true-${names}", "${lab.mount.path}/true-${names}"
      os.mkdir(A)
      for i in range(${names}): os.mknod(f"{A}/{i}")
      def seen(): return [os.path.exists(f"{A}/{name}") for name in (0, ${names} - 1)]
      [entry.stat() for entry in os.scandir(A)]; seen()
      blocker = Blocker(A); put(f"{B}/unrelated")
      show("passed", seen())
      # If that call had waited for the names to time out, no bar would be left for this one.
      os.unlink(f"{B}/{${names} - 1}"); call = Background(lambda: (os.stat(A), seen())[1])
      show("outdated", call.result(0.3))
      blocker.release()
      show("released", call.result())
    `,
  );
  expect(lines).toEqual(["passed: [True, True]", "outdated: waits", "released: [True, False]"]);
});

test("[SHARE-2, UPGRADE-1] the old names stay unreachable during a live upgrade", async () => {
  const lines = await whileBlocked(
    py`
    upgrade = Background(lambda: subprocess.run(["${KISEKI}", "mount", "--replace", "${blocked.path}"], capture_output=True).returncode)
    upgrade.result(3)
  `,
    `show("upgrade", upgrade.result())`,
  );
  expect(lines).toEqual([...NO_STALE_NAME, "upgrade: 0"]);
});

test("[SHARE-2, CRASH-1] the old names stay unreachable after a crash of the mount process", async () => {
  declareFault();
  const lines = await whileBlocked(`os.kill(${blocked.pid}, signal.SIGKILL); os.listdir(f"{A}/e")`);
  expect(lines).toEqual(NO_STALE_NAME);
});
