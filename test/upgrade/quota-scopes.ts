/** The scopes of quotas after an upgrade from 0.5.0, and through a rollback to the last release, for a single node and for a cluster. */

import { expect } from "bun:test";
import { randomBytes } from "node:crypto";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { AccessMode } from "#csi/grpc/csi_pb.ts";
import { adminJson, asAdmin, TestController } from "../csi/support/controller.ts";
import { until } from "../support/deadline.ts";
import { KISEKI, runOk, type TestNode, tempDirectory } from "../support/harness.ts";
import { releaseBinary } from "../support/releases.ts";

const MIB = 2 ** 20;
/** As in the archives of volumes. */
const FILE_BYTES = MIB / 4;
/** An ordinary namespace whose name has the form of a volume's. */
const LOOKALIKE = "plain.csi-01234567-abcdef";

/** Leaves a file that only a snapshot keeps. */
async function fillSnapshot(node: TestNode, name: string): Promise<void> {
  const source = tempDirectory();
  writeFileSync(join(source, "file"), randomBytes(FILE_BYTES));
  await asAdmin(node, "sync", source, `kiseki://${name}`);
  await asAdmin(node, "snapshot", "create", `kiseki://${name}`, "v1");
  writeFileSync(join(source, "file"), "");
  await asAdmin(node, "sync", source, `kiseki://${name}`);
}

async function createVolume(node: TestNode, binary: string, name: string): Promise<void> {
  const controller = await TestController.start(node, { binary });
  const volumeCapabilities = [{ mount: {}, accessMode: { mode: AccessMode.MULTI_NODE_MULTI_WRITER } }];
  await controller.csi.createVolume({ name, volumeCapabilities, capacityRange: { requiredBytes: BigInt(64 * MIB) } });
  await controller.stop("SIGTERM");
  await fillSnapshot(node, name);
}

/** For each namespace: whether its quota is shown to exclude snapshots, and the number of charged files. */
async function charges(node: TestNode): Promise<Record<string, [boolean, number]>> {
  const [quota] = await adminJson(node, "quota");
  const quotas: { namespace: string; excludesSnapshots?: boolean; bytes: { used: number } }[] = quota.perNamespace;
  return Object.fromEntries(quotas.map((of) => [of.namespace, [of.excludesSnapshots === true, Math.round(of.bytes.used / FILE_BYTES)]]));
}

/** As "NAME SCOPE", with the names up to their first dot. */
function storedScopes(dataDir: string): string {
  const path = join(dataDir, "quota-scopes.json");
  const entries = Object.entries(existsSync(path) ? JSON.parse(readFileSync(path, "utf8")).t : {});
  return entries
    .map(([ns, scope]) => `${ns.split(".")[0]} ${scope}`)
    .sort()
    .join(", ");
}

/** The nodes serve an archive of volumes. `backupOptions`: further ones of kiseki backup. */
export async function checkQuotaScopes(nodes: readonly TestNode[], backupOptions: readonly string[] = []): Promise<void> {
  const [node] = nodes;
  const released = await releaseBinary();
  const switchTo = async (binary: string, check: () => Promise<void>): Promise<void> => {
    for (const one of nodes) {
      await one.stop();
      one.binary = binary;
      await one.restart();
      await check();
    }
  };
  const limit = (name: string, bytes: string) =>
    runOk(KISEKI, ["tenant", "limit", "t", "--data-dir", node.dataDir, "--namespace", name, "--bytes", bytes]);
  expect(await charges(node)).toEqual({ before: [true, 0] });

  await createVolume(node, released, "old");
  await createVolume(node, KISEKI, "new");
  await asAdmin(node, "namespace", "create", LOOKALIKE);
  await fillSnapshot(node, LOOKALIKE);
  await limit(LOOKALIKE, "1G");
  for (const bytes of ["none", "1G"]) await limit("before", bytes);
  const volumes = { before: [true, 0], old: [true, 0], new: [true, 0] };
  const expectAll = async (): Promise<void> => expect(await charges(node)).toEqual({ ...volumes, [LOOKALIKE]: [false, 1] });
  await expectAll();
  const stored = "before live, new live, old live, plain all";
  await until(() => nodes.every(({ dataDir }) => storedScopes(dataDir) === stored), "the scopes on every node");

  const [backup, restored] = [tempDirectory(), tempDirectory()];
  await runOk(KISEKI, ["backup", "--data-dir", node.dataDir, "--to", backup, ...backupOptions]);
  await runOk(KISEKI, ["restore", "--from", backup, "--data-dir", restored, "--ca", node.dataDir]);
  expect(storedScopes(restored)).toBe(stored);

  for (const binary of [released, KISEKI]) await switchTo(binary, async () => expect(await charges(node)).toMatchObject(volumes));
  await expectAll();
}
