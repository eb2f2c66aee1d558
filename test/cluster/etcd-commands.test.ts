/** The commands, a node and a mount on a real etcd with access control, a custom quota and alarms. */
import { afterAll, expect, test } from "bun:test";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setCorruptAlarm, startRealEtcd } from "../simulator/cluster/etcd/real.ts";
import { kiseki } from "../support/cli.ts";
import { cleanUp, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";

afterAll(cleanUp);

const GIB = 1024 ** 3;
const ROOT = { user: "root", password: "r", prefix: null };
const NODE = { user: "node", password: "s3cret: with spaces ", prefix: "kiseki/" };

function paths(url: string) {
  const directory = tempDirectory("etcd-commands-");
  const [file, password] = [join(directory, "cluster.json"), join(directory, "password")];
  const init = (...more: string[]) =>
    kiseki(["cluster", "init", "--etcd", url, "--chunks", tempDirectory("chunks-"), "--out", file, ...more]);
  return { file, password, init };
}

test("a cluster logs in to etcd with a user and password, and no message has the password", async () => {
  await using etcd = await startRealEtcd(GIB);
  await etcd.enableAccessControl([ROOT, NODE]);
  const { file, password, init } = paths(etcd.url);
  const login = ["--etcd-user", NODE.user, "--etcd-password-file", password];
  const refusals: [text: string, args: string[], status: number, message: string][] = [
    ["", [], 1, "--etcd-user"],
    ["s3cret\n", login, 1, "check the password of user node"],
    ["\ns3cret", login, 1, "the first line is empty"],
    ["", ["--etcd-user", "node"], 2, "give --etcd-password-file"],
    ["", ["--etcd-user", "node:s3cret"], 2, "without a password"],
  ];
  for (const [text, args, status, message] of refusals) {
    writeFileSync(password, text);
    const result = await init(...args);
    expect([result.status, result.stderr]).toEqual([status, expect.stringContaining(message)]);
    expect([result.stderr.includes("s3cret"), existsSync(file)]).toEqual([false, false]);
  }
  const inUrl = await paths(etcd.url.replace("//", "//node:s3cret@")).init();
  expect([inUrl.status, inUrl.stderr.includes("s3cret")]).toEqual([2, false]);
  writeFileSync(password, `${NODE.password}\r\n`);
  // A lease that a loaded machine does not miss: the status below must find an owner.
  expect(await init(...login, "--lease", "10s")).toMatchObject({ status: 0 });

  await using node = await TestNode.start({ args: ["--cluster", file, "--node-id", "a"] });
  await using mount = await TestMount.mount(node);
  for (const name of ["before", "after"]) {
    await runOk("dd", ["if=/dev/zero", `of=${join(mount.path, name)}`, "count=1", "conv=fsync"]);
    await etcd.expireTokens();
  }
  const status = await kiseki(["cluster", "status", "--cluster", file, "--json"]);
  expect(JSON.parse(status.stdout).tenants).toMatchObject([{ owner: "a" }]);
  expect(status.stdout + node.log()).not.toContain("s3cret");

  writeFileSync(file, readFileSync(file, "utf8").replace("with spaces", "outdated"));
  const serve = ["serve", "--node-id", "b", "--data-dir", tempDirectory("node-"), "--listen", "127.0.0.1:0"];
  for (const command of [["cluster", "status"], serve]) {
    const result = await kiseki([...command, "--cluster", file]);
    expect([result.status, result.stderr]).toEqual([1, expect.stringContaining("check the password of user node")]);
    expect(result.stderr).not.toContain("s3cret");
  }
});

test("cluster status shows etcd's own quota, and fails while the CORRUPT alarm is active", async () => {
  await using etcd = await startRealEtcd(8 * GIB);
  const { file, init } = paths(etcd.url);
  expect(await init()).toMatchObject({ status: 0 });
  const status = () => kiseki(["cluster", "status", "--cluster", file, "--json"]);
  expect(JSON.parse((await status()).stdout)).toMatchObject({ etcd: [{ quotaBytes: 8 * GIB, alarms: [] }], problems: [] });
  await setCorruptAlarm(etcd.url, true);
  expect(await status()).toMatchObject({ status: 1, stderr: expect.stringContaining("CORRUPT alarm") });
  await setCorruptAlarm(etcd.url, false);
  expect(await status()).toMatchObject({ status: 0 });
});
