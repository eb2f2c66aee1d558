/** A node runs after root's commands in its directory, and after an import from any store. */
import { afterAll, expect, test } from "bun:test";
import { linkSync, statSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { cleanUp, KISEKI, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { SCRIPTED_CHUNKS, SCRIPTED_KEYS, ScriptedS3 } from "../support/stores/scripted-s3.ts";
import { giveToNodeUser, inMount, rootsFiles, Site, SUMS, writeFiles } from "./site.ts";

afterAll(cleanUp);

const env = SCRIPTED_KEYS;

test.each(["a shared directory", "a bucket of the same name"])(
  "[BACKUP-4] root imports a user's node from a bucket into %s",
  async (kind) => {
    using old = new ScriptedS3();
    using next = new ScriptedS3();
    const single = await TestNode.start({ args: old.args, env });
    const { dataDir } = single;
    const credentials = await single.credentials("t");
    const sums = await inMount(single.addr, credentials, `${writeFiles("f", 3)}; ${SUMS}`);
    await single.stop();
    await giveToNodeUser(dataDir);
    const ca = ["--ca", join(dataDir, "pki")];
    const isShared = kind === "a shared directory";
    const site = await (isShared ? Site.create(ca) : Site.create([...ca, "--s3-endpoint", next.endpoint], SCRIPTED_CHUNKS));
    await runOk(KISEKI, ["cluster", "import", ...site.as("a"), "--data-dir", dataDir], { env });
    expect(await rootsFiles(dataDir, ...(isShared ? [site.chunks] : []))).toBe("");
    old.requests.length = 0;
    await using node = await TestNode.start({ dataDir, args: site.as("a"), env });
    expect(await inMount(node.addr, credentials, `${SUMS}; ${writeFiles("g", 1)}`)).toBe(sums);
    expect([old.requests.length, isShared ? site.chunkCount() : next.bucket.chunkKeys.length]).toEqual([0, 4]);
  },
);

test("root's commands leave a user's data directory to that user, and no file that is only linked there", async () => {
  const node = await TestNode.start();
  await inMount(node.addr, await node.credentials("t"), writeFiles("f", 1));
  await node.stop();
  const [backups, dataDir, outside] = [tempDirectory("backups-"), tempDirectory("restored-"), tempDirectory("outside-")];
  await runOk(KISEKI, ["backup", "--data-dir", node.dataDir, "--to", backups]);
  await giveToNodeUser(dataDir);
  for (const command of [["restore", "--from", backups], ["gc"], ["serve", "--verify"], ["backup", "--to", backups]]) {
    await runOk("rm", ["-rf", join(dataDir, "tmp")]);
    await runOk(KISEKI, [...command, "--data-dir", dataDir]);
    expect([command, await rootsFiles(dataDir)]).toEqual([command, ""]);
  }
  writeFileSync(join(outside, "file"), "");
  symlinkSync(outside, join(dataDir, "symbolic"));
  linkSync(join(outside, "file"), join(dataDir, "hard"));
  await runOk(KISEKI, ["gc", "--data-dir", dataDir]);
  expect([statSync(outside).uid, statSync(join(outside, "file")).uid]).toEqual([0, 0]);
});
