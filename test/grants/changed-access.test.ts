/** Running mounts whose credentials command gives them more or less access. */
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { existsSync, readdirSync, renameSync, writeFileSync } from "node:fs";
import { open } from "node:fs/promises";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, declareFault, KISEKI, run, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { longTest } from "../support/long.ts";
import { activityOf } from "../support/mount/request-counts.ts";
import { GrantMount, newGrant, revoke, serialIn, sh } from "./renewal-site.ts";

afterAll(cleanUp);
// Each test revokes a mount's grant, or lets it expire.
beforeEach(declareFault);

let node: TestNode;
let connection: string[];

beforeAll(async () => {
  node = await TestNode.start();
  connection = ["--data-addr", node.addr, "--credentials", await node.credentials("t")];
  for (const name of ["stays", "goes"]) await runOk(KISEKI, ["namespace", "create", name, ...connection]);
});

const stored = (path: string): Promise<string> => runOk(KISEKI, ["cat", `kiseki://${path}`, ...connection]);
const store = (mount: GrantMount, path: string) => run("sh", ["-c", `echo ${path} > ${path} && sync ${path}`], { cwd: mount.path });

/** Mounts with a command that prints the grant in `file`. `change` replaces that grant, revokes the old one, and waits for the renewal. */
async function mountWith(first: string) {
  const file = join(tempDirectory("issued-"), "grant.json");
  renameSync(first, file);
  const mount = await new GrantMount().mount(node, "--credentials-command", `cat ${file}`);
  const change = async (scope: string): Promise<void> => {
    const old = serialIn(file);
    renameSync(await newGrant(node, scope), file);
    await revoke(node, old);
    await mount.untilUsing(serialIn(file));
    await until(async () => (await store(mount, scope.includes("stays") ? "stays/probe" : "probe")).status === 0);
  };
  return { mount, file, change };
}

test("[CRED-16] the log and the status name the access that a renewal adds, and the remedy gives it", async () => {
  const { mount, change } = await mountWith(await newGrant(node, "stays,default:ro"));
  await change("stays,default,goes");
  const notice = `adds write access to namespace default, namespace goes; to use that, run: kiseki mount --replace ${mount.path}`;
  expect(mount.log()).toContain(notice);
  expect(await mount.status()).toContain(notice);
  await runOk(KISEKI, ["mount", "--replace", mount.path]);
  for (const path of ["default/added", "goes/added"]) {
    expect((await store(mount, path)).stderr).toBe("");
    expect(await stored(path)).toBe(`${path}\n`);
  }
  expect(await mount.status()).not.toContain("adds");
  await runOk(KISEKI, ["umount", mount.path]);

  const single = await mountWith(await newGrant(node, "default"));
  await single.change("default,goes");
  expect(await single.mount.status()).toContain("adds namespace goes; to use that, unmount, and mount again with --namespace all");
  await runOk(KISEKI, ["umount", single.mount.path]);
});

test("[CRED-16] after a revocation, a narrower grant keeps the open files of the other namespaces, and a wider one brings the rest back", async () => {
  const { mount, change } = await mountWith(await newGrant(node, "stays,goes,default"));
  await sh("for ns in goes default; do echo old > $ns/file; sync $ns/file; done", mount.path);
  const changed = join(tempDirectory("step-"), "changed");
  const writer = sh(
    `exec > stays/open; echo before; touch ${changed}.not-yet; until [ -e ${changed} ]; do sleep 0.1; done; echo after; sync stays/open`,
    mount.path,
  );
  await until(() => existsSync(`${changed}.not-yet`));
  await change("stays,default:ro");
  writeFileSync(changed, "");
  await writer;
  expect(await stored("stays/open")).toBe("before\nafter\n");
  expect(mount.log()).toContain("the mount continues with the remaining access");
  await until(() => readdirSync(mount.path).sort().join() === "default,stays");
  expect(await sh("cat default/file", mount.path)).toBe("old\n");
  for (const path of ["goes/file", "default/file", "default/new"]) expect((await store(mount, path)).status, path).not.toBe(0);
  expect([await stored("goes/file"), await stored("default/file")]).toEqual(["old\n", "old\n"]);

  await change("stays,goes,default");
  for (const path of ["goes/back", "default/back"]) {
    await until(async () => (await store(mount, path)).status === 0);
    expect(await stored(path)).toBe(`${path}\n`);
  }
  await runOk(KISEKI, ["umount", mount.path]);
});

test("[CRED-16] fsync reports the buffered writes that are lost with their namespace", async () => {
  const { mount, file } = await mountWith(await newGrant(node, "stays,goes"));
  const old = serialIn(file);
  renameSync(await newGrant(node, "stays"), file);
  const handle = await open(join(mount.path, "goes/buffered"), "w");
  await handle.sync();
  await handle.write("text");
  await revoke(node, old);
  await mount.untilUsing(serialIn(file));
  // On a slow machine, the background flush can precede the revocation.
  const isStored = (await stored("goes/buffered")) === "text";
  if (!isStored)
    await until(async () => (await activityOf(mount.path)).dirty.files === 0 && mount.log().includes("gone from the storage node"));
  const [synced] = await Promise.allSettled([handle.sync()]);
  await Promise.allSettled([handle.close()]);
  await run(KISEKI, ["umount", "--force", mount.path]);
  expect(isStored || synced.status === "rejected").toBe(true);
});

longTest("[CRED-16] a mount announces a narrower grant, and changes to it at the expiry or by a live upgrade", async () => {
  const narrower = await Promise.all([newGrant(node, "stays,default"), newGrant(node, "stays,default")]);
  const [waiting, replaced] = await Promise.all(
    narrower.map(async (next) => {
      const { mount, file } = await mountWith(await newGrant(node, "stays,goes,default", "30s"));
      renameSync(next, file);
      await until(() => /less access to namespace goes than the old one; the mount changes to it when .* --replace/.test(mount.log()));
      return { mount, file };
    }),
  );
  await runOk(KISEKI, ["mount", "--replace", replaced.mount.path]);
  await waiting.mount.untilUsing(serialIn(waiting.file));
  for (const [i, { mount }] of [waiting, replaced].entries()) {
    await until(async () => (await store(mount, `stays/late-${i}`)).status === 0);
    expect(await stored(`stays/late-${i}`)).toBe(`stays/late-${i}\n`);
    await until(() => readdirSync(mount.path).sort().join() === "default,stays");
    expect(await mount.status()).not.toContain("not renewed");
    await runOk(KISEKI, ["umount", mount.path]);
  }
});
