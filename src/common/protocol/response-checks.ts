/**
 * Checks that a response matches its request: inode, directory, range, order and limit. A node, or anyone who has its disk, can return any
 * record that the tenant ever encrypted. This file checks the properties that authentication cannot, for all callers.
 */
import { INO_MAX, KEY_EPOCHS_MAX, NAMESPACE_NAME_PATTERN, ROOT_INO } from "./limits.ts";
import type { InodeBundle, OpName, RequestOf, ResponseOf } from "./messages.ts";
import { NAME_HASH_BYTES } from "./model/record-keys.ts";
import { calledNow } from "./model/renamed-namespaces.ts";

type Checks = { [O in OpName]?: (request: RequestOf<O>, response: ResponseOf<O>) => string | null };

function bundleProblem(bundle: InodeBundle, ino: number): string | null {
  if (bundle.ino !== ino) return `asked for inode ${ino}, got inode ${bundle.ino}`;
  if (bundle.attr === null && bundle.region0 !== null) return `inode ${ino} does not exist but has extents`;
  return null;
}

function compare(a: Uint8Array, b: Uint8Array): number {
  return Buffer.compare(a, b);
}

const CHECKS: Checks = {
  keyList: (_request, { keys }) => {
    if (keys.length > KEY_EPOCHS_MAX) return `${keys.length} data keys`;
    for (const [i, { epoch }] of keys.entries())
      if (i > 0 && epoch <= (keys[i - 1]?.epoch ?? 0)) return "data keys out of order or duplicated";
    return null;
  },
  rdmaGet: ({ length }, { placed }) => (placed <= length ? null : `asked for ${length} bytes, placed ${placed}`),
  chunkReceipts: ({ receipts }, { areStored }) =>
    areStored.length === receipts.length ? null : `presented ${receipts.length} receipts, got ${areStored.length} results`,
  namespaceList: (_request, { names, renamed }) => {
    if (new Set(names).size !== names.length) return "a duplicate namespace";
    if (new Set(names.map((ns) => calledNow(renamed, ns))).size !== names.length) return "two namespaces with the same name";
    return names.every((name) => NAMESPACE_NAME_PATTERN.test(name)) ? null : "an invalid namespace name";
  },
  namespaceState: ({ ns }, { state }) => (state.name === ns ? null : `asked for namespace ${ns}, got ${state.name}`),
  snapshotCreate: ({ name }, { snapshot }) => (snapshot.name === name ? null : `asked for snapshot ${name}, got ${snapshot.name}`),
  snapshotExpire: ({ ids }, { keptBy }) =>
    keptBy.length === ids.length ? null : `named ${ids.length} snapshots, got ${keptBy.length} results`,
  snapshotList: (_request, { snapshots }) => {
    if (new Set(snapshots.map(({ name }) => name)).size !== snapshots.length) return "two snapshots with the same name";
    return snapshots.every(({ id }, i) => id > (snapshots[i - 1]?.id ?? 0)) ? null : "snapshots out of order or duplicated";
  },
  inoGrant: (request, { first, count }) => {
    if (count < 1 || count > request.count) return `asked for ${request.count} inode numbers, granted ${count}`;
    return first > ROOT_INO && first + count - 1 <= INO_MAX ? null : `granted inode numbers from ${first} on`;
  },
  namespaceCredit: ({ bytes }, { granted }) => (granted <= bytes ? null : `asked for a credit of ${bytes} bytes, granted ${granted}`),
  credit: ({ bytes }, { granted }) => (granted <= bytes ? null : `asked for a credit of ${bytes} bytes, granted ${granted}`),
  get: ({ keys }, { records }) => (records.length === keys.length ? null : `asked for ${keys.length} records, got ${records.length}`),
  inode: ({ ino }, { inode }) => bundleProblem(inode, ino),
  queueFetch: ({ ino, regions }, { inode, records }) => {
    if (records.length > regions.length) return `asked for ${regions.length} records at most, got ${records.length}`;
    return inode === null ? null : bundleProblem(inode, ino);
  },
  rangeLease: ({ ino }, { file }) => (file === undefined ? null : bundleProblem(file.inode, ino)),
  rangeGlimpse: ({ ino }, { file }) => bundleProblem(file.inode, ino),
  lookup: ({ want, leaseParent }, { dentry, inode, parentLeased }) => {
    if (parentLeased && !leaseParent) return "a lease that was not requested";
    if (dentry === null) return inode === null ? null : "an inode without its entry";
    if (inode === null) return null;
    if (inode.leased && !want.lease) return "a lease that was not requested";
    return bundleProblem(inode, dentry.link);
  },
  list: ({ after, limit, want, leaseDir }, { entries, more, dirLeased }) => {
    if (dirLeased && !leaseDir) return "a lease that was not requested";
    if (entries.length > limit) return `asked for ${limit} entries at most, got ${entries.length}`;
    if (more && entries.length === 0) return "an empty page that announces more entries";
    let last = after;
    for (const { hash, dentry, inode } of entries) {
      if (hash.length !== NAME_HASH_BYTES || compare(hash, last) <= 0) return "entries out of order or duplicated";
      last = hash;
      if (inode === null) continue;
      if (inode.leased && !want.lease) return "a lease that was not requested";
      const problem = bundleProblem(inode, dentry.link);
      if (problem !== null) return problem;
    }
    return null;
  },
  range: ({ from, to, limit }, { records, more }) => {
    if (records.length > limit) return `asked for ${limit} records at most, got ${records.length}`;
    if (more && records.length === 0) return "an empty page that announces more records";
    let last: Uint8Array | null = null;
    for (const { key } of records) {
      if (last === null ? compare(key, from) < 0 : compare(key, last) <= 0) return "records out of order or duplicated";
      if (to.length > 0 && compare(key, to) >= 0) return "a record outside the requested range";
      last = key;
    }
    return null;
  },
  commit: ({ delta }, response) => {
    if (!response.ok) {
      if (response.failed.length === 0) return "a rejected commit without a failed precondition";
      return response.failed.every((i) => i < delta.checks.length) ? null : "a failed precondition that the commit did not have";
    }
    if (response.counters.length !== delta.bumps.length) return `${delta.bumps.length} counters changed, got ${response.counters.length}`;
    const isWanted = (ino: number): boolean => delta.leases.includes(ino) || delta.bumps.some((bump) => bump.ino === ino);
    const isRequested = delta.wantsExclusive ? response.exclusive.every(isWanted) : response.exclusive.length === 0;
    return isRequested && response.leased.every((ino) => delta.leases.includes(ino)) ? null : "a lease that was not requested";
  },
  chunkGet: ({ offset }, { totalBytes }) => (totalBytes > offset ? null : `a chunk of ${totalBytes} bytes`),
};

/** Describes why a response is invalid, for the log; null if no problem is visible without the keys. */
export function responseProblem<O extends OpName>(op: O, request: RequestOf<O>, response: ResponseOf<O>): string | null {
  const check = CHECKS[op] as ((request: RequestOf<O>, response: ResponseOf<O>) => string | null) | undefined;
  return check === undefined ? null : check(request, response);
}

/** The inode that a request is about, for the log; null: none, or many. */
export function requestedInode<O extends OpName>(op: O, request: RequestOf<O>): number | null {
  const asked = request as { ino?: number; dir?: number };
  return op === "inode" || op === "queueFetch" ? (asked.ino ?? null) : op === "list" ? (asked.dir ?? null) : null;
}
