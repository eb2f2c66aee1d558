/** The trash entries of releases before 0.4.0, which have another form. */
import { afterAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { Fixture } from "../fixtures/fixture.ts";
import { cleanUp } from "../support/harness.ts";
import { ALICE, BOB, mountForUsers, runAs, runOkAs } from "../support/posix/users.ts";

afterAll(cleanUp);

/** The archives' entries must not expire. */
const OPTIONS = "allow_other,trash_days=3650";

test("[TRASH-1] files that 49f8500 has put into the trash are restored, also if their directory is gone", async () => {
  const fixture = await Fixture.unpack("49f8500-users");
  await using node = await fixture.startNode();
  await using mount = await mountForUsers(node, OPTIONS);
  const unknown = `inode-${readFileSync(fixture.path("d-inode"), "utf8").trim()}`;
  expect(JSON.parse(await runOkAs(BOB, mount.path, `kiseki trash list ${unknown} --json`)).path).toBe(`${mount.path}/${unknown}/g`);
  const restore = `{ kiseki trash restore bob/f; kiseki trash restore ${unknown} --to bob/d; } > /dev/null; cat bob/f bob/d/g`;
  expect(await runOkAs(BOB, mount.path, restore)).toBe("1\n2\n");
});

test("[TRASH-2] the entries of 0.3.0 stay private and restorable, although that release let root give the trash away", async () => {
  await using node = await (await Fixture.unpack("9cc5e22-users")).startNode();
  await using mount = await mountForUsers(node, OPTIONS);
  expect((await runAs(ALICE, mount.path, "ls .kiseki/trash")).stderr).toContain("Permission denied");
  expect(await runOkAs(BOB, mount.path, "kiseki trash restore bob/d > /dev/null; cat bob/d/g")).toBe("2\n");
});
