/** A full backup that is imported into a new cluster on the original's chunk store. */
import { afterAll, beforeEach, expect, test } from "bun:test";
import { join } from "node:path";
import { cleanUp, declareFault, KISEKI, run, runOk, tempDirectory } from "../support/harness.ts";
import { inMount, newDirectory, refused, Site, SUMS, untilStopped, writeFiles } from "./site.ts";

afterAll(cleanUp);
// A restored copy shares the store with its original.
beforeEach(declareFault);

test("[BACKUP-6] after cluster import --restored, a cluster serves and deletes nothing until it takes the store", async () => {
  const site = await Site.create();
  const original = await site.start("a");
  const credentials = await original.credentials("t");
  const older = await inMount(site.addr, credentials, `${writeFiles("f", 2)}; ${SUMS}`);
  const [backups, restored] = [tempDirectory("backups-"), newDirectory()];
  await runOk(KISEKI, ["backup", "--cluster", site.file, "--data-dir", original.dataDir, "--to", backups]);
  const newer = await inMount(site.addr, credentials, `${writeFiles("g", 1)}; ${SUMS}`);
  await runOk(KISEKI, ["restore", "--from", backups, "--data-dir", restored, "--ca", site.file]);

  const drill = await Site.create(["--ca", join(restored, "pki")], site.chunks);
  await runOk(KISEKI, ["cluster", "import", ...drill.as("a"), "--data-dir", restored, "--restored"]);
  await drill.start("a", restored);
  // Old enough for any sweep to delete.
  await runOk("find", [site.chunks, "-type", "f", "-exec", "touch", "-d", "2 hours ago", "{}", "+"]);
  expect(await inMount(drill.addr, credentials, `${SUMS}; rm f*`)).toBe(older);
  expect(await run(KISEKI, ["gc", "--data-addr", drill.addr, "--credentials", credentials])).toMatchObject(refused("--take-store"));
  expect(await run(KISEKI, ["gc", "--data-dir", restored, "--force"])).toMatchObject(refused("--take-store"));
  expect([await inMount(site.addr, credentials, SUMS), site.chunkCount()]).toEqual([newer, 3]);

  // If the original were updating its claim, it would overwrite the new one.
  await site.untilSettled();
  await runOk(KISEKI, ["gc", "--data-dir", restored, "--take-store"]);
  await drill.untilHealthy();
  // A change makes the original read the claim at once.
  await run(KISEKI, ["namespace", "create", "late", "--data-addr", site.addr, "--credentials", credentials]);
  await untilStopped(original, "is in use by newer or other metadata");
});
