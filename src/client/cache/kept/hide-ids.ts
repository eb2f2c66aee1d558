/** A kept pool's id is a secret, and the paths in a disk's errors contain it. */

const ID_IN_PATH = /(?<=\/)[0-9a-f]{24}(?=[0-9a-f]{8}(?![0-9a-f]))/g;

/** Shortens the ids in a message for other users. The last digits stay, so that an administrator can find the pool. */
export function withoutPoolIds(message: string): string {
  return message.replaceAll(ID_IN_PATH, "...");
}
