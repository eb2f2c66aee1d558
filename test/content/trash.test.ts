/** trash_days: deleted and replaced files can be restored for that many days. */
import { afterEach, expect, test } from "bun:test";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { IS_LONG } from "../support/long.ts";

afterEach(cleanUp);

const TRASH = ".kiseki/trash";
/** Each mount deletes more than UNBUCKETED_ENTRIES, so the day gets buckets. */
const FILES_PER_MOUNT = IS_LONG ? 300 : 150;
const sh = (mount: TestMount, script: string): Promise<string> => runOk("bash", ["-ec", script], { cwd: mount.path });

test("[SPACE-7] deleted and replaced files go to the trash by day, are restored by mv, and are purged when deleted there or expired", async () => {
  const node = await TestNode.start();
  const plain = await TestMount.mount(node);
  await sh(plain, "echo gone > gone; rm gone; ls -A | wc -l");
  expect((await sh(plain, "ls -A")).trim()).toBe("");
  await plain.unmount();

  const options = { args: ["-o", "trash_days=2"] };
  const mount = await TestMount.mount(node, options);
  await sh(
    mount,
    "mkdir -p a/b; echo one > a/b/one; head -c 100000 /dev/zero > a/big; echo 1 > doc; echo 2 > doc.new; echo x > linked; ln linked other; : > empty",
  );
  await sh(mount, "mv doc.new doc; rm linked empty; rm -r a");
  expect(await sh(mount, "cat doc other")).toBe("2\nx\n");
  expect((await sh(mount, "ls -A")).trim().split("\n").sort()).toEqual(["doc", "other"]);
  const kept = (await sh(mount, `cd ${TRASH}/*/; ls | sed 's/^[0-9]*-[0-9]*-//' | sort`)).trim().split("\n");
  expect(kept).toEqual(["big", "doc", "one"]);
  expect(await sh(mount, `cat ${TRASH}/*/*-doc`)).toBe("1\n");
  expect((await sh(mount, `mv ${TRASH}/*/*-one back; cat back; stat -c %h back doc other`)).trim()).toBe("one\n1\n1\n1");
  expect((await sh(mount, `rm ${TRASH}/*/*-big; ls ${TRASH}/* | wc -l`)).trim()).toBe("1");
  // This also holds right after the directory was listed.
  expect((await sh(mount, `echo more > more; ls ${TRASH}/*; rm more; sleep 0.5; ls ${TRASH}/* | wc -l`)).trim().split("\n").at(-1)).toBe(
    "2",
  );
  // Other mounts see the same.
  const other = await TestMount.mount(node, options);
  expect(await sh(other, `cat ${TRASH}/*/*-doc`)).toBe("1\n");
  await other.unmount();

  await sh(mount, `mkdir ${TRASH}/2020-01-01; echo old > ${TRASH}/2020-01-01/1-2-old`);
  await mount.unmount();
  const later = await TestMount.mount(node, options);
  await until(async () => (await run("test", ["-e", join(later.path, TRASH, "2020-01-01")])).status !== 0, "what is too old to go");
  expect(await sh(later, `cat ${TRASH}/*/*-doc`)).toBe("1\n");
  await later.unmount();
});

test("every file reaches the trash when two mounts delete in one directory concurrently", async () => {
  const node = await TestNode.start();
  const options = { args: ["-o", "trash_days=2"] };
  const [one, other] = await Promise.all([TestMount.mount(node, options), TestMount.mount(node, options)]);
  await sh(one, `mkdir d; cd d; for i in $(seq ${FILES_PER_MOUNT}); do echo $i > one-$i; echo $i > other-$i; done`);
  // Each name is looked up first, so that the kernels know them when the other mount changes the directory.
  const remove = (mount: TestMount, mine: string) => sh(mount, `cd d; for i in $(seq ${FILES_PER_MOUNT}); do rm ${mine}-$i; done`);
  await Promise.all([remove(one, "one"), remove(other, "other")]);
  expect((await sh(one, `ls d | wc -l; ls ${TRASH}/* | wc -l`)).trim()).toBe(`0\n${2 * FILES_PER_MOUNT}`);
  await Promise.all([one.unmount(), other.unmount()]);
});

test("[SPACE-7] the tenant's policy sets the retention unless a mount option does, also for a mount that starts later", async () => {
  const node = await TestNode.start();
  await runOk(KISEKI, ["policy", "set", "trash_days=3", "--data-dir", node.dataDir, "--tenant", "t"]);
  const asPolicy = await TestMount.mount(node);
  await sh(asPolicy, "echo kept > kept; rm kept");
  expect(await sh(asPolicy, `cat ${TRASH}/*/*-kept`)).toBe("kept\n");
  await asPolicy.unmount();
  const without = await TestMount.mount(node, { args: ["-o", "trash_days=0"] });
  await sh(without, "echo gone > gone; rm gone");
  expect((await sh(without, `ls ${TRASH}/* | wc -l`)).trim()).toBe("1");
  await without.unmount();
});

test.each([
  [1_100, 1],
  [100, 60_000],
])("an empty file and a directory with %d extended attributes of %d bytes come back from the trash with all", async (count, size) => {
  const mount = await TestMount.mount(await TestNode.start(), { args: ["-o", "trash_days=2"] });
  const python = (code: string): Promise<string> =>
    runOk("python3", ["-c", `import os\nwanted = {f"user.{i}": bytes([i % 256]) * ${size} for i in range(${count})}\n${code}`], {
      cwd: mount.path,
    });
  await sh(mount, "mkdir d; : > d/empty");
  await python('for path in "d", "d/empty":\n  for name in wanted: os.setxattr(path, name, wanted[name])');
  await sh(mount, `rm -r d; ${KISEKI} trash restore ${mount.path}/d`);
  expect(await python('for path in "d", "d/empty": print({name: os.getxattr(path, name) for name in os.listxattr(path)} == wanted)')).toBe(
    "True\nTrue\n",
  );
  await mount.unmount();
});
