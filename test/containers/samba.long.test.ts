/** The recipe for Samba in docs/use/MOUNT.md, with a real smbd on the loopback of a private network namespace. */
import { afterAll, expect, test } from "bun:test";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { cleanUp, run, TestNode, tempDirectory } from "../support/harness.ts";
import { mountForUsers, ROOT, runOkAs } from "../support/posix/users.ts";

afterAll(cleanUp);

const DIRECTORIES = ["private dir", "lock directory", "state directory", "cache directory", "pid directory", "ncalrpc dir"];

test("Samba serves a mount, shows its snapshots as Previous Versions, and lets no client cache a file", async () => {
  const { path } = await mountForUsers(await TestNode.start(), "allow_other,acl");
  await runOkAs(ROOT, path, "mkdir dir; echo old > dir/report; echo gone > deleted; kiseki snapshot create . --prefix daily-; rm deleted");
  await runOkAs(ROOT, path, "touch {data,plain}-{batch,level2,lease}");

  const directory = tempDirectory("samba-");
  const [, share = ""] = /```ini\n(\[data\][^`]*)```/.exec(readFileSync(join(import.meta.dir, "../../docs/use/MOUNT.md"), "utf8")) ?? [];
  const own = DIRECTORIES.map((name) => `${name} = ${directory}/state\n`).join("");
  const global = `[global]\ninterfaces = lo\nbind interfaces only = yes\nguest ok = yes\nguest account = root\nlog file = ${directory}/log\n${own}`;
  writeFileSync(join(directory, "smb.conf"), `${global}${share}[plain]\npath = /mnt/data\n`.replaceAll("/mnt/data", path));
  const script = `
    ip link set lo up; mkdir state; echo new > new
    printf 'secret\\nsecret\\n' | smbpasswd -c smb.conf -s -a root > /dev/null
    smbd --foreground --no-process-group --configfile="$PWD/smb.conf" &
    client() { smbclient --configfile=smb.conf --user=root%secret //127.0.0.1/data --command="$1" 2>&1; }
    until client ls > /dev/null; do kill -0 $!; sleep 0.2; done
    client 'put new dir/report' > /dev/null
    version=$(client 'allinfo dir/report' | grep '^@GMT-')
    client "get dir/report now; get $version/dir/report then; get $version/deleted restored" > /dev/null
    cat now then restored
    for share in data plain; do python3 ${join(import.meta.dir, "smb_caching.py")} $share $share; done`;
  const result = await run("unshare", ["--net", "--pid", "--fork", "--kill-child", "bash", "-ec", script], {
    cwd: directory,
    timeoutMs: 100_000,
  });
  // With Samba's defaults, a client would keep what it has read, whatever another mount writes.
  expect(result).toEqual({ status: 0, stderr: "", stdout: "new\nold\ngone\ndata:\nplain: batch level2 lease\n" });
  expect(await runOkAs(ROOT, path, "cat dir/report")).toBe("new\n");
});
