/** Checks the node's directory counters: entries and subdirectories. */
import { IntegrityError } from "#client/crypto/integrity-error.ts";
import { openRecord } from "#client/crypto/record-seal.ts";
import type { Counters } from "#common/protocol/messages.ts";
import { dentryPrefix, prefixEnd } from "#common/protocol/model/record-keys.ts";
import { decodeDentry, FileType, RecordFormatError } from "../records/inode-record.ts";
import { type KeyedRecord, pages } from "../rewrite/rewrite-tools.ts";
import { type CheckTools, forEach } from "./check-tools.ts";
import { bumpCounters } from "./repair.ts";
import type { SeenInode, SeenInodes } from "./seen-inode.ts";

/** A directory that keeps changing is skipped after this many attempts. */
const RECHECKS_MAX = 8;

export async function checkCounters(tools: CheckTools, inodes: SeenInodes): Promise<void> {
  await forEach(inodes, tools.stop, async ([number, seen]) => {
    if (seen.type !== FileType.DIRECTORY) return;
    const counters = await countersOf(tools, number);
    if (counters === null || (counters.entries === seen.entries && counters.links === seen.subdirectories)) return;
    await recheck(tools, inodes, number, seen);
  });
}

/** A directory's counters, or null if the directory is gone. */
async function countersOf({ calls, shard }: CheckTools, ino: number): Promise<Counters | null> {
  const { response } = await calls.call("inode", { ns: shard.name, ino, want: { lease: false, region0MaxBytes: 0 } });
  if (response.inode.attr === null) return null;
  return response.inode.counters ?? { links: 0, entries: 0, mtimeSec: 0, mtimeNsec: 0, bumps: 0 };
}

async function recheck(tools: CheckTools, inodes: SeenInodes, number: number, seen: SeenInode): Promise<void> {
  const prefix = dentryPrefix(number);
  let before = await countersOf(tools, number);
  for (let attempts = 0; before !== null && attempts < RECHECKS_MAX && !tools.stop.aborted; attempts++) {
    const found = { entries: 0, links: 0 };
    for await (const page of pages(tools, prefix, prefixEnd(prefix) as Uint8Array)) {
      for (const item of page) {
        found.entries++;
        if (isDirectory(tools, inodes, seen, item)) found.links++;
      }
    }
    const after = await countersOf(tools, number);
    if (after === null || (after.entries === found.entries && after.links === found.links)) return;
    if (after.bumps === before.bumps) {
      const what = `the node counts ${after.entries} entries and ${after.links} directories in it, and there are ${found.entries} and ${found.links}`;
      const change = { entries: found.entries - after.entries, links: found.links - after.links };
      tools.onFinding({ kind: "count", inode: number, what, repair: () => bumpCounters(tools, number, after.bumps, change) });
      return;
    }
    before = after;
  }
}

function isDirectory({ keys }: CheckTools, inodes: SeenInodes, directory: SeenInode, { key, record }: KeyedRecord): boolean {
  const known = inodes.get(record.link);
  if (known?.isReadable === true || directory.fileId === null) return known?.type === FileType.DIRECTORY;
  try {
    return decodeDentry(openRecord(keys, key, record.link, directory.fileId, record.value)).type === FileType.DIRECTORY;
  } catch (error) {
    if (!(error instanceof IntegrityError || error instanceof RecordFormatError)) throw error;
    return false;
  }
}
