import { expect, test } from "bun:test";
import { cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { regionKey } from "#common/protocol/model/record-keys.ts";
import { NodeDatabase } from "#node/datadir/node-database.ts";
import { makeShard } from "#node/metadata/sqlite/create-shard.ts";
import { newMark } from "#node/metadata/tables/journal-mark.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { TestNode } from "#node/testing/node.ts";
import { Chance } from "#test/random/settings.ts";
import { inject, pagesByKind } from "./repair/testing/faults.ts";
import { verifyDataDirectory } from "./verify.ts";

const id = (n: number) => new Uint8Array(32).fill(n);

test("verify accepts intact data, and reports corrupt, missing and unreferenced chunks", async () => {
  const directory = join(mkdtempSync(join(tmpdir(), "kiseki-verify-")), "data");
  const node = await TestNode.start();
  const client = await node.client("acme");
  for (const n of [1, 2, 3]) await client.call("chunkPut", { id: id(n) }, { body: [new Uint8Array(1_000).fill(n)] });
  const puts = [{ key: regionKey(5, 0), link: 0, chunks: [id(1), id(2)], value: new Uint8Array(10) }];
  await client.call("commit", { ns: "default", delta: makeDelta(1, { puts }) });
  await expect(verifyDataDirectory(node.dataDir, () => {})).rejects.toThrow("in use");
  client.abandon();
  await node.node.stop();
  cpSync(node.dataDir, directory, { recursive: true });
  await node.restart().catch(() => {});
  await node.stop();

  const lines: string[] = [];
  const verify = () => verifyDataDirectory(directory, (line) => lines.push(line));
  expect(await verify()).toEqual({ namespaces: 1, chunks: 3, damages: 0, unreferenced: 1 });
  const path = (n: number) => join(directory, "tenants/acme/chunks", id(n).toHex().slice(0, 2), id(n).toHex());
  const changed = readFileSync(path(1));
  changed[7] = 99;
  writeFileSync(path(1), changed);
  rmSync(path(2));
  expect(await verify()).toEqual({ namespaces: 1, chunks: 2, damages: 2, unreferenced: 1 });
  expect(lines).toEqual([
    `tenant acme: chunk ${id(1).toHex()} fails its checksum`,
    `tenant acme: chunk ${id(2).toHex()} is missing, but a record refers to it`,
  ]);
  await expect(verifyDataDirectory(join(directory, "none"), () => {})).rejects.toThrow("not a storage node's data directory");
  rmSync(directory, { recursive: true });
});

test("[CHECK-3] verify reports a namespace with a bad page, and one that does not open, and goes on", async () => {
  const directory = mkdtempSync(join(tmpdir(), "kiseki-verify-"));
  const shardOf = (name: string): string => join(directory, "tenants/acme/namespaces", name, "shard.db");
  new NodeDatabase(join(directory, "node.db")).close();
  for (const name of ["a", "b", "c"]) await makeShard(shardOf(name), newMark());
  inject(shardOf("a"), "zero", pagesByKind(shardOf("a")).get("counters leaf")?.[0] ?? 0, new Chance(1));
  inject(shardOf("b"), "zero", 1, new Chance(1));
  const lines: string[] = [];
  expect(await verifyDataDirectory(directory, (line) => lines.push(line))).toMatchObject({ namespaces: 3 });
  const withRemedy = lines.filter((line) => line.includes("kiseki serve --repair"));
  expect(withRemedy.map((line) => line.split(": ")[1])).toEqual(["namespace a", "namespace b"]);
  rmSync(directory, { recursive: true });
});
