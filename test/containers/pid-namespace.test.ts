/** Callers that the mount cannot see, because they are in another pid namespace. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { cleanUp, runOk, TestNode } from "../support/harness.ts";
import { ALICE, CAROL, PROJECT_GID, ROOT, runOkAs } from "../support/posix/users.ts";
import { mountInPod } from "./pod.ts";

let node: TestNode;
let path: string;
beforeAll(async () => {
  node = await TestNode.start();
  path = await mountInPod(node, "acl,wsync");
});
afterAll(cleanUp);

test("[CONTAINER-2] setfacl keeps the set-group-ID bit for a supplementary member of the group, and clears it for another owner", async () => {
  await runOkAs(ROOT, path, `for uid in ${ALICE.uid} ${CAROL.uid}; do install -d -o $uid -g ${PROJECT_GID} -m 2770 $uid; done`);
  const script = "setfacl -m u:77:rx $UID; setfattr -n user.a -v b $UID; stat -c %a $UID; getfattr --only-values -n user.a $UID";
  expect([await runOkAs(ALICE, path, script), await runOkAs(CAROL, path, script)]).toEqual(["2770\nb", "770\nb"]);
});

test("[CONTAINER-2] SIGCHLD does not fail a call that waits for a frozen node", async () => {
  const script = `
import ctypes, os, signal, subprocess, sys
os.chdir(sys.argv[1]); node = int(sys.argv[2])
signal.signal(signal.SIGCHLD, lambda *_: None)
open("checkpoint.tmp", "w").close()
os.kill(node, signal.SIGSTOP)
children = [subprocess.Popen(["sh", "-c", command]) for command in ["sleep 0.3", f"sleep 4; kill -CONT {node}"]]
print(ctypes.CDLL(None).rename(b"checkpoint.tmp", b"checkpoint"), os.path.exists("checkpoint"))
for child in children: child.wait()`;
  expect(await runOk("python3", ["-c", script, path, String(node.pid)])).toBe("0 True\n");
});
