/**
 * Keeps a backup from being pruned while a restore reads it. The restore holds one of its files, and then looks for the manifest. Pruning
 * removes the manifest, and then looks for a hold. So at least one of them sees the other.
 */
import { messageOf } from "#common/message-of.ts";
import { NODE_DATABASE, pointPath, removePoint } from "./point.ts";
import type { BackupStore } from "./store.ts";

/** @throws Error, one line, if the backup was pruned */
export async function requirePoint(store: BackupStore, name: string): Promise<void> {
  if ((await store.get(pointPath(name))) === null)
    throw new Error(`backup ${name} was pruned while it was being read; choose another with --backup NAME (see --list)`);
}

/** Read-only credentials can take no hold, and must still restore. @throws Error, one line, if the backup was pruned */
export async function holdPoint(store: BackupStore, name: string, warn: (line: string) => void): Promise<AsyncDisposable> {
  await using held = new AsyncDisposableStack();
  try {
    held.use(await store.hold(pointPath(name, NODE_DATABASE)));
  } catch (error) {
    warn(`warning: backup ${name} cannot be protected from pruning (${messageOf(error)}); run no backup to this place meanwhile`);
  }
  await requirePoint(store, name);
  return held.move();
}

/** Deletes a backup. Returns false if a restore holds the backup, which then stays. */
export async function removeUnlessHeld(store: BackupStore, name: string): Promise<boolean> {
  const isHeld = (): Promise<boolean> => store.isHeld(pointPath(name, NODE_DATABASE));
  if (await isHeld()) return false;
  const manifest = await store.get(pointPath(name));
  await store.remove(pointPath(name));
  if (manifest !== null && (await isHeld())) {
    await store.put(pointPath(name), manifest);
    return false;
  }
  await removePoint(store, name);
  return true;
}
