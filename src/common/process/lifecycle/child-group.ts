/** Decides the process group of the children that access a mount for a command. */

let isDetaching = true;

/** Whether a child leaves the command's process group. By default it does, because `kiseki run` outlives signals to that group. */
export function detachesChildren(): boolean {
  return isDetaching;
}

/** Keeps later children in this process group. While an automounter expires a mount, the kernel blocks its path for all other groups. */
export function keepChildrenInGroup(): void {
  isDetaching = false;
}
