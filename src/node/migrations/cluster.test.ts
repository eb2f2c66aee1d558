import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { revocationLine } from "#common/pki/revocation-lines.ts";
import { grantName, grantPath, grantText } from "#common/pki/stored-grant.ts";
import { etcdOf, prefixOf } from "#node/cluster/cluster-file.ts";
import type { Change } from "#node/cluster/etcd/messages.ts";
import { below } from "#node/cluster/layout/key-layout.ts";
import { OWN_RELEASE } from "#node/cluster/state/node-release.ts";
import { startEtcd, testClusterFile } from "#node/cluster/testing/etcd.ts";
import { migrateCluster } from "./cluster.ts";

const TIMEOUT_MS = 60_000;

const directory = mkdtempSync(join(tmpdir(), "kiseki-migration-"));
const server = await startEtcd(join(directory, "etcd"));
const base = await testClusterFile(server.url, directory, 1);
const etcd = etcdOf(base);
afterAll(async () => {
  etcd.close();
  server.process.kill("SIGKILL");
  await server.process.exited;
  rmSync(directory, { recursive: true });
});

/** A cluster below a prefix of its own. */
async function cluster(name: string, format: number) {
  const file = { ...base, cluster: name, leaseSeconds: 1 };
  const prefix = prefixOf(file);
  const write = (...changes: Change[]): Promise<unknown> =>
    etcd.txn(
      [],
      changes.map((change) => below(prefix, change)),
    );
  await write({ put: "format", value: String(format) });
  return {
    write,
    join: (node: string, version: string, lease = 0n) =>
      write(
        { put: `member/${node}`, value: "" },
        { put: `release/${node}`, value: JSON.stringify({ ...OWN_RELEASE, version }) },
        { put: `node/${node}`, value: "", lease },
      ),
    migrate: (client: Parameters<typeof migrateCluster>[0] = etcd) => migrateCluster(client, file),
    keys: async (): Promise<Record<string, string>> =>
      Object.fromEntries(
        (await etcd.list(prefix)).values.map(({ key, value }) => [key.slice(prefix.length), Buffer.from(value).toString()]),
      ),
  };
}

test.each([
  [4, "7"],
  [7, "7"],
])("a start beside a node of 0.10.0 turns format %d into %s", async (format, expected) => {
  const { join, migrate, keys } = await cluster(`from-${format}`, format);
  await join("b", "0.10.0");
  await migrate();
  expect((await keys()).format).toBe(expected);
});

test(
  "a running node before 0.10.0 prevents a start, and a killed one only delays it",
  async () => {
    const { join, migrate, keys } = await cluster("old", 4);
    await join("b", "0.9.0");
    const before = await keys();
    await expect(migrate()).rejects.toThrow("are running: b (0.9.0); upgrade them to kiseki 0.10.0 first, or stop them all");
    expect(await keys()).toEqual(before);
    await join("b", "0.9.0", (await etcd.grantLease(1)).id);
    await migrate();
    expect((await keys()).format).toBe("7");
  },
  TIMEOUT_MS,
);

test("the next start finishes a migration that was interrupted before any of its transactions", async () => {
  const record = { serial: "40aa", label: "job", createdMs: 1, expiresMs: 2, namespaces: [] };
  const line = revocationLine("40bb", "t");
  let isInterrupted = true;
  for (let survived = 0; isInterrupted; survived++) {
    const { write, migrate, keys } = await cluster(`interrupted-${survived}`, 4);
    await write({ put: "file/pki/revoked", value: `${line}\n` }, { put: `file/pki/${grantPath("t", "40aa")}`, value: grantText(record) });
    await write({ put: "file/pki/tenants/t.json", value: "{}" });
    let count = 0;
    await migrate({
      get: (key) => etcd.get(key),
      list: (start, options) => etcd.list(start, options),
      txn: (compares, changes) => (count++ < survived ? etcd.txn(compares, changes) : Promise.reject(new Error("killed"))),
    }).catch((error: Error) => expect(error.message).toBe("killed"));
    isInterrupted = count > survived;
    await migrate();
    expect(await keys()).toEqual({
      format: "7",
      "file/pki/revoked": expect.stringContaining("are in cluster format 6"),
      "file/pki/tenants/t.json": "{}",
      "~revoked/40bb": line,
      "~revoked/~head": "",
      [`~grants/${grantName("t", "40aa")}`]: grantText(record),
      "~grants/~head": "",
    });
  }
});
