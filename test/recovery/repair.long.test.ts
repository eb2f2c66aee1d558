/** `kiseki serve --repair` after a lost page, as an operator and the applications on a running mount see it. */
import { afterAll, expect, test } from "bun:test";
import { mkdirSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { codeOf } from "#common/code-of.ts";
import { inject, pagesByKind } from "#node/maintenance/repair/testing/faults.ts";
import { Chance, SEED } from "../random/settings.ts";
import { cleanUp, declareFault, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { shardFile } from "../support/node/corrupt-shard.ts";

afterAll(cleanUp);

const FILES = 200;
const contentOf = (name: string): Buffer => Buffer.alloc(Number(name) % 2 === 0 ? 40_000 : 100, `${name} `);

test("[CHECK-3, TRUST-8, TRUST-10] after a repair, only the files of the lost page fail, and rm removes them", async () => {
  await using node = await TestNode.start();
  await using mount = await TestMount.mount(node);
  const directory = join(mount.path, "d");
  mkdirSync(directory);
  for (let i = 0; i < FILES; i++) writeFileSync(join(directory, String(i)), contentOf(String(i)));
  const inodes = new Map(readdirSync(directory).map((name) => [name, statSync(join(directory, name)).ino]));
  await runOk(KISEKI, ["flush", mount.path]);
  await node.stop();
  declareFault();
  const kinds = pagesByKind(shardFile(node));
  const leaves = kinds.get("records leaf") ?? [];
  for (const page of [leaves[leaves.length >> 1], kinds.get("meta leaf")?.[0]])
    inject(shardFile(node), "zero", page ?? 0, new Chance(SEED));
  const serve = (flag: string): ReturnType<typeof run> => run(KISEKI, ["serve", flag, "--data-dir", node.dataDir]);
  expect(await serve("--verify")).toMatchObject({ status: 1, stdout: expect.stringContaining("kiseki serve --repair") });

  const repaired = await serve("--repair");
  expect(repaired).toMatchObject({ status: 1, stdout: expect.stringContaining("2 databases checked, 1 repaired, 1 with losses") });
  const lost = /: lost: \d+ records, of inode (.*)/.exec(repaired.stdout)?.[1]?.split(", ").map(Number);
  await node.restart();
  // The mount reconnects, and drops its caches.
  await runOk("sh", ["-c", `touch ${mount.path}/new && sync ${mount.path}/new`]);
  await run(KISEKI, ["gc", "--data-dir", node.dataDir]);
  const names = readdirSync(directory);
  expect(names).toHaveLength(FILES);
  const failing = names.filter((name) => {
    try {
      expect(readFileSync(join(directory, name)).equals(contentOf(name))).toBe(true);
      return false;
    } catch (error) {
      expect(codeOf(error)).toBe("EIO");
      if (!name.startsWith(".kiseki-damaged-")) expect(lost).toContain(inodes.get(name));
      return true;
    }
  });
  expect(failing.length).toBeWithin(1, FILES / 4);
  for (const name of failing) await runOk("rm", [join(directory, name)]);
  const fsck = ["fsck", mount.path, "--data", "--credentials", await node.credentials("t")];
  await run(KISEKI, [...fsck, "--repair"]);
  expect(await run(KISEKI, fsck)).toMatchObject({ status: 0 });
  rmSync(directory, { recursive: true });
  await runOk(KISEKI, ["flush", mount.path]);
  await node.stop();
  expect(await serve("--verify")).toMatchObject({ status: 0 });
  await node.restart();
});
