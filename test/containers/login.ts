/** A login of an ordinary user on a machine that is set up as distributions do, with nothing that root has prepared for kiseki. */
import { chmodSync, chownSync, copyFileSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { FORGET_MOUNTS, KISEKI, run, type TestNode, tempDirectory } from "../support/harness.ts";
import type { RunResult } from "../support/run.ts";

export const USER = 4242;

/** The example of docs/use/CONTAINERS.md that starts with these words, for the test's node. */
export function recipe(start: string, node: TestNode): string {
  const lines = readFileSync(join(import.meta.dir, "../../docs/use/CONTAINERS.md"), "utf8")
    .replaceAll(/^\$ /gm, "    ")
    .split("\n");
  const line = lines.find((text) => text.startsWith(`    ${start}`));
  if (line === undefined) throw new Error(`docs/use/CONTAINERS.md has no example that starts with: ${start}`);
  return line.trim().replaceAll("node1:9100", node.addr);
}

interface Login {
  /** Root runs this first. */
  readonly prepare?: string;
  readonly timeoutMs?: number;
}

/**
 * Runs a script as USER, in mount and pid namespaces that end with it. It stops at the first failure. The home, /home/user, has the
 * credentials of tenant acme in their default place, and an empty directory `data`.
 */
export async function logIn(node: TestNode, script: string, { prepare = "", timeoutMs = 100_000 }: Login = {}): Promise<RunResult> {
  const homes = tempDirectory("login-");
  chmodSync(homes, 0o755);
  for (const name of ["user", "user/data", "user/.config", "user/.config/kiseki"]) {
    mkdirSync(join(homes, name));
    chownSync(join(homes, name), USER, USER);
  }
  const credentials = join(homes, "user/.config/kiseki/acme.json");
  copyFileSync(await node.credentials("acme"), credentials);
  chownSync(credentials, USER, USER);
  writeFileSync(join(homes, "script"), script);
  const asRoot = `
    ${FORGET_MOUNTS}
    mount -t tmpfs -o mode=755 none /run
    mount -t tmpfs -o mode=755 none /usr/local/bin
    touch /usr/local/bin/kiseki; mount --bind "$2" /usr/local/bin/kiseki
    mount --bind "$1" /home
    mount -t tmpfs none /tmp
    mknod -m 666 /run/fuse c 10 229; mount --bind /run/fuse /dev/fuse
    { cat /etc/passwd; echo user:x:${USER}:${USER}::/home/user:/bin/bash; } > /run/passwd; mount --bind /run/passwd /etc/passwd
    ${prepare}
    cd /home/user
    exec setpriv --reuid=${USER} --regid=${USER} --clear-groups env -i PATH=/usr/local/bin:/usr/bin:/bin HOME=/home/user LC_ALL=C \\
      NODE=${node.addr} bash -e /home/script`;
  const namespaces = ["--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];
  return await run("unshare", [...namespaces, "bash", "-ec", asRoot, "bash", homes, KISEKI], { timeoutMs });
}
