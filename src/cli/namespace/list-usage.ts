/** Implements `kiseki namespace list -l`. */
import { type NamespaceUsage, namespaceUsage } from "#client/admin/namespace-usage.ts";
import { parseAddresses } from "#common/config/syntax/address.ts";
import { createLogger } from "#common/log.ts";
import { MIB } from "#common/protocol/limits.ts";
import { withCredentials } from "../shared/connect/with-node.ts";
import { columns } from "../shared/output/columns.ts";
import { counted, humanBytes, humanCount } from "../shared/output/quantities.ts";
import { say } from "../shared/output/say.ts";
import { withOutput, writeOutput } from "../shared/output/stream-output.ts";
import type { ListNamespacesOptions } from "./options.ts";

/** The command transfers no chunk. */
const MEMORY_BYTES = 32 * MIB;

export async function listUsageCommand(options: ListNamespacesOptions): Promise<void> {
  const tool = { dataAddresses: parseAddresses(options.dataAddr) ?? [], log: createLogger("fatal"), memoryBytes: MEMORY_BYTES };
  const found = await withCredentials(options, (_node, credentials) => namespaceUsage({ ...tool, credentials }));
  const lines = options.json === true ? found.map((one) => JSON.stringify(one)) : tableOf(found);
  await withOutput(() => writeOutput(lines.map((line) => `${line}\n`).join("")));
  const unknown = found.filter(({ trash }) => trash.bytes === null).length;
  if (unknown > 0)
    say(`the trash of ${counted(unknown, "namespace")} is unreadable, or was not counted in time; kiseki quota on a mount counts it`);
}

function tableOf(found: readonly NamespaceUsage[]): string[] {
  const used = (value: number | null, text: (value: number) => string): string => (value === null ? "unknown" : text(value));
  const withLimit = (of: NamespaceUsage["bytes"], text: (value: number) => string): string[] => [
    used(of.used, text),
    of.limit === null ? "-" : text(of.limit),
  ];
  return columns([
    ["NAMESPACE", "BYTES", "LIMIT", "INODES", "LIMIT", "SNAPSHOTS", "IN SNAPSHOTS", "IN THE TRASH"],
    ...found.map(({ name, bytes, inodes, snapshots, trash, excludesSnapshots }) => [
      name,
      ...withLimit(bytes, humanBytes),
      ...withLimit(inodes, humanCount),
      used(snapshots.count, humanCount),
      used(snapshots.bytes, (value) => `${excludesSnapshots === true ? "plus " : ""}${humanBytes(value)}`),
      used(trash.bytes, humanBytes),
    ]),
  ]);
}
