/** What a backup deletes in its place, and which mounts it accepts as that place. */
import { afterEach, expect, test } from "bun:test";
import { mkdirSync, readdirSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { newDirectory, refused, Site } from "./site.ts";

afterEach(cleanUp);

const OWN_MOUNT = { ...refused("a mount of the site that is being backed up"), status: 2 };

test("[BACKUP-30] only --keep deletes backups, and the output names them", async () => {
  const [node, to] = [await TestNode.start(), newDirectory()];
  await node.stop();
  const backUp = (...more: string[]) => runOk(KISEKI, ["backup", "--data-dir", node.dataDir, "--to", to, ...more]);
  const names = [JSON.parse(await backUp("--json")).name];
  const unfinished = "2020-01-01T00-00-00.000Z";
  mkdirSync(join(to, "points", unfinished));
  while (names.length < 8) {
    const report = JSON.parse(await backUp("--json"));
    expect(report).toMatchObject({ kept: names.push(report.name), pruned: [], prunedUnfinished: [] });
  }
  expect(readdirSync(join(to, "points")).sort()).toEqual([unfinished, ...names]);
  expect(JSON.parse(await backUp("--keep", "7", "--json"))).toMatchObject({
    kept: 7,
    pruned: names.slice(0, 2),
    prunedUnfinished: [unfinished],
  });
  expect(await backUp("--keep", "7")).toEndWith(`7 backups in ${to}\nkiseki: deleted backup ${names[2]}\n`);
});

test("[BACKUP-31] a backup refuses a mount of its own node however it is reached, and accepts another site's", async () => {
  const [node, other, work] = [await TestNode.start(), await TestNode.start(), tempDirectory("places-")];
  const backUp = (to: string, ...more: string[]) => run(KISEKI, ["backup", "--data-dir", node.dataDir, "--to", to, ...more], { cwd: work });
  await using own = await TestMount.mount(node, { args: ["-o", "fsname=data"] });
  for (const path of [join(own.path, "sub"), join(work, "bound"), join(work, "split")]) mkdirSync(path);
  symlinkSync(join(own.path, "sub"), join(work, "link"));
  symlinkSync(join(own.path, "sub"), join(work, "split/chunks"));
  await runOk("mount", ["--bind", join(own.path, "sub"), join(work, "bound")]);
  await using _bound = { [Symbol.asyncDispose]: async () => void (await runOk("umount", [join(work, "bound")])) };
  for (const to of [own.path, join(own.path, "new/deep"), "link", "bound/new", "split"])
    expect(await backUp(to, "--force")).toMatchObject(OWN_MOUNT);
  expect(readdirSync(own.path, { recursive: true })).toEqual(["sub"]);

  await using foreign = await TestMount.mount(other);
  const [to, dataDir] = [join(foreign.path, "backups"), newDirectory()];
  expect(await backUp(to)).toMatchObject({ status: 0, stderr: "" });
  // A restored node has the same CA, and is another site all the same.
  await runOk(KISEKI, ["restore", "--from", to, "--data-dir", dataDir, "--ca", node.dataDir]);
  await using restored = await TestNode.start({ dataDir });
  await using ofCopy = await TestMount.mount({ addr: restored.addr, credentials: (tenant) => node.credentials(tenant) });
  expect(await backUp(join(ofCopy.path, "backups"))).toMatchObject({ status: 0, stderr: "" });
});

test("[BACKUP-31] a cluster's backup refuses a mount through any of its nodes", async () => {
  const [site, other] = [await Site.create(), await TestNode.start()];
  const [a, b] = [await site.start("a"), await site.start("b")];
  const backUp = (to: string) => run(KISEKI, ["backup", "--cluster", site.file, "--data-dir", a.dataDir, "--to", join(to, "backups")]);
  const credentials = await a.credentials("t");
  await using own = await TestMount.mount({ addr: b.addr, credentials: async () => credentials });
  await using foreign = await TestMount.mount(other);
  expect(await backUp(own.path)).toMatchObject(OWN_MOUNT);
  expect(await backUp(foreign.path)).toMatchObject({ status: 0, stderr: "" });
});
