/**
 * Exposes a node that applies a delta and reports a conflict. The inode's new version would look like another mount's change, so the
 * operation would be repeated for ever. Every encryption has its own nonce, so no honest node has the ciphertext of a refused delta.
 */
import type { Delta } from "#common/protocol/messages.ts";
import { inodeOfKey, isAttrKey } from "#common/protocol/model/record-keys.ts";

/** An entry is needed only until its operation has refetched the inode. At this many inodes, all entries are dropped. */
const INODES_MAX = 256;

export class RefusedAttributes {
  readonly #ciphertexts = new Map<number, Uint8Array>();

  /** Remembers the attributes with which a refused delta would have replaced those of existing inodes. */
  note({ checks, puts }: Pick<Delta, "checks" | "puts">): void {
    if (this.#ciphertexts.size >= INODES_MAX) this.#ciphertexts.clear();
    const existing = new Set(checks.flatMap((check) => (check.kind === "version" && isAttrKey(check.key) ? inodeOfKey(check.key) : [])));
    for (const { key, value } of puts)
      if (isAttrKey(key) && existing.has(inodeOfKey(key))) this.#ciphertexts.set(inodeOfKey(key), new Uint8Array(value));
  }

  /** Whether the node has refused these attributes. It is true only once, because the inode must stay usable. */
  take(ino: number, ciphertext: Uint8Array): boolean {
    const refused = this.#ciphertexts.get(ino);
    return refused !== undefined && Buffer.compare(refused, ciphertext) === 0 && this.#ciphertexts.delete(ino);
  }
}
