/** The parsed options of `kiseki umount`. */

/** The options of an unmount, as in umount(8). */
export interface UmountOptions {
  /** Detach now, and end the mount when its last file is closed. */
  readonly lazy?: boolean;
  /** End the mount for all that still have it: other mount namespaces, bind mounts and open files. */
  readonly disconnect?: boolean;
  /** Repeat a failed flush, instead of refusing to unmount. */
  readonly wait?: boolean;
  /** Do not flush. Unflushed data is lost. */
  readonly force?: boolean;
  readonly json?: boolean;
}
