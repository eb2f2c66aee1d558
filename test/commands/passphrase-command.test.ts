/** --passphrase-command, on a real node and mount. The command stands in for Vault or systemd-creds. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";

const directory = tempDirectory("passphrase-");
const [credentials, calls] = [join(directory, "t.json"), join(directory, "calls")];
const COMMAND = `echo >> ${calls}; printf 'open sesame\\r\\nnotes\\n'`;
let node: TestNode;

const list = (args: string[], env: Record<string, string> = {}) =>
  run(KISEKI, ["namespace", "list", "--data-addr", node.addr, "--credentials", credentials, ...args], { env });

beforeAll(async () => {
  node = await TestNode.start();
  await runOk(KISEKI, ["tenant", "create", "t", "--ca", join(node.dataDir, "pki"), "--out", credentials, "--passphrase-command", COMMAND]);
});
afterAll(cleanUp);

test("[CRED-8] a mount runs the command once, not again after a crash, and again for a live upgrade", async () => {
  expect(Object.keys(JSON.parse(readFileSync(credentials, "utf8")))).not.toContain("kek");
  writeFileSync(calls, "");
  const access = { addr: node.addr, credentials: async () => credentials };
  await using mount = await TestMount.mount(access, { args: ["-o", `passphrase_command=${COMMAND.replaceAll("\\", "\\\\")}`] });
  await runOk("sh", ["-c", "echo kept > file"], { cwd: mount.path });
  const { pid } = mount;
  process.kill(pid, "SIGKILL");
  await until(() => mount.pid !== pid && mount.pid !== mount.supervisorPid, "a new mount process");
  expect(await runOk("cat", [join(mount.path, "file")])).toBe("kept\n");
  expect(readFileSync(calls, "utf8")).toBe("\n");
  await runOk(KISEKI, ["mount", "--replace", mount.path]);
  expect(readFileSync(calls, "utf8")).toBe("\n\n");
  await runOk(KISEKI, ["fsck", mount.path, "--passphrase-command", COMMAND], { env: { KISEKI_PASSPHRASE_FILE: "/none" } });
  expect(mount.log()).not.toContain("sesame");
});

test("the stronger of a passphrase file and a command wins, and both on the command line are refused", async () => {
  expect(await list(["--passphrase-command", COMMAND], { KISEKI_PASSPHRASE_FILE: "/none" })).toMatchObject({ stdout: "default\n" });
  expect(await list(["--passphrase-command", COMMAND, "--passphrase-file", "/none"])).toMatchObject({
    status: 2,
    stderr: "kiseki: give either --passphrase-file or --passphrase-command\n",
  });
});

test.each([
  ["echo open sesame; exit 3", "exited with status 3"],
  ["kill -TERM $$ # sesame", "was ended by SIGTERM"],
  ["echo # sesame", "printed no passphrase"],
  ["cat /dev/zero 2> /dev/null # sesame", "printed too long a line"],
])(
  "%s fails in one line that does not repeat the command",
  async (command, cause) => {
    const { status, stderr } = await list([], { KISEKI_PASSPHRASE_COMMAND: command });
    expect({ status, stderr }).toEqual({
      status: 1,
      stderr: expect.stringMatching(new RegExp(`^kiseki: the passphrase command ${cause};.*\n$`)),
    });
    expect(stderr).not.toContain("sesame");
  },
  60_000,
);

test("tenant passphrase takes both passphrases from commands", async () => {
  await runOk(KISEKI, ["tenant", "passphrase", credentials, "--passphrase-command", COMMAND, "--new-passphrase-command", "echo other"]);
  expect(await list(["--passphrase-command", "echo other"])).toMatchObject({ status: 0, stdout: "default\n" });
});
