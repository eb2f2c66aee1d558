import { maxOffset } from "../posix/offsets.ts";
import type { InodeAttributes } from "../records/inode-record.ts";
import type { FileContent } from "./file-content.ts";

/** Whether another mount has moved the file's end under appends that readers see. They would hide its bytes, or follow a gap of zeros. */
export function isDisplaced({ stored, content }: { readonly stored: InodeAttributes; readonly content: FileContent }): boolean {
  const from = content.appendedFrom;
  return from !== null && stored.size !== from && !content.isHidden && maxOffset(stored.size, content.endBelow(from)) !== from;
}
