// @needs strace
/** The first start on the data of 0.3.0 raises its format and moves its grants. A kill or a full disk at that time loses nothing. */
import { afterEach, expect, test } from "bun:test";
import { cpSync, existsSync, rmSync } from "node:fs";
import { join } from "node:path";
import { GrantRecords } from "#common/pki/grant-records.ts";
import { formatOfFile } from "#node/datadir/stored-format.ts";
import { Fixture } from "../fixtures/fixture.ts";
import { allowWarnings, cleanUp, KISEKI, run, runOk, TestNode } from "../support/harness.ts";
import { smallDisk } from "../support/node/disk.ts";
import { connect, identityIn } from "../support/node/modified-client.ts";
import { declareFault } from "../support/warnings/warnings.ts";

afterEach(cleanUp);

const GRANTS = { job: false, reader: false, revoked: true };

/** Whether each grant is revoked, by its label. */
async function grantsOf(...source: string[]): Promise<Record<string, boolean>> {
  const listed = await runOk(KISEKI, ["tenant", "grants", "acme", "--json", ...source]);
  return Object.fromEntries(Bun.JSONL.parse(listed).map(({ label, revoked }) => [label, revoked]));
}

async function expectWhole(fixture: Fixture, { addr }: TestNode): Promise<void> {
  expect(await grantsOf(...fixture.connection(addr, "acme"))).toEqual(GRANTS);
  await expect(connect(addr, identityIn(fixture.path("revoked.json")))).rejects.toThrow("revoked");
  expect(await fixture.tree(addr, "acme")).toEqual(fixture.expectedTree("acme"));
}

async function expectMigrated(node: TestNode): Promise<void> {
  expect(await node.stopAndVerify()).toMatchObject({ status: 0 });
  expect([formatOfFile(join(node.dataDir, "node.db")), existsSync(join(node.dataDir, "pki/grants"))]).toEqual([6, false]);
  expect(await grantsOf("--data-dir", node.dataDir)).toEqual(GRANTS);
}

test.each([
  ["while it raises the format", "node.db-wal", "pwrite64", 2],
  ["before the database of grants is in place", "pki/grants.db.new", "fsync", 1],
  ["while it deletes the files of grants", "pki/grants/acme", "unlinkat", 2],
])("a node that is killed %s starts again with all its data", async (_, path, call, nth) => {
  const fixture = await Fixture.unpack("9cc5e22");
  const dataDir = fixture.path("data");
  const inject = ["-f", "-qq", "-o", "/dev/null", "-P", join(dataDir, path), "-e", `inject=${call}:signal=KILL:when=${nth}`];
  const killed = await run("strace", [...inject, KISEKI, "serve", "--data-dir", dataDir, "--listen", "127.0.0.1:0"]);
  expect([killed.stdout, existsSync(join(dataDir, "pki/grants"))]).toEqual(["", true]);
  expect(await grantsOf("--data-dir", dataDir)).toEqual(GRANTS);
  await using node = await TestNode.start({ dataDir });
  await expectWhole(fixture, node);
  await expectMigrated(node);
});

test("on a full disk the node serves its data and grants, and the migration ends once there is space", async () => {
  declareFault();
  allowWarnings("moving the records of grants");
  const fixture = await Fixture.unpack("9cc5e22");
  const disk = await smallDisk("128M");
  const [dataDir, filler] = [join(disk, "data"), join(disk, "filler")];
  cpSync(fixture.path("data"), dataDir, { recursive: true });
  await run("dd", ["if=/dev/zero", `of=${filler}`, "bs=4k"]);
  {
    // A node's start may find space in its journals, so the failure is checked without one.
    using records = new GrantRecords(join(dataDir, "pki"));
    expect(() => records.migrate()).toThrow("ENOSPC");
    expect([records.countOf("acme"), existsSync(join(records.pki, "grants.db"))]).toEqual([3, false]);
  }
  await using node = await TestNode.start({ dataDir });
  await expectWhole(fixture, node);
  rmSync(filler);
  await node.restart();
  await expectMigrated(node);
});
