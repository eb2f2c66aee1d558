/** Running mounts whose grants expire or are revoked. */
import { afterAll, beforeAll, beforeEach, expect, spyOn, test } from "bun:test";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { issueGrant } from "#common/pki/certificates.ts";
import { readCluster } from "#common/pki/cluster.ts";
import { scopeOfCertificate } from "#common/pki/grant-scope.ts";
import { kiseki } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, declareFault, isMounted, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { auditLogOf } from "../support/node/modified-client.ts";
import { Locker } from "../support/posix/locker.ts";
import { GrantMount, grantArguments, newGrant, revoke, serialIn, sh } from "./renewal-site.ts";

afterAll(cleanUp);
// Each test lets a grant expire, or revokes it.
beforeEach(declareFault);

let node: TestNode;
let other: TestMount;

beforeAll(async () => {
  node = await TestNode.start();
  other = await TestMount.mount(node);
});

const untilSessionEnds = (serial: string) =>
  until(() => auditLogOf(node).some(({ action, who }) => action === "sessionEnd" && "serial" in who && who.serial === serial));

/** A mount refuses changes for the last tenth of a grant's lifetime. That leaves 4 s for its last flush. */
const LIFETIME_MS = 40_000;
const LEFT_MS = 6_000;

/** Returns the file of a grant that was issued so long ago that only LEFT_MS remain. */
async function agedGrant(): Promise<string> {
  const file = await newGrant(node);
  const content = JSON.parse(readFileSync(file, "utf8"));
  using _past = spyOn(Date, "now").mockReturnValue(Date.now() + LEFT_MS - LIFETIME_MS);
  const aged = await issueGrant(readCluster(join(node.dataDir, "pki")).ca, scopeOfCertificate(content.cert), LIFETIME_MS);
  writeFileSync(file, JSON.stringify({ ...content, ...aged }));
  return file;
}

async function expectCleanUnmount({ path }: GrantMount): Promise<void> {
  const { status, stderr } = await kiseki(["umount", path]);
  expect([status, stderr]).toEqual([0, ""]);
}

/** Closes files until that fails, and prints their number. */
const WRITER = `
import os, sys
os.mkdir(sys.argv[1])
closed = 0
try:
    while True:
        with open(f"{sys.argv[1]}/{closed}", "w") as file: file.write("x" * 50_000)
        closed += 1
except OSError: print(closed)`;

test.each(["nosuid", "writeback_cache"])("[CRED-13] no closed file is lost at an expiry, and umount succeeds (-o %s)", async (option) => {
  const file = await newGrant(node);
  const mount = await new GrantMount().mount(node, "--credentials", file, "-o", option);
  const writer = runOk("python3", ["-c", WRITER, option], { cwd: mount.path, timeoutMs: 120_000 });
  // The short grant comes second, because a slow machine may need longer than that to mount and to close a file.
  await until(async () => (await run("test", ["-e", join(mount.path, option, "1")])).status === 0, "the first file to be closed");
  await mount.renew(file, await agedGrant());
  const closed = Number(await writer);
  await untilSessionEnds(serialIn(file));
  expect(closed).toBeGreaterThan(0);
  expect(await sh(`find ${option} -size 50000c | wc -l`, other.path)).toBe(`${closed}\n`);
  expect(mount.log()).toContain("the grant expires at");
  expect(await mount.status()).toContain("the grant has expired");
  await expectCleanUnmount(mount);
});

test("[CRED-13] a revoked mount keeps unflushed data, and stores it with a new grant; without such data, umount succeeds", async () => {
  const file = await newGrant(node);
  const mount = await new GrantMount().mount(node, "--credentials", file);
  const writer = new Locker();
  await writer.all(`open a ${mount.path}/open O_RDWR`, "write a first", "fsync a");
  const old = serialIn(file);
  const { pid } = JSON.parse(await runOk(KISEKI, ["cache", "stats", "--json", mount.path]));
  // Frozen, the mount cannot flush before the revocation.
  expect(await writer.do("write a unflushed")).toBe("9");
  process.kill(pid, "SIGSTOP");
  await revoke(node, old);
  await untilSessionEnds(old);
  process.kill(pid, "SIGCONT");
  await until(() => mount.log().includes("the storage node refuses the grant"));
  expect(await writer.all("write a late", "close a")).toEqual(["EIO", "EIO"]);
  await writer.end();
  expect(await kiseki(["umount", mount.path])).toMatchObject({ status: 4, stderr: expect.stringContaining("new grant") });
  expect(isMounted(mount.path)).toBe(true);

  await mount.renew(file, await newGrant(node));
  await sh("sync .; echo more > closed", mount.path);
  expect(await sh("cat open closed", other.path)).toBe("unflushedmore\n");

  await revoke(node, serialIn(file));
  await untilSessionEnds(serialIn(file));
  await expectCleanUnmount(mount);
});

test("[CRED-11] credentials_command renews short grants before they expire", async () => {
  const command = [KISEKI, ...(await grantArguments(node, "default", "10s")), "--out", "-"].join(" ");
  const mount = await new GrantMount().mount(node, "--credentials-command", command);
  const holder = new Locker();
  await holder.all(`open a ${mount.path}/locked O_RDWR`, "flock a ex");
  await until(() => mount.renewals >= 2);
  expect(await holder.all("write a held", "fsync a")).toEqual(["4", "ok"]);
  expect((await run("flock", ["--nonblock", "locked", "true"], { cwd: other.path })).status).toBe(1);
  await holder.end();
  await runOk(KISEKI, ["umount", mount.path]);
});
