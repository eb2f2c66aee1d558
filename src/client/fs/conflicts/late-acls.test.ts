/** Buffered ACLs and temporary files of a crashed mount reach the node after another mount's conflicting change. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { caller, ROOT, TestFilesystem } from "#client/assembly/testing/filesystem.ts";
import { TestNode } from "#node/testing/node.ts";
import { ACCESS_ACL, DEFAULT_ACL } from "../posix/acl.ts";
import { OpenFlag } from "../posix/vfs.ts";

/** u::rw, u:1001:rw, g::-, m::rw, o::- */
const ACL = Buffer.from("0200000001000600ffffffff02000600e903000004000000ffffffff10000600ffffffff20000000ffffffff", "hex");

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(() => node.stop());

test("[ACL-2] a rebase keeps inherited ACLs, birth times and temporary files, and never applies an ACL's mask without the ACL", async () => {
  const [first, other] = await TestFilesystem.pair(node);
  const directory = (await first.fs.mkdir(caller(), ROOT, "d", 0o755)).ino;
  await first.fs.setxattr(caller(), directory, DEFAULT_ACL, ACL, 0);
  const contested = (await first.fs.mkdir(caller(), ROOT, "contested", 0o600)).ino;
  await first.fs.syncAll();
  await first.fs.lookup(directory, "heir");
  first.requests.length = 0;
  const { ino: heir, birthUs } = await first.fs.mkdir(caller(), directory, "heir", 0o777);
  const unnamed = (await first.fs.tmpfile(caller(), directory, 0o666, OpenFlag.O_RDWR)).attr.ino;
  await first.fs.setxattr(caller(), contested, ACCESS_ACL, ACL, 0);
  expect(first.requests).not.toContain("commit");
  const memory = first.kill();
  for (const session of node.node.tenants.sessions.all) if (session.id.toHex() === first.sessionId.toHex()) session.lastHeardMs -= 10_000;
  await other.fs.setxattr(caller(), contested, "user.a", Buffer.from("theirs"), 0);
  await other.fs.syncAll();
  const next = await first.restart(memory);
  await next.fs.syncAll();
  expect([(await other.fs.getattr(contested)).mode, await other.fs.listxattr(contested)]).toEqual([0o40600, ["user.a"]]);
  const found = await other.fs.getattr(heir);
  expect([found.mode, found.birthUs]).toEqual([0o40660, birthUs]);
  for (const name of [ACCESS_ACL, DEFAULT_ACL]) expect(Buffer.from(await other.fs.getxattr(heir, name))).toEqual(ACL);
  expect(Buffer.from(await other.fs.getxattr(unnamed, ACCESS_ACL))).toEqual(ACL);
  await Promise.all([next.end(), other.end()]);
});
