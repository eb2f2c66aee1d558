/** The packages' script that refuses a jump of several releases. Scripts play the installed release and systemctl. */
import { afterAll, expect, test } from "bun:test";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { OLDEST_RELEASE } from "#common/protocol/limits.ts";
import { cleanUp, FORGET_MOUNTS, run, tempDirectory } from "../support/harness.ts";

afterAll(cleanUp);

interface Host {
  readonly installed: string;
  readonly isMounted?: boolean;
  readonly hasNode?: boolean;
  readonly status?: readonly object[];
  readonly clients?: readonly object[];
}

/** $0: the script. $1: the programs that cover /usr/bin. $2: whether a mount exists. */
const ON_THE_HOST = `
set -e
${FORGET_MOUNTS}
if [ "$2" = true ]; then mount -i -t fuse.kiseki -o fd=3,rootmode=40000,user_id=0,group_id=0 kiseki /mnt 3<>/dev/fuse; fi
mount -t overlay overlay -o "lowerdir=$1:/usr/bin" /usr/bin
PATH=/usr/bin:/bin sh "$0" upgrade
`;

/** The objects that the script names in its refusal, or null if it allows the upgrade. */
async function stranded({ installed, isMounted = false, hasNode = false, status = [], clients = [] }: Host): Promise<string | null> {
  const programs = join(tempDirectory("guard-"), "bin");
  mkdirSync(programs);
  const print = (objects: readonly object[]): string => objects.map((object) => `echo '${JSON.stringify(object)}'`).join("\n");
  const kiseki = `case $1 in --version) echo ${installed} ;; status) ${print(status)} ;; clients) ${print(clients)} ;; esac`;
  for (const [name, text] of Object.entries({ kiseki, systemctl: String(hasNode) }))
    writeFileSync(join(programs, name), `#!/bin/sh\n${text}\n`, { mode: 0o755 });
  const script = join(import.meta.dir, "../../contrib/package/preinst");
  const result = await run("unshare", ["--mount", "bash", "-c", ON_THE_HOST, script, programs, String(isMounted)]);
  if (result.status === 0 && result.stderr === "") return null;
  expect(result).toMatchObject({ status: 1, stderr: expect.stringContaining(`upgrade nodes and mounts to ${OLDEST_RELEASE} first`) });
  return /would strand (.*?);/.exec(result.stderr)?.[1] ?? result.stderr;
}

const mountOf = (mountpoint: string, version: string): object => ({ mountpoint, version, node: { version: "0.8.0" } });
const CURRENT: Host = {
  installed: OLDEST_RELEASE,
  isMounted: true,
  hasNode: true,
  status: [mountOf("/mnt", OLDEST_RELEASE), { mountpoint: "/dead", state: "problem" }],
  clients: [{ host: "gpu1", version: OLDEST_RELEASE }],
};

test.each<[string, Host, string | null]>([
  ["an old release is stopped", { installed: "0.9.0" }, null],
  ["an old release has a mount", { installed: "0.9.0", isMounted: true }, "mount /mnt (0.9.0)"],
  ["an old release has a node", { installed: "0.2.0", hasNode: true }, "the clients of kiseki-node.service (0.2.0)"],
  ["everything runs the release before", CURRENT, null],
  ["a mount has missed the last upgrade", { ...CURRENT, status: [mountOf("/mnt/a b", "0.9.0")] }, "mount /mnt/a b (0.9.0)"],
  ["the node has an old client", { ...CURRENT, clients: [{ host: "gpu2", version: "0.6.0" }] }, "a client on gpu2 (0.6.0)"],
])("the package refuses only an upgrade that would strand a mount: %s", async (_, host, expected) => {
  expect(await stranded(host)).toBe(expected);
});
