/** Backups of release 0.10.0, which have the CA's key, in one place with later ones, which do not. */
import { afterAll, expect, test } from "bun:test";
import { copyFileSync } from "node:fs";
import { join } from "node:path";
import { inMount, newDirectory, refused, SUMS, serveOnce, writeFiles } from "../recovery/site.ts";
import { cleanUp, KISEKI, run, runOk, TestNode } from "../support/harness.ts";
import { releaseBinary } from "../support/releases.ts";

afterAll(cleanUp);

const PREVIOUS = await releaseBinary();

test("[BACKUP-32, BACKUP-33] each release keeps and restores the other's backups, and a stored CA ends with its replacement", async () => {
  await using node = await TestNode.start({ binary: PREVIOUS });
  const [credentials, to] = [await node.credentials("t"), newDirectory()];
  const backUp = async (binary: string) => {
    const { stdout, stderr } = await run(binary, ["backup", "--data-dir", node.dataDir, "--to", to, "--json"]);
    return { ...JSON.parse(stdout), stderr };
  };
  const restore = (name: string, dataDir: string) => ["restore", "--from", to, "--backup", name, "--data-dir", dataDir];
  const sumsIn = async (dataDir: string): Promise<string> => {
    await using restored = await TestNode.start({ dataDir, binary: PREVIOUS });
    return await inMount(restored.addr, credentials, SUMS);
  };
  const sums = await inMount(node.addr, credentials, `${writeFiles("f", 1)}; ${SUMS}`);
  const [earlier, later] = [await backUp(PREVIOUS), await backUp(KISEKI)];
  expect(later).toMatchObject({ kept: 2, stderr: expect.stringContaining("have the CA's key") });
  expect((await run("grep", ["-rl", "PRIVATE KEY", join(to, "points", later.name)])).stdout).toBe("");
  const [upgraded, rolledBack, replaced] = [newDirectory(), newDirectory(), newDirectory()];
  await runOk(KISEKI, restore(earlier.name, upgraded));
  expect(await sumsIn(upgraded)).toBe(sums);

  await inMount(node.addr, credentials, "rm f1");
  await runOk(PREVIOUS, ["backup", "--data-dir", node.dataDir, "--to", to, "--keep", "2"]);
  expect(await run(PREVIOUS, restore(later.name, rolledBack))).toMatchObject(refused("ca.key: no such file"));
  expect(await serveOnce(rolledBack, [])).toMatchObject(refused("has not finished"));
  copyFileSync(join(node.dataDir, "pki/ca.key"), join(rolledBack, "pki/ca.key"));
  await runOk(PREVIOUS, restore(later.name, rolledBack));
  expect(await sumsIn(rolledBack)).toBe(sums);

  const last = await backUp(PREVIOUS);
  await node.stop();
  await runOk(KISEKI, ["certificate", "replace-ca", "--data-dir", node.dataDir]);
  expect(await backUp(KISEKI)).toMatchObject({ stderr: "" });
  expect(await runOk(KISEKI, restore(last.name, replaced))).toContain("the node has a new CA");
});
