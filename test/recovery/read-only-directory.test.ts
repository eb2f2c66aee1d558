/** A failed disk is often read-only. Commands that only read a data directory still work there, and still check its pages. */
import { Database } from "bun:sqlite";
import { afterAll, beforeAll, expect, test } from "bun:test";
import { cpSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { cleanUp, KISEKI, run, runOk, TestNode, tempDirectory } from "../support/harness.ts";

afterAll(cleanUp);

let node: TestNode;
let backup: string;
let revoked: string;

beforeAll(async () => {
  node = await TestNode.start();
  const credentials = await node.credentials("t");
  const grant = (label: string) => {
    const options = ["--namespace", "default", "--expires", "9h", "--label", label, "--out", join(tempDirectory("grant-"), "grant.json")];
    return runOk(KISEKI, ["tenant", "grant", "t", "--data-dir", node.dataDir, "--credentials", credentials, ...options]);
  };
  revoked = /serial (\w+)/.exec(await grant("early"))[1];
  backup = join(tempDirectory("backup-"), "backup");
  await runOk(KISEKI, ["backup", "--data-dir", node.dataDir, "--to", backup]);
  await grant("late");
  await runOk(KISEKI, ["tenant", "revoke", "t", "--data-dir", node.dataDir, "--label", "early"]);
  await node.stop();
});

/** Copies the data directory, changes the copy's grants.db, and mounts the copy read-only. */
async function readOnlyCopy(change: (grants: string) => void): Promise<{ path: string } & AsyncDisposable> {
  const path = tempDirectory("old-");
  cpSync(node.dataDir, path, { recursive: true });
  change(join(path, "pki/grants.db"));
  await runOk("mount", ["--bind", "-o", "ro", path, path]);
  return { path, [Symbol.asyncDispose]: async () => void (await runOk("umount", [path])) };
}

function commitWithoutSums(grants: string): void {
  using db = new Database(grants);
  db.run("UPDATE grants SET expiresMs = expiresMs + 1");
}

/** Leaves the files as a failure in the middle of a transaction does. The small cache makes SQLite write pages before the commit. */
function interruptTransaction(grants: string): void {
  using db = new Database(grants);
  db.run("PRAGMA cache_size=1; BEGIN; DELETE FROM grants; INSERT INTO grants VALUES('', '', '', 0, zeroblob(1000000))");
  const files = [grants, `${grants}-journal`].map((path) => [path, readFileSync(path)] as const);
  db.run("ROLLBACK");
  for (const [path, content] of files) writeFileSync(path, content);
}

test.each([
  ["an unfinished transaction and its", interruptTransaction],
  ["current", () => undefined],
  ["outdated", commitWithoutSums],
  ["missing", (grants: string) => rmSync(`${grants}-sums`)],
])("[TRUST-12] a restore takes the revocations and grants of a read-only directory with %s sums", async (_, change) => {
  await using old = await readOnlyCopy(change);
  const restored = join(tempDirectory("restored-"), "data");
  const report = await runOk(KISEKI, ["restore", "--from", backup, "--data-dir", restored, "--revocations-from", old.path, "--json"]);
  expect(JSON.parse(report).revocations.merged).toEqual([{ tenant: "t", serial: revoked }]);
  for (const directory of [old.path, restored])
    expect(await runOk(KISEKI, ["tenant", "grants", "t", "--data-dir", directory])).toContain("late");
});

test("[TRUST-11] a bad page in a read-only directory is reported", async () => {
  await using old = await readOnlyCopy((grants) => {
    const content = readFileSync(grants);
    content[content.lastIndexOf("late")] ^= 1;
    writeFileSync(grants, content);
  });
  expect(await run(KISEKI, ["tenant", "grants", "t", "--data-dir", old.path])).toMatchObject({
    status: 1,
    stderr: expect.stringMatching(/grants\.db: .*(corrupt|malformed)/),
  });
});
