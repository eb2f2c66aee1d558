/** kiseki fsck on a real mount: healthy data, corruption on disk, and repairs. */

import type { Database } from "bun:sqlite";
import { afterAll, expect, test } from "bun:test";
import { readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { dentryPrefix, prefixEnd, regionPrefix } from "#common/protocol/model/record-keys.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { openBehindSums } from "../support/node/corrupt-shard.ts";

afterAll(cleanUp);

const MAKE = `
mkdir a b c d e; echo lost > a/lost; echo there > a/there; echo 1 > b/1
echo linked > c/one; ln c/one c/two; ln c/one c/three; echo small > d/damaged
head -c 3000000 /dev/urandom > e/big; setfattr -n user.x -v y c/one; mkdir -p c/sub/sub; ln -s nowhere c/link; mkfifo c/fifo; truncate -s 1G c/hole
sync . a b c d e e/big
`;

/** Runs until the file $0 exists. A kill of the shell would leave its current command running. */
const CHANGE = `
mkdir busy
while [ ! -e "$0" ]; do echo x > busy/a; mv busy/a busy/b; ln busy/b busy/c; mkdir busy/d; rm -r busy/d busy/c; done
`;

/** Alters the node's stored data while the node is stopped. */
function alterShard(node: TestNode, change: (db: Database) => void): void {
  const db = openBehindSums(join(node.dataDir, "tenants/t/namespaces/default/shard.db"));
  change(db);
  db.close();
}

/** Deletes the only entry of the directory `parent` that leads to `link`, or one of several. */
function forgetName(db: Database, parent: number, link: number): void {
  const prefix = dentryPrefix(parent);
  const row = db
    .query<{ key: Uint8Array }, [Uint8Array, Uint8Array, number]>("SELECT key FROM records WHERE key >= ? AND key < ? AND link = ? LIMIT 1")
    .get(prefix, prefixEnd(prefix) as Uint8Array, link);
  expect(db.query("DELETE FROM records WHERE key = ?").run(row?.key ?? null).changes).toBe(1);
}

test("[CHECK-1, CHECK-2] a healthy tree passes under concurrent writers; corruption is reported by path, and counts and lost files are repaired", async () => {
  const port = await freePort();
  const node = await TestNode.start({ args: ["--http", String(port)] });
  let mount = await TestMount.mount(node);
  await runOk("bash", ["-ec", MAKE], { cwd: mount.path });
  const stop = join(tempDirectory("writer-"), "stop");
  const writing = run("bash", ["-ec", CHANGE, stop], { cwd: mount.path });
  // Awaited below. An earlier failure must not be an unhandled rejection.
  writing.catch(() => undefined);
  for (let i = 0; i < 3; i++) {
    const clean = await run(KISEKI, ["fsck", mount.path, "--data"]);
    expect(clean).toMatchObject({
      status: 0,
      stdout: expect.stringMatching(/: [0-9]+ files and directories, .* of content: all is well\n$/),
    });
  }
  writeFileSync(stop, "");
  expect(await writing).toMatchObject({ status: 0, stderr: "" });
  const inode = async (path: string): Promise<number> => Number(await runOk("stat", ["-c", "%i", join(mount.path, path)]));
  const [a, b, c, lost, linked, corrupt] = await Promise.all(["a", "b", "c", "a/lost", "c/one", "d/damaged"].map(inode));
  await runOk("rm", ["-rf", join(mount.path, "busy")]);
  await mount.unmount();
  await node.stop();

  alterShard(node, (db) => {
    forgetName(db, a as number, lost as number);
    forgetName(db, c as number, linked as number);
    db.query("UPDATE counters SET entries = entries + 3 WHERE ino = ?").run(b as number);
    const prefix = regionPrefix(corrupt as number);
    expect(
      db.query("UPDATE records SET value = zeroblob(length(value)) WHERE key >= ? AND key < ?").run(prefix, prefixEnd(prefix) as Uint8Array)
        .changes,
    ).toBe(1);
  });
  const chunks = join(node.dataDir, "tenants/t/chunks");
  const [chunk = ""] = readdirSync(chunks, { recursive: true, encoding: "utf8" }).filter((name) => name.length > 60);
  const bytes = readFileSync(join(chunks, chunk));
  bytes.writeUInt8(bytes.readUInt8(1_000_000) ^ 1, 1_000_000);
  writeFileSync(join(chunks, chunk), bytes);
  // Simulates a disk that was healthy a week ago.
  rmSync(join(node.dataDir, "scrub.json"), { force: true });
  await node.restart();
  mount = await TestMount.mount(node);

  const found = await run(KISEKI, ["fsck", mount.path, "--data", "--json"]);
  expect(found.status).toBe(1);
  const lines = found.stdout
    .trim()
    .split("\n")
    .map((line) => JSON.parse(line));
  expect(lines.pop()).toMatchObject({ problems: 7, repaired: 0 });
  const problems = lines.map(({ kind, path, inode }) => `${kind} ${path?.slice(mount.path.length) ?? inode}`).sort();
  const nameOfLinked = problems.find((line) => /^count \/c\/(one|two|three)$/.test(line));
  expect(problems).toEqual(
    ["chunk /e/big", "count /a", "count /b", "count /c", nameOfLinked ?? "count of c/one", "damaged /d/damaged", `lost ${lost}`].sort(),
  );
  expect(await run(KISEKI, ["fsck", mount.path, "b", "--data"])).toMatchObject({
    status: 1,
    stdout: expect.stringMatching(
      /^[^\n]*\/b: the node counts 4 entries and 0 directories in it, and there are 1 and 0\n[^\n]*: 1 problems\n$/,
    ),
  });
  // Every spelling of the directory selects it, whatever bytes its name has.
  const spellings = `cd ..; B=$'b\\xff'; mv mnt/b "mnt/$B"; ln -s "mnt/$B" link
    for words in "mnt mnt/$B" "mnt/a /$B" "mnt $PWD/mnt/$B" link; do "$0" fsck $words | cut -d: -f1; done; mv "mnt/$B" mnt/b`;
  expect(await runOk("bash", ["-c", spellings, KISEKI], { cwd: mount.path })).toBe(`${mount.path}/b\\xff\nkiseki\n`.repeat(4));

  await until(() => node.log().includes("a stored chunk is corrupt"), "the node to find the corrupt chunk by itself");
  expect(await (await fetch(`http://127.0.0.1:${port}/metrics`)).text()).toContain("\nkiseki_node_damaged_chunks 1\n");
  expect((await run(KISEKI, ["fsck", mount.path, "--repair"])).stdout).toContain("6 problems, 5 of them repaired\n");
  expect(await runOk("cat", [join(mount.path, "lost+found", `inode-${lost}`)])).toBe("lost\n");
  expect((await runOk("bash", ["-c", "cat c/[ot]* | sort -u; stat -c %h c/t*"], { cwd: mount.path })).split("\n")).toContain("2");
  const left = await run(KISEKI, ["fsck", mount.path, "--data"]);
  expect(left.status).toBe(1);
  for (const text of ["2 problems\n", `${mount.path}/d/damaged: `, `${mount.path}/e/big: `]) expect(left.stdout).toContain(text);
  await runOk("rm", [join(mount.path, "d/damaged"), join(mount.path, "e/big")]);
  expect(await run(KISEKI, ["fsck", mount.path, "--data"])).toMatchObject({ status: 0 });
  expect(await run(KISEKI, ["fsck", "/"])).toMatchObject({
    status: 1,
    stderr: "kiseki: /: not in a kiseki mount; see: findmnt -t fuse.kiseki\n",
  });
  await mount.unmount();
});
