/**
 * stat(2) of a file that other mounts are writing. As with Lustre's glimpse, they report their buffered changes instead of flushing them.
 * A report is encrypted for the file like a record, so the node only passes it on. Its plaintext:
 *
 *     isSet u8 | an inode record, with the end of the buffered writes as `size`, and the bytes that they add as `allocated`
 *
 * `isSet`: the mode, the owner and atime are buffered changes too.
 */
import { SharedRuns } from "#common/async/shared-runs.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { isLater } from "../posix/clock.ts";
import { maxOffset } from "../posix/offsets.ts";
import { type Attr, copyAttr, STAT_BLOCK_BYTES } from "../posix/vfs.ts";
import { decodeInode, encodeInode, type InodeAttributes, NO_REGIONS } from "../records/inode-record.ts";
import { setsAttributes } from "../records/pending-attributes.ts";
import type { RangeSession } from "./range-session.ts";

interface Report extends InodeAttributes {
  readonly isSet: boolean;
}

/** This mount's encrypted report. */
export function reportOf({ shard }: NamespaceCache, inode: Inode): Uint8Array {
  const { active, frozen, newBytes } = inode.content;
  const size = maxOffset(active.end, frozen?.end ?? 0);
  const record = encodeInode({ ...inode.merged(), size, allocated: newBytes, regionGenerations: NO_REGIONS });
  return shard.encryptReport(inode, Buffer.concat([Uint8Array.of(setsAttributes(inode.pending) ? 1 : 0), record]));
}

function withReport(attr: Attr, report: Report): Attr {
  const { mode, uid, gid, atimeSec, atimeNsec, mtimeSec, mtimeNsec, ctimeSec, ctimeNsec, isSet } = report;
  const blocks = attr.blocks + Math.ceil(report.allocated / STAT_BLOCK_BYTES);
  const size = maxOffset(attr.size, report.size);
  return {
    ...attr,
    size,
    // A writer counts an overwrite as new if it does not have the extents, and a running flush counts twice.
    blocks: Math.max(attr.blocks, Math.min(blocks, Math.ceil(Number(size) / STAT_BLOCK_BYTES))),
    ...(isSet && { mode, uid, gid, atimeSec, atimeNsec }),
    ...((isSet ||
      isLater(ctimeSec, ctimeNsec, attr.ctimeSec, attr.ctimeNsec) ||
      isLater(mtimeSec, mtimeNsec, attr.mtimeSec, attr.mtimeNsec)) && {
      mtimeSec,
      mtimeNsec,
    }),
    ...(isLater(ctimeSec, ctimeNsec, attr.ctimeSec, attr.ctimeNsec) && { ctimeSec, ctimeNsec }),
  };
}

export class Glimpses {
  readonly #namespace: NamespaceCache;
  readonly #session: RangeSession;
  readonly #runs = new SharedRuns<Inode, Attr | null>();

  constructor(namespace: NamespaceCache, session: RangeSession) {
    this.#namespace = namespace;
    this.#session = session;
  }

  /** Returns the attributes with other mounts' buffered changes, and also fetches the inode. null: the node is too old. @throws FsError */
  take(inode: Inode): Promise<Attr | null> {
    return this.#runs.join(inode, () => this.#take(inode));
  }

  async #take(inode: Inode): Promise<Attr | null> {
    const namespace = this.#namespace;
    const { shard } = namespace;
    for (;;) {
      await this.#session.declared();
      if (!this.#session.hasGlimpses) return null;
      const [{ truncates }, askedAt, fetch] = [inode.inKernel.attributes, namespace.order.now, shard.fetchAlong(inode, null, false)];
      const asking = this.#session.call("rangeGlimpse", { ns: shard.name, ino: inode.number });
      const response = await namespace.waits.watch("the size that other mounts have written", inode.ino, asking);
      if (response === null) continue;
      if (namespace.absorbFile(inode, fetch.open(response.file))) namespace.order.fetched(inode, askedAt);
      else await namespace.fetchAgain(inode.number);
      if (inode.inKernel.attributes.truncates !== truncates) continue;
      // With a lease, the writers have flushed since their reports.
      const reports = inode.isLeased ? [] : response.reports.map((report) => this.#decode(inode, report));
      inode.inKernel.attributes.noteGlimpse(reports.map(({ size }) => size).reduce(maxOffset, 0));
      if (reports.length === 0) return inode;
      const seen = reports.reduce(withReport, copyAttr(inode));
      inode.inKernel.attributes.holdTimes(seen, reports.length + 1);
      return seen;
    }
  }

  #decode(inode: Inode, encrypted: Uint8Array): Report {
    const plaintext = this.#namespace.shard.decryptReport(inode, encrypted);
    return { ...decodeInode(plaintext.subarray(1), inode.fileId), isSet: plaintext[0] === 1 };
  }
}
