/** One flipped bit in a node's journal, revocations or settings. */
import { Database } from "bun:sqlite";
import { afterEach, expect, test } from "bun:test";
import { cpSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { readRevoked } from "#common/pki/revoked.ts";
import { journalPaths } from "#node/metadata/journal/journal.ts";
import { consecutiveEntries, MARK_BYTES } from "#node/metadata/journal/journal-entry.ts";
import { findFrames, firstKey } from "#node/metadata/journal/journal-frame.ts";
import { META_QUERY } from "#node/metadata/tables/database.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, declareFault, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { shardFile } from "../support/node/corrupt-shard.ts";
import { issueGrantFile, revokeAt } from "../support/node/grants.ts";
import { connect, identityIn } from "../support/node/modified-client.ts";
import { releaseBinary } from "../support/releases.ts";
import { Site } from "./site.ts";

afterEach(cleanUp);

const PREVIOUS = await releaseBinary();

const status = (node: TestNode) => run(KISEKI, ["status", "--data-dir", node.dataDir]);
const limit = (node: TestNode, ...options: string[]) => run(KISEKI, ["tenant", "limit", "t", "--data-dir", node.dataDir, ...options]);

/** Flips the lowest bit of the byte behind `prefix` as a disk does, without a new modification time. */
async function flipBehind(path: string, prefix: string): Promise<void> {
  const [bytes, time] = [readFileSync(path), join(tempDirectory(), "time")];
  expect(bytes.includes(prefix)).toBeTrue();
  bytes[bytes.indexOf(prefix) + prefix.length] ^= 1;
  await runOk("touch", ["-r", path, time]);
  writeFileSync(path, bytes);
  await runOk("touch", ["-r", time, path]);
}

/** The append that has the newest delta. `frame` is a part of `content`. */
function newestAppend(shard: string): { path: string; content: Buffer; frame: Buffer; seq: number } {
  const appends = journalPaths(`${shard}-journal`).flatMap((path) => {
    const content = readFileSync(path);
    const seqOf = (frame: Buffer): number => [...consecutiveEntries(frame, frame.subarray(0, MARK_BYTES))].at(-1)?.seq ?? 0;
    return [...findFrames(content, firstKey(content) ?? 0).map((frame) => ({ path, content, frame, seq: seqOf(frame) }))];
  });
  return appends.reduce((a, b) => (b.seq > a.seq ? b : a));
}

/** Stores the files a, b and c, and kills the node. @returns whether the newest delta is only in the journal */
async function killAfterFsync(node: TestNode): Promise<boolean> {
  const mount = await TestMount.mount(node);
  const script = `import os
for name in "abc": file = os.open(name, os.O_WRONLY | os.O_CREAT); os.write(file, b"x"); os.fsync(file)
os.kill(${node.pid}, 9); os.system("cd /; ${KISEKI} umount --force ${mount.path}")`;
  await runOk("python3", ["-c", script], { cwd: mount.path });
  await node.kill();
  const copy = tempDirectory();
  cpSync(dirname(shardFile(node)), copy, { recursive: true });
  using db = new Database(join(copy, "shard.db"));
  return db.query<{ value: number }, [string]>(META_QUERY).get("lastSeq")?.value !== newestAppend(shardFile(node)).seq;
}

test("[TRUST-14] a corrupt newest append is reported, and a repair keeps all before it; the last release replays an intact one", async () => {
  declareFault();
  let node = await TestNode.start();
  // On a busy machine, the database can commit before the kill.
  while (!(await killAfterFsync(node))) node = await TestNode.start();
  const credentials = await node.credentials("t");
  const names = ({ addr }: TestNode) => runOk(KISEKI, ["ls", "kiseki://default/", "--data-addr", addr, "--credentials", credentials]);
  const dataDir = join(tempDirectory(), "data");
  await runOk("cp", ["-a", node.dataDir, dataDir]);
  await using previous = await TestNode.start({ binary: PREVIOUS, dataDir });
  expect(await names(previous)).toBe("a\nb\nc\n");

  const { path, content, frame } = newestAppend(shardFile(node));
  frame[frame.length >> 1] ^= 1;
  writeFileSync(path, content);
  await node.restart();
  await until(() => node.log().includes("but was synced up to delta"), "the node to report its journal unasked");
  expect(await status(node)).toMatchObject({ status: 1, stdout: expect.stringContaining("but was synced up to delta") });
  await node.stop();
  const repaired = await run(KISEKI, ["serve", "--repair", "--data-dir", node.dataDir]);
  expect(repaired).toMatchObject({ status: 1, stdout: expect.stringContaining("the newest changes are lost") });
  await node.restart();
  expect(await names(node)).toStartWith("a\nb\n");
});

test("[REVOKE-5, TRUST-15] the revocations and settings of the last release are protected after one start, and can be edited", async () => {
  declareFault();
  await using node = await TestNode.start({ binary: PREVIOUS });
  const grant = await issueGrantFile(node, await node.credentials("t"));
  await revokeAt(node, "--serial", grant.serial);
  await limit(node, "--inodes", "100");
  await runOk(KISEKI, ["policy", "set", "metadata_ttl_ms=100", "--data-dir", node.dataDir]);
  node.binary = KISEKI;
  await node.restart();
  await node.stop();
  const [limits, policy] = [join(node.dataDir, "limits.json"), join(node.dataDir, "policy.json")];
  await flipBehind(join(node.dataDir, "pki/revoked"), grant.serial.slice(0, grant.serial.slice(1).search(/\d/) + 1));
  for (const path of [limits, policy]) await flipBehind(path, ": 10");
  await node.restart();
  await expect(connect(node.addr, identityIn(grant.file))).rejects.toThrow("revoked");
  expect(node.log()).toContain("pki/revoked has lost revocations");
  expect(await status(node)).toMatchObject({ status: 1, stdout: expect.stringMatching(/policy\.json.*corrupt/) });
  expect((await status(node)).stdout).toMatch(/limits\.json.*corrupt/);
  // A command must not give the wrong value a new checksum.
  expect(await limit(node, "--bytes", "1G")).toMatchObject({ stderr: expect.stringContaining("corrupt") });

  for (const path of [limits, policy]) writeFileSync(path, readFileSync(path, "utf8").replace("101", "102"));
  await until(async () => (await status(node)).status === 0, "the node to read the edits");
  expect((await limit(node)).stdout).toContain("inodes 102");
  node.binary = PREVIOUS;
  await node.restart();
  await expect(connect(node.addr, identityIn(grant.file))).rejects.toThrow("revoked");
});

test("[REVOKE-5, TRUST-15] in a cluster, corrupt limits and a corrupt cutoff reach no other node, and are replaced", async () => {
  declareFault();
  const site = await Site.create(["--lease", "10s"]);
  const [a, b] = await Promise.all([site.start("a"), site.start("b")]);
  await a.credentials("t");
  await limit(a, "--inodes", "100");
  expect(await revokeAt(a, "--all")).toMatchObject({ status: 0 });
  const [before, revoked] = [readFileSync(join(a.dataDir, "limits.json"), "utf8"), readRevoked(join(a.dataDir, "pki"))];
  await a.stop();
  await flipBehind(join(a.dataDir, "limits.json"), ": 10");
  await flipBehind(join(a.dataDir, "pki/revoked"), "revoked-all=t,");
  await a.restart();
  await site.untilHealthy();
  for (const { dataDir } of [a, b])
    expect([readFileSync(join(dataDir, "limits.json"), "utf8"), readRevoked(join(dataDir, "pki"))]).toEqual([before, revoked]);
  expect(a.log()).toContain("a settings file is corrupt");
  await site.kill();
});
