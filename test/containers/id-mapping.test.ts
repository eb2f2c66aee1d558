/** The option allow_idmap: id-mapped bind mounts, and a mount to which the kernel does not name most callers. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { chmodSync } from "node:fs";
import { cleanUp, FORGET_MOUNTS, KISEKI, run, type TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { ALICE, BOB, mountForUsers, ROOT, runAs, runOkAs } from "../support/posix/users.ts";
import { mountInPod } from "./pod.ts";

/** Binds a directory as a container runtime does, with ids 0 to 65535 shown from 100000 on, and runs a script as the container's root. */
const IN_CONTAINER = `
import ctypes, os, struct, subprocess, sys
source, target, script = sys.argv[1:]
libc = ctypes.CDLL(None, use_errno=True)
def check(result):
    if result < 0: sys.exit(os.strerror(ctypes.get_errno()))
    return result
OPEN_TREE, MOVE_MOUNT, MOUNT_SETATTR, AT_FDCWD, AT_EMPTY_PATH, CLONE, FROM_FD, MOUNT_ATTR_IDMAP = 428, 429, 442, -100, 0x1000, 1, 4, 0x100000
holder = subprocess.Popen(["unshare", "--user", "sh", "-c", "echo; read line"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
holder.stdout.readline()
for name in ["uid_map", "gid_map"]:
    with open(f"/proc/{holder.pid}/{name}", "w") as file: file.write("0 100000 65536")
namespace = f"/proc/{holder.pid}/ns/user"
tree = check(libc.syscall(OPEN_TREE, AT_FDCWD, source.encode(), CLONE))
attributes = struct.pack("4Q", MOUNT_ATTR_IDMAP, 0, 0, os.open(namespace, os.O_RDONLY))
check(libc.syscall(MOUNT_SETATTR, tree, b"", AT_EMPTY_PATH, attributes, ctypes.c_size_t(len(attributes))))
subprocess.run(["bash", "-c", ${JSON.stringify(FORGET_MOUNTS)}])
check(libc.syscall(MOVE_MOUNT, tree, b"", AT_FDCWD, target.encode(), FROM_FD))
sys.exit(subprocess.run(["nsenter", f"--user={namespace}", "bash", "-ec", script], cwd=target).returncode)`;

function inContainer(source: string, script: string): ReturnType<typeof run> {
  return run("unshare", ["--mount", "python3", "-c", IN_CONTAINER, source, tempDirectory("target-"), script], { env: { LC_ALL: "C" } });
}

let node: TestNode;
let mapped: TestMount;
let plain: TestMount;
beforeAll(async () => {
  node = await TestNode.start();
  mapped = await mountForUsers(node, "allow_other,allow_idmap,acl,trash_days=1");
  plain = await mountForUsers(node, "allow_other");
});
afterAll(cleanUp);

test("[CONTAINER-3] a container works through an id-mapped mount as on a local disk, and its own ids are stored", async () => {
  const script = `
    as() { local id=$1; shift; setpriv --reuid=$id --regid=$id --groups=9 "$@"; }
    mkdir -m 1777 tmp; mkdir a b; mv a b/; echo x > own; chown 5:9 own; chmod 2750 own; ln own hard; ln -s own soft
    as 5 setfacl -m u:6:r own; as 5 chattr +d own
    as 7 touch tmp/seven tmp/gone; as 7 rm tmp/gone; as 8 rm -f tmp/seven 2>&1 || true; as 7 mv tmp/seven tmp/moved
    as 7 touch b/refused 2>&1 || true`;
  const show = "find . -mindepth 1 -printf '%p %U:%G %m\\n' | sort; getfacl -n own";
  const local = tempDirectory("local-");
  chmodSync(local, 0o755);
  await runOkAs(ROOT, mapped.path, "mkdir volume");
  const wanted = await inContainer(local, script);
  expect(wanted).toEqual({ status: 0, stderr: "", stdout: expect.stringMatching(/not permitted\n.*Permission denied\n$/) });
  expect(await inContainer(`${mapped.path}/volume`, script)).toEqual(wanted);
  const stored = await runOkAs(ROOT, `${mapped.path}/volume`, show);
  expect(stored).toContain("./own 5:9 2750\n./soft 0:0 777\n");
  expect(stored).toBe(await runOkAs(ROOT, local, show));
  expect(await inContainer(plain.path, "true")).toMatchObject({ status: 1, stderr: "Invalid argument\n" });
});

test("[CONTAINER-6] commands and trusted attributes still tell users apart", async () => {
  await runOkAs(ROOT, mapped.path, "mkdir -m 777 shared; touch shared/tagged; setfattr -n trusted.a -v b shared/tagged");
  await runOkAs(ALICE, mapped.path, "echo x > shared/secret; rm shared/secret");
  const script = "kiseki trash list shared --json | grep -c secret || true; getfattr -m - shared/tagged | grep -c trusted || true";
  expect([await runOkAs(ALICE, mapped.path, script), await runOkAs(BOB, mapped.path, script)]).toEqual(["1\n0\n", "0\n0\n"]);
  expect(await runOkAs(ROOT, mapped.path, "getfattr -m - shared/tagged")).toContain("trusted.a");
});

test("[CONTAINER-6] after another mount's chown, no chmod is trusted", async () => {
  await runOkAs(ROOT, mapped.path, `install -o ${ALICE.uid} -m 644 /dev/null given; sync .`);
  await runOkAs(ROOT, plain.path, `chown ${BOB.uid} given`);
  expect((await runAs(BOB, mapped.path, "chmod u+s given")).stderr).toContain("Operation not permitted");
});

test("[CONTAINER-2, CONTAINER-3] unseen callers of unknown users delete concurrently in a sticky directory", async () => {
  const path = await mountInPod(node, "allow_idmap");
  await runOkAs(ROOT, path, "mkdir -m 1777 sticky");
  const script = "for job in 1 2 3; do (touch sticky/$UID-$job-{1..40}; rm sticky/$UID-$job-*) & done; wait";
  const results = await Promise.all([ALICE, BOB].map((user) => runAs(user, path, script)));
  expect(results.map(({ stderr }) => stderr)).toEqual(["", ""]);
  expect(await runOkAs(ROOT, path, "ls sticky")).toBe("");
});

test("[CONTAINER-3] allow_idmap is refused with root_squash", async () => {
  const options = ["--data-addr", node.addr, "--tenant", "t", "-o", "allow_idmap,root_squash"];
  expect(await run(KISEKI, ["mount", tempDirectory("mnt-"), ...options])).toMatchObject({
    status: 2,
    stderr: expect.stringContaining("omit this option or root_squash"),
  });
});
