/** kiseki tenant shred, run by an operator or by the tenant: its output, its exit statuses, and any remains of the keys. */
import { Database } from "bun:sqlite";
import { afterAll, beforeAll, expect, test } from "bun:test";
import { copyFileSync, readdirSync, readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { kiseki, mountpoint, ownCacheArguments } from "../support/cli.ts";
import { cleanUp, KISEKI, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";

afterAll(cleanUp);

let node: TestNode;
let pki: string;
beforeAll(async () => {
  node = await TestNode.start();
  pki = join(node.dataDir, "pki");
});

const shred = (name: string, ...more: string[]) => kiseki(["tenant", "shred", name, "--data-addr", node.addr, ...more]);

/** A tenant with a file on the node. */
async function tenantWithFile(tenant: string): Promise<string> {
  const mount = await TestMount.mount(node, { tenant });
  await runOk("cp", ["/etc/services", join(mount.path, "f")]);
  await mount.unmount();
  return await node.credentials(tenant);
}

/** The files below a directory that contain these bytes. The directory may change during the search. */
function filesWith(directory: string, bytes: Uint8Array): string[] {
  const files = readdirSync(directory, { recursive: true, encoding: "utf8" }).map((name) => join(directory, name));
  return files.filter((file) => {
    try {
      return statSync(file).isFile() && readFileSync(file).includes(bytes);
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code === "ENOENT") return false;
      throw error;
    }
  });
}

async function mounting(tenant: string, credentials: string): Promise<{ status: number; stderr: string }> {
  const options = ["--data-addr", node.addr, "--tenant", tenant, "--credentials", credentials, ...ownCacheArguments()];
  return await kiseki(["mount", mountpoint(), ...options]);
}

test("[OUTAGE-4] with the CA: the name must be typed or --yes given; afterwards the tenant can't be opened, and its name is never reused", async () => {
  const credentials = await tenantWithFile("acme");
  const copy = join(tempDirectory("copy-"), "stolen.json");
  copyFileSync(credentials, copy);
  expect(await shred("acme", "--ca", pki)).toMatchObject({ status: 2, stderr: expect.stringContaining("use --yes") });
  expect(await shred("nobody", "--ca", pki, "--yes")).toMatchObject({ status: 1, stderr: expect.stringContaining("no tenant nobody") });
  expect(await shred("acme", "--yes")).toMatchObject({ status: 2, stderr: expect.stringContaining("--ca") });
  expect(await mounting("acme", credentials)).toMatchObject({ status: 0 });

  const done = await shred("acme", "--ca", pki, "--yes");
  expect(done).toMatchObject({ status: 0, stderr: "" });
  expect(done.stdout).toBe("kiseki: tenant acme is shredded: its key is destroyed, and its data can no longer be decrypted\n");
  const again = await shred("acme", "--ca", pki, "--yes");
  expect(again).toMatchObject({
    status: 0,
    stdout: "kiseki: tenant acme was shredded before; its data can no longer be decrypted\n",
  });

  for (const restart of [false, true]) {
    if (restart) await node.restart("SIGKILL");
    for (const file of [credentials, copy]) {
      const { status, stderr } = await mounting("acme", file);
      expect(status).toBe(4);
      expect(stderr).toBe("kiseki: tenant acme was shredded: its keys are destroyed\n");
    }
  }
  const create = await kiseki(["tenant", "create", "acme", "--ca", pki, "--out", join(tempDirectory("new-"), "acme.json")]);
  expect(create).toMatchObject({ status: 1, stderr: expect.stringContaining("acme was shredded, and its name cannot be reused") });
  expect(await runOk(KISEKI, ["tenant", "list", "--ca", pki])).toMatch(/^acme\t.*\tshredded \d{4}-/m);
});

test("the tenant's own credentials shred it without their passphrase; another tenant's are refused", async () => {
  const passphrase = join(tempDirectory("passphrase-"), "p");
  await Bun.write(passphrase, "a passphrase\n");
  await runOk("chmod", ["600", passphrase]);
  const sealed = join(tempDirectory("sealed-"), "sealed.json");
  await runOk(KISEKI, [..."tenant create sealed --ca".split(" "), ...[pki, "--out", sealed, "--passphrase-file", passphrase]]);
  const other = await tenantWithFile("other");
  expect(await shred("sealed", "--credentials", other, "--yes")).toMatchObject({
    status: 4,
    stderr: expect.stringContaining("not sealed"),
  });
  expect(await shred("sealed", "--credentials", sealed, "--yes")).toMatchObject({
    status: 0,
    stdout: expect.stringContaining("is shredded"),
  });
  expect(await mounting("other", other)).toMatchObject({ status: 0 });
});

test("[OUTAGE-4] the wrapped keys are in no file of the node's data directory afterwards, running or stopped", async () => {
  await tenantWithFile("gone");
  await node.stop();
  const database = new Database(join(node.dataDir, "node.db"));
  const row = database.query<{ wrapped: Uint8Array }, []>("SELECT wrapped FROM keys WHERE tenant = 'gone'").get();
  database.close();
  const key = row?.wrapped ?? new Uint8Array(1);
  expect(key.length).toBe(48);
  const holders = () => filesWith(node.dataDir, key);
  await node.restart();
  expect(holders()).not.toEqual([]);
  expect(await shred("gone", "--ca", pki, "--yes")).toMatchObject({ status: 0 });
  expect(holders()).toEqual([]);
  await node.stop();
  expect(holders()).toEqual([]);
  await node.restart();
  expect(holders()).toEqual([]);
});

test("no node: exit status 3, and nothing is destroyed", async () => {
  const credentials = await tenantWithFile("later");
  await node.stop();
  const { status, stderr } = await shred("later", "--ca", pki, "--yes");
  expect(status).toBe(3);
  expect(stderr).toMatch(/^kiseki: .*is the storage node running/);
  await node.restart();
  expect(await mounting("later", credentials)).toMatchObject({ status: 0 });
});
