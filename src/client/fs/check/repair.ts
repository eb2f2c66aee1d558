/** fsck's repairs. Each is one commit, conditional on the state that was found, and returns false if that has changed. */
import { dentryKey, inodeKey, inodeOfKey, inodePrefix } from "#common/protocol/model/record-keys.ts";
import { inodePut } from "../inodes/inode-change.ts";
import { dentryPut } from "../names/entries.ts";
import { now } from "../posix/clock.ts";
import { FileType, type InodeAttributes } from "../records/inode-record.ts";
import type { KeyedRecord } from "../rewrite/rewrite-tools.ts";
import type { Change } from "../shard/change.ts";
import { hashText } from "../shard/loaded.ts";
import type { CheckTools } from "./check-tools.ts";

async function commit({ shard }: CheckTools, change: Change): Promise<boolean> {
  return (await shard.commit({ ...change, durable: true })).ok;
}

export function putAttributes(tools: CheckTools, number: number, version: number, attributes: InodeAttributes): Promise<boolean> {
  return commit(tools, { checks: [{ kind: "version", key: inodeKey(number), version }], puts: [inodePut(number, attributes)] });
}

/** Deletes an inode's records. `version` 0: the inode has no attributes. */
export function dropInode(tools: CheckTools, number: number, version: number): Promise<boolean> {
  const key = inodeKey(number);
  return commit(tools, {
    checks: [version === 0 ? { kind: "absent", key } : { kind: "version", key, version }],
    deletePrefixes: [inodePrefix(number)],
  });
}

/** Removes a dangling entry. */
export function dropName(tools: CheckTools, { key, record }: KeyedRecord, hasDirectory: boolean): Promise<boolean> {
  const { sec, nsec } = now();
  return commit(tools, {
    checks: [{ kind: "version", key, version: record.version }],
    deletes: [key],
    bumps: hasDirectory ? [{ ino: inodeOfKey(key), links: 0, entries: -1, mtimeSec: sec, mtimeNsec: nsec }] : [],
  });
}

/** Adjusts a directory's counters, unless they have changed since. */
export function bumpCounters(
  tools: CheckTools,
  ino: number,
  bumps: number,
  { entries, links }: { entries: number; links: number },
): Promise<boolean> {
  return commit(tools, { checks: [{ kind: "bumps", ino, bumps }], bumps: [{ ino, links, entries, mtimeSec: 0, mtimeNsec: 0 }] });
}

/** Links an inode without a name into lost+found. */
export async function nameLost(tools: CheckTools, number: number, version: number, attributes: InodeAttributes): Promise<boolean> {
  const directory = await tools.lostDirectory();
  if (directory === null) return false;
  const name = `inode-${number}`;
  const hash = tools.shard.nameHash(directory.number, name);
  const key = dentryKey(directory.number, hash);
  const type = attributes.mode & FileType.MASK;
  const isDirectory = type === FileType.DIRECTORY;
  const { sec, nsec } = now();
  return await commit(tools, {
    checks: [
      { kind: "absent", key },
      { kind: "present", key: inodeKey(directory.number) },
      { kind: "version", key: inodeKey(number), version },
    ],
    puts: [
      dentryPut(directory, key, name, { number, fileId: attributes.fileId, type }),
      inodePut(number, { ...attributes, nlink: 1, nameSum: hashText(hash), parent: isDirectory ? directory.number : 0 }),
    ],
    bumps: [{ ino: directory.number, links: isDirectory ? 1 : 0, entries: 1, mtimeSec: sec, mtimeNsec: nsec }],
  });
}
