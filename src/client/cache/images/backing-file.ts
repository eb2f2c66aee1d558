/**
 * Interfaces to images: local files that hold a whole staged file, which the kernel can read directly (FUSE passthrough). ImageFile
 * (image-file.ts) implements BackingFile.
 */

/**
 * One version of a file, in a local file of exactly its size. Each image has exactly one such object, because the kernel accepts one
 * backing file for an inode at a time.
 */
export interface BackingFile {
  readonly path: string;
  /** The file's size. */
  readonly bytes: number;
  /**
   * Keeps the image from being changed, zeroed or deleted until the matching release().
   * @returns a new read-only descriptor, which the caller closes (before or after release)
   * @throws if the image cannot be opened. Nothing is acquired then
   */
  acquire(): number;
  /** acquire() without a descriptor, for an image that the kernel already reads. */
  retain(): void;
  release(): void;
}

/** Looks up the images of staged files. */
export interface StagedImages {
  /**
   * Called at each read-only open of a regular file, so it does no I/O for small files.
   * @param ino the inode number within its namespace, not the mount's @param version the node's version of the inode record
   * @returns null if the file has no image
   */
  imageOf(namespace: string, ino: number, version: number, bytes: number): BackingFile | null;
}
