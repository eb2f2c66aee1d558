/** Snapshot commands on a mount whose flush fails. */
import { afterAll, expect, test } from "bun:test";
import { refused } from "../recovery/site.ts";
import { cleanUp, declareFault, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { py } from "../support/posix/posix.ts";
import { sh, snapshot } from "./support.ts";

afterAll(cleanUp);

/** A mount is frozen with a buffered write, and another mount writes the same bytes. */
const LOSE_WRITE = py`
  import contextlib, os, signal, sys
  frozen, other, pid = sys.argv[1], sys.argv[2], int(sys.argv[3])
  fd = os.open(f"{frozen}/file", os.O_WRONLY)
  os.write(fd, b"lost")
  os.kill(pid, signal.SIGSTOP)
  with open(f"{other}/file", "r+b", buffering=0) as file: file.write(b"wins"); os.fsync(file)
  os.kill(pid, signal.SIGCONT)
  with contextlib.suppress(OSError): os.close(fd)
`;

test("[SNAP-1] a lost write fails snapshot create once, which then prunes nothing, and does not stop a restore", async () => {
  await using node = await TestNode.start();
  await using mount = await TestMount.mount(node);
  await using other = await TestMount.mount(node);
  const loseWrite = () => runOk("python3", ["-c", LOSE_WRITE, mount.path, other.path, String(mount.pid)]);
  await sh(mount, "echo kept >file");
  await snapshot("create", mount, "daily-1");
  declareFault();
  await loseWrite();
  const create = () => run(KISEKI, ["snapshot", "create", mount.path, "daily-2", "--prefix", "daily-", "--keep", "1"]);
  expect(await create()).toMatchObject(refused("Everything else is stored; nothing was changed"));
  expect(await sh(mount, "ls .kiseki/snapshots")).toBe("daily-1\n");
  for (const options of [[], ["--no-undo"]]) {
    await sh(mount, "echo added >added; echo kept >file; sync .");
    await loseWrite();
    const restored = await run(KISEKI, ["snapshot", "restore", mount.path, "daily-1", ...options]);
    expect(restored).toMatchObject({ status: 0, stderr: expect.stringMatching(/^kiseki: warning: .*could not be applied/) });
    expect(await sh(mount, "ls; cat file")).toBe("file\nkept\n");
  }
  expect(await create()).toMatchObject({ status: 0, stderr: "" });
});
