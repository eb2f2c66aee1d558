/**
 * fsck of one namespace: checks that every record decrypts, entries match their inodes, and counts are correct. It needs about 300 bytes of
 * memory per inode.
 *
 *   inode-scan.ts       the records of each inode, summarized in a SeenInode
 *   check-names.ts      directory entries, against those summaries; link counts follow here
 *   check-counters.ts   the node's directory counters
 *   check-chunks.ts     file content, as a separate pass
 *   repair.ts           the conditional commits that fix findings
 *
 * It runs concurrently with mounts. An inconsistency is therefore read again, and is reported only if its records have not changed.
 */
import { ROOT_INO } from "#common/protocol/limits.ts";
import {
  inodeKey,
  inodeOfKey,
  inodePrefix,
  KEY_KIND_DENTRY,
  KEY_KIND_INODE,
  KEY_KIND_ORPHAN,
  prefixEnd,
} from "#common/protocol/model/record-keys.ts";
import { FileType, NO_NAMES } from "../records/inode-record.ts";
import { type KeyedRecord, pages } from "../rewrite/rewrite-tools.ts";
import { checkCounters } from "./check-counters.ts";
import { NameCheck } from "./check-names.ts";
import { type CheckTools, forEach, getRecords } from "./check-tools.ts";
import { type InodeFaults, InodeScan } from "./inode-scan.ts";
import { dropInode, nameLost, putAttributes } from "./repair.ts";
import type { SeenInode, SeenInodes } from "./seen-inode.ts";

/** An inode that keeps changing is skipped after this many attempts, and left to its writer. */
const RECHECKS_MAX = 8;
const ORPHANS_END = KEY_KIND_ORPHAN + 1;

/** Calls `onRecord` for each inode and each name, and returns all inodes. @throws NodeError, TransportError, FsError */
export async function checkNamespace(tools: CheckTools, onRecord: () => void): Promise<SeenInodes> {
  const inodes: SeenInodes = new Map();
  await readInodes(tools, inodes, onRecord);
  const names = new NameCheck(tools, inodes);
  for await (const page of pages(tools, Uint8Array.of(KEY_KIND_DENTRY), Uint8Array.of(KEY_KIND_ORPHAN))) {
    for (const item of page) {
      names.add(item);
      onRecord();
    }
    await names.settle();
  }
  const open = new Set<number>();
  for await (const page of pages(tools, Uint8Array.of(KEY_KIND_ORPHAN), Uint8Array.of(ORPHANS_END)))
    for (const { record } of page) open.add(record.link);
  await forEach(inodes, tools.stop, ([number, seen]) => checkLinks(tools, number, seen, open.has(number)));
  await checkCounters(tools, inodes);
  return inodes;
}

async function readInodes(tools: CheckTools, inodes: SeenInodes, onRecord: () => void): Promise<void> {
  let scan: InodeScan | null = null;
  const end = async (): Promise<void> => {
    if (scan === null) return;
    const { number, version, attributes } = scan;
    inodes.set(number, {
      version,
      fileId: attributes?.fileId ?? null,
      isReadable: attributes !== null,
      type: (attributes?.mode ?? 0) & FileType.MASK,
      nlink: attributes?.nlink ?? 0,
      nameSum: attributes?.nameSum ?? "",
      names: 0,
      foundSum: NO_NAMES,
      entries: 0,
      subdirectories: 0,
    });
    if (scan.end() !== null) await recheck(tools, number);
    onRecord();
  };
  for await (const page of pages(tools, Uint8Array.of(KEY_KIND_INODE), Uint8Array.of(KEY_KIND_DENTRY))) {
    for (const item of page) {
      const number = inodeOfKey(item.key);
      if (scan?.number !== number) {
        await end();
        scan = new InodeScan(tools.keys, number);
      }
      scan.add(item);
    }
  }
  if (!tools.stop.aborted) await end();
}

/** Rescans one inode, because records from different responses may be from different times. */
async function recheck(tools: CheckTools, number: number): Promise<void> {
  const prefix = inodePrefix(number);
  for (let attempts = 0; attempts < RECHECKS_MAX && !tools.stop.aborted; attempts++) {
    const scan = new InodeScan(tools.keys, number);
    for await (const page of pages(tools, prefix, prefixEnd(prefix) as Uint8Array)) for (const item of page) scan.add(item);
    const faults = scan.end();
    if (faults === null) return;
    const [after] = await getRecords(tools, [inodeKey(number)]);
    if ((after?.version ?? 0) !== scan.version) continue;
    reportFaults(tools, scan, faults);
    return;
  }
}

function reportFaults(
  tools: CheckTools,
  { number, version, attributes }: InodeScan,
  { corruptions, allocated, isLeftover }: InodeFaults,
): void {
  for (const what of corruptions) tools.onFinding({ kind: "damaged", inode: number, what });
  if (allocated !== null && attributes !== null) {
    const repair = () => putAttributes(tools, number, version, { ...attributes, allocated });
    tools.onFinding({
      kind: "count",
      inode: number,
      what: `allocated size is ${attributes.allocated} bytes, should be ${allocated}`,
      repair,
    });
  }
  if (isLeftover) {
    tools.onFinding({
      kind: "leftover",
      inode: number,
      what: "inode has records but no attributes",
      repair: () => dropInode(tools, number, 0),
    });
  }
}

/** Checks an inode's link count and names. `isOpen`: the inode was deleted, and a mount has it open. */
async function checkLinks(tools: CheckTools, number: number, seen: SeenInode, isOpen: boolean): Promise<void> {
  const { version, isReadable, type, nlink, names, foundSum } = seen;
  if (!isReadable || (names === 0 && isOpen)) return;
  const isDirectory = type === FileType.DIRECTORY;
  const expected = number === ROOT_INO ? 0 : isDirectory ? 1 : nlink;
  if (names === expected && foundSum === seen.nameSum && (names > 0 || number === ROOT_INO)) return;
  const scan = new InodeScan(tools.keys, number);
  const key = inodeKey(number);
  const [record] = await getRecords(tools, [key]);
  // Each change of its names changes its attributes.
  if (record == null || record.version !== version) return;
  scan.add({ key, record } satisfies KeyedRecord);
  const { attributes } = scan;
  if (attributes === null) return;
  if (names === 0) {
    if (nlink === 0)
      tools.onFinding({
        kind: "leftover",
        inode: number,
        what: "deleted inode still uses space",
        repair: () => dropInode(tools, number, version),
      });
    else
      tools.onFinding({
        kind: "lost",
        inode: number,
        what: "inode has no directory entry",
        repair: () => nameLost(tools, number, version, attributes),
      });
    return;
  }
  if (isDirectory && names !== 1) {
    tools.onFinding({ kind: "damaged", inode: number, what: `directory has ${names} names, should have one` });
    return;
  }
  const what =
    names === expected ? "name checksum does not match the inode's directory entries" : `link count is ${nlink}, should be ${names}`;
  const repair = () => putAttributes(tools, number, version, { ...attributes, nlink: isDirectory ? nlink : names, nameSum: foundSum });
  tools.onFinding({ kind: "count", inode: number, what, repair });
}
