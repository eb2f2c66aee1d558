/** Nodes of a cluster have the same data keys, also after one of them has begun a key and could tell nobody. */
import { expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { NodeDatabase } from "#node/datadir/node-database.ts";
import type { Change } from "../etcd/messages.ts";
import { ClusterKeys } from "./cluster-keys.ts";

const NODES = ["a", "b", "c"];
const wrapped = (n: number): Uint8Array => new Uint8Array(60).fill(n);

test("a key that only one node has stored is replaced by the committed one", async () => {
  const directory = mkdtempSync(join(tmpdir(), "kiseki-keys-"));
  const etcd = new Map<string, string>();
  const away = new Set<string>();
  const state = {
    text: (key: string) => etcd.get(key) ?? null,
    *below(prefix: string): Generator<[string, string]> {
      for (const [key, text] of etcd) if (key.startsWith(prefix)) yield [key.slice(prefix.length), text];
    },
  };
  const databases = NODES.map((node) => new NodeDatabase(join(directory, `${node}.db`)));
  const all: ClusterKeys[] = NODES.map((node, i) => {
    etcd.set(`node/${node}`, node);
    const write = async (changes: readonly Change[]): Promise<void> => {
      if (away.has(node)) throw new Error("away");
      for (const change of changes) if ("put" in change) etcd.set(change.put, String(change.value));
      setTimeout(() => {
        for (const keys of all) keys.changed("t");
      });
    };
    return new ClusterKeys({
      database: databases[i] as NodeDatabase,
      instance: new Uint8Array(16),
      node,
      state: state as never,
      replicasOf: () => NODES,
      write,
      writeMark: (_, changes) => write(changes),
      fetch: async (address) => (all[NODES.indexOf(address)] as ClusterKeys).keysHere("t"),
      shredHere: () => undefined,
      logger: { warn: () => undefined },
    });
  });
  const [a, b] = all as [ClusterKeys, ClusterKeys];
  away.add("a");
  await expect(a.addKey("t", 1, wrapped(1))).rejects.toThrow("etcd can't be reached");
  await b.addKey("t", 1, wrapped(2));
  away.delete("a");
  for (let i = 0; i < 200 && all.some((keys) => keys.keys("t")[0]?.wrapped[0] !== 2); i++) {
    for (const keys of all) keys.changed("t");
    await Bun.sleep(10);
  }
  expect(all.map((keys) => [...keys.keys("t")].map((key) => key.wrapped[0]))).toEqual([[2], [2], [2]]);
  for (const keys of all) keys.stop();
  for (const database of databases) database.close();
  rmSync(directory, { recursive: true });
});
