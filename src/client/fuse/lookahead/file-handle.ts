/** The struct file_handle of a FUSE inode, as fuse_encode_fh in the kernel's fs/fuse/inode.c builds it. */

/** linux/exportfs.h */
const FILEID_INO64_GEN = 0x81;
const HEADER_BYTES = 8;
export const FILE_HANDLE_BYTES = 20;
const TWO_TO_32 = 2 ** 32;

export function fileHandleOf(nodeId: number, generation: number): Uint8Array {
  const words = Uint32Array.of(
    FILE_HANDLE_BYTES - HEADER_BYTES,
    FILEID_INO64_GEN,
    Math.floor(nodeId / TWO_TO_32),
    nodeId % TWO_TO_32,
    generation,
  );
  return new Uint8Array(words.buffer);
}
