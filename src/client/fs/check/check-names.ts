/** Checks that each directory entry decrypts and refers to its original inode. */
import { IntegrityError } from "#client/crypto/integrity-error.ts";
import { openRecord } from "#client/crypto/record-seal.ts";
import { inodeKey, inodeOfKey, NAME_HASH_BYTES } from "#common/protocol/model/record-keys.ts";
import { decodeDentry, FileType, RecordFormatError } from "../records/inode-record.ts";
import type { KeyedRecord } from "../rewrite/rewrite-tools.ts";
import { hashText } from "../shard/loaded.ts";
import { type CheckTools, forEach, getRecords } from "./check-tools.ts";
import { dropName } from "./repair.ts";
import { countName, type SeenInode, type SeenInodes } from "./seen-inode.ts";

export class NameCheck {
  readonly #tools: CheckTools;
  readonly #inodes: SeenInodes;
  /** The inconsistent entries of the current page. */
  #suspects: KeyedRecord[] = [];

  constructor(tools: CheckTools, inodes: SeenInodes) {
    this.#tools = tools;
    this.#inodes = inodes;
  }

  add(item: KeyedRecord): void {
    const directory = this.#inodes.get(inodeOfKey(item.key));
    const target = this.#inodes.get(item.record.link);
    if (directory !== undefined) {
      directory.entries++;
      if (target?.type === FileType.DIRECTORY) directory.subdirectories++;
    }
    if (target !== undefined) countName(target, hashText(item.key.subarray(item.key.length - NAME_HASH_BYTES)));
    if (this.#faultOf(item, directory, target) !== null) this.#suspects.push(item);
  }

  /** The fault, as text that follows "an entry ..."; null if there is none. */
  #faultOf({ key, record }: KeyedRecord, directory: SeenInode | undefined, target: SeenInode | undefined): string | null {
    if (directory === undefined) return "belongs to a missing directory";
    if (target === undefined || target.version === 0) return "refers to a missing inode";
    // Entries are bound to their directory's file id. If that is lost, nothing more can be checked.
    if (directory.fileId === null) return null;
    try {
      const { fileId, type } = decodeDentry(openRecord(this.#tools.keys, key, record.link, directory.fileId, record.value));
      target.fileId ??= fileId;
      return target.fileId === fileId && (!target.isReadable || target.type === type) ? null : "does not match its inode's file id or type";
    } catch (error) {
      if (!(error instanceof IntegrityError || error instanceof RecordFormatError)) throw error;
      return "has a corrupt name";
    }
  }

  /** Rechecks the inconsistent entries, which may be newer than the inode scan, or deleted. */
  async settle(): Promise<void> {
    const suspects = this.#suspects;
    this.#suspects = [];
    await forEach(suspects, this.#tools.stop, (item) => this.#recheck(item));
  }

  async #recheck(item: KeyedRecord): Promise<void> {
    const directory = inodeOfKey(item.key);
    const { link, version } = item.record;
    const [entry, ...records] = await getRecords(this.#tools, [item.key, inodeKey(directory), inodeKey(link)]);
    if (entry?.version !== version) return;
    const [seenDirectory, seenTarget] = [this.#inodes.get(directory), this.#inodes.get(link)];
    // An inode has changed since the scan, so the client that changed it could read it.
    if (records[0]?.version !== seenDirectory?.version || records[1]?.version !== (seenTarget?.version || undefined)) return;
    const fault = this.#faultOf(item, seenDirectory, seenTarget);
    if (fault === null) return;
    const isStray = seenDirectory === undefined || seenTarget === undefined || seenTarget.version === 0;
    const finding = { inode: directory, what: `an entry ${fault}` };
    if (isStray)
      this.#tools.onFinding({ kind: "dangling", ...finding, repair: () => dropName(this.#tools, item, seenDirectory !== undefined) });
    else this.#tools.onFinding({ kind: "damaged", ...finding });
  }
}
