/** Mounts of 0.3.0 and of this release share a namespace's trash. */
import { afterAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { until } from "../support/deadline.ts";
import { cleanUp, TestNode } from "../support/harness.ts";
import { ALICE, BOB, mountForUsers, ROOT, runAs, runOkAs } from "../support/posix/users.ts";
import { releaseBinary } from "../support/releases.ts";

afterAll(cleanUp);

test("[TRASH-2, TRASH-4] 0.3.0 cannot expire this release's entries, and its own stay private and restorable", async () => {
  const node = await TestNode.start();
  const binary = await releaseBinary("9cc5e22");
  const mount = await mountForUsers(node, "allow_other,trash_days=30");
  const past = '.kiseki/trash/$(date -u -d "3 days ago" +%F)';
  await runOkAs(ROOT, mount.path, `chmod 777 .; echo new > new; rm new; mv .kiseki/trash/* ${past}; sync .`);

  const old = await mountForUsers(node, "allow_other,trash_days=1", { binary });
  await runOkAs(ALICE, old.path, "mkdir d; echo old > d/old; rm -r d");
  await until(() => readFileSync(old.logFile, "utf8").includes("cannot delete expired files"), "the expiry pass of 0.3.0");
  await runOkAs(ROOT, old.path, `chown ${BOB.uid} .kiseki/trash{,/*}; chmod 777 .kiseki/trash{,/*}`);
  await old.unmount();

  expect((await runAs(BOB, mount.path, "ls .kiseki/trash")).stderr).toContain("Permission denied");
  expect(JSON.parse(await runOkAs(ALICE, mount.path, "kiseki trash list d/old --json"))).toMatchObject({ expiresAt: null });
  expect(await runOkAs(ROOT, mount.path, "for p in d new; do kiseki trash restore $p > /dev/null; done; cat d/old new")).toBe("old\nnew\n");
  await mount.unmount();
});
