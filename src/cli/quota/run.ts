/** Implements `kiseki quota`. */

import { fetchQuota } from "#client/admin/quota.ts";
import { type Quota, quotaSchema } from "#client/control/mount-view.ts";
import { parseLocation } from "#client/sync/location.ts";
import { NO_NODE_GIVEN } from "#common/config/mount-options.ts";
import { withNode } from "../shared/connect/with-node.ts";
import { CommandChannel } from "../shared/mounts/command-channel.ts";
import { locate, mountedPath } from "../shared/mounts/mounted-path.ts";
import { askMount, chosenMount, isForeign } from "../shared/mounts/running-mounts.ts";
import type { NodeOptions } from "../shared/options/node-options.ts";
import { columns, type Row } from "../shared/output/columns.ts";
import { humanBytes, humanCount, humanShare } from "../shared/output/quantities.ts";
import { namesLocation } from "../shared/places/syntax.ts";
import { UsageError } from "../shared/usage-error.ts";
import { withTarget } from "../snapshot/target.ts";

interface QuotaOptions extends Partial<NodeOptions> {
  readonly json?: boolean;
}

/** @throws CommandError, TransportError, NodeError */
export async function quota(mountpoint: string | undefined, options: QuotaOptions): Promise<void> {
  const told = await ask(mountpoint, options);
  process.stdout.write(options.json === true ? `${JSON.stringify(told)}\n` : `${tableOf(told).join("\n")}\n`);
}

async function ask(mountpoint: string | undefined, { dataAddr, ...options }: QuotaOptions): Promise<Quota> {
  if (mountpoint !== undefined && namesLocation(mountpoint)) {
    if (dataAddr === undefined) throw new UsageError(NO_NODE_GIVEN);
    return await withTarget(parseLocation(mountpoint), { ...options, dataAddr }, ({ node, credentials }) =>
      fetchQuota(node, credentials.tenant),
    );
  }
  const located = mountpoint === undefined ? null : locate(mountpoint, { follow: true });
  if (located !== null && isForeign(located)) {
    using channel = new CommandChannel(mountedPath(located.path));
    return channel.send({ command: "quota" }, quotaSchema);
  }
  if (mountpoint !== undefined) return await askMount(chosenMount(mountpoint), (client) => client.quota());
  if (dataAddr === undefined) throw new UsageError("give a mountpoint, or --data-addr HOST:PORT with --credentials FILE");
  return await withNode({ ...options, dataAddr }, fetchQuota);
}

function tableOf({ tenant, bytes, inodes, namespaces, snapshots, trash, unreachable, perNamespace = [] }: Quota): string[] {
  const row = (name: string, { used, limit }: Quota["bytes"], text: (value: number) => string): Row => [
    name,
    text(used),
    limit === null ? "no limit" : text(limit),
    limit === null ? "-" : humanShare(used, limit),
  ];
  const partRows = (where: string, retained: Quota["snapshots"]): Row[] =>
    retained === undefined ? [] : [[`  ${where}`, retained.bytes === null ? "counting" : humanBytes(retained.bytes), "-", "-"]];
  // A tenant can have a namespace for each user, so a list of several omits their rows of 0 B.
  const usedPartRows: typeof partRows = (where, retained) =>
    perNamespace.length > 1 && retained?.bytes === 0 ? [] : partRows(where, retained);
  const unreachableRows = (value: number | undefined, text: (value: number) => string): Row[] =>
    value === undefined || value === 0 ? [] : [["  for unreachable mounts", text(value), "-", "-"]];
  const trashOf = (name: string): Quota["snapshots"] => trash?.perNamespace.find(({ namespace }) => namespace === name);
  return columns([
    [`tenant ${tenant}`, "USED", "LIMIT", "SHARE"],
    row("bytes", bytes, humanBytes),
    ...partRows("in snapshots", snapshots),
    ...partRows("in the trash", trash),
    ...unreachableRows(unreachable?.bytes, humanBytes),
    row("files and directories", inodes, humanCount),
    ...unreachableRows(unreachable?.inodes, humanCount),
    row("namespaces", namespaces, humanCount),
    ...perNamespace.flatMap((of): Row[] => [
      ...(of.bytes === null
        ? []
        : [
            row(`${of.namespace}: bytes`, of.bytes, humanBytes),
            ...usedPartRows(of.excludesSnapshots === true ? "plus snapshots" : "in snapshots", of.snapshots),
            ...usedPartRows("in the trash", trashOf(of.namespace)),
            ...unreachableRows(of.unreachable?.bytes, humanBytes),
          ]),
      row(`${of.namespace}: files and directories`, of.inodes, humanCount),
      ...unreachableRows(of.unreachable?.inodes, humanCount),
    ]),
  ]);
}
