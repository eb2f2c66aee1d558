/** The memory and the descriptors that the main thread shares with one reader thread. reader-threads.ts has the rules. */
import type { OwnerOverride } from "../wire/attributes.ts";
import type { SharedInodes } from "../wire/known-inodes.ts";

/** The main thread's order to all readers of a group. */
export const Duty = { parked: 0, serving: 1, ended: 2 } as const;

export interface ReaderLink {
  /** The FUSE device. */
  readonly device: number;
  /** The socket that takes requests to the main thread. It becomes readable when the reader must end. */
  readonly socket: number;
  /** One word with a Duty. */
  readonly duty: Int32Array;
  /** The memory of this reader's RequestSlot. */
  readonly slot: SharedArrayBuffer;
  /** The memory of this reader's ReplyLog. */
  readonly log: SharedArrayBuffer;
  /** The address of RequestNotes.readerSpan. */
  readonly spanAddress: number;
  readonly knownInodes: SharedInodes;
  readonly rootIno: number;
  readonly owner: Omit<OwnerOverride, "shownIno">;
  /** Whether the main thread declines the first OPEN, after which the kernel sends none. */
  readonly skipsOpen: boolean;
  /** Whether the main thread must check the permissions of root. */
  readonly squashesRoot: boolean;
}
