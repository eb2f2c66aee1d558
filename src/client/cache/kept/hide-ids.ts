/** A kept pool's id is a secret, and the paths in a disk's errors contain it. */

const ID_IN_PATH = /(?<=\/)[0-9a-f]{32}(?![0-9a-f])/g;

/** Removes the ids from a message that other users can see. */
export function withoutPoolIds(message: string): string {
  return message.replaceAll(ID_IN_PATH, "...");
}
