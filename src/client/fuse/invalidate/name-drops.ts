/**
 * Drops names from the kernel's cache for a wipe. That needs their directory's lock, which a call holds while it waits for the node. A
 * notification that waited for the lock would hold up the names of all other directories. Later lookups in its directory would queue behind
 * it, where no signal ends them. So such names are dropped after the call's reply.
 */
import type { Name } from "#client/fs/posix/vfs.ts";
import { countingExpiry } from "#common/metrics/expired-waits.ts";
import type { EndName } from "./dentry-tracker.ts";

/** How long a wipe waits for such a call. With -o hard, the call lasts as long as the outage. */
const LOCKED_DIRECTORY_MS = 2_000;

export class NameDrops {
  /** Resolves when the calls that may hold a directory's lock now have had their replies. null: there is no such call. */
  repliesIn: (directory: number) => Promise<unknown> | null = () => null;
  readonly #drop: EndName;
  readonly #deferred = new Map<number, { readonly names: Set<Name>; readonly waited: Promise<unknown> }>();

  constructor(drop: EndName) {
    this.#drop = drop;
  }

  /** Resolves when the kernel has dropped the name, or its directory has stayed locked for LOCKED_DIRECTORY_MS. */
  async drop(directory: number, name: Name): Promise<void> {
    let deferred = this.#deferred.get(directory);
    if (deferred === undefined) {
      const replies = this.repliesIn(directory);
      if (replies === null) return void (await this.#drop(directory, name));
      const names = new Set<Name>();
      deferred = { names, waited: countingExpiry("locked_directory", this.#dropAfter(replies, directory, names), LOCKED_DIRECTORY_MS) };
      this.#deferred.set(directory, deferred);
    }
    deferred.names.add(name);
    await deferred.waited;
  }

  async #dropAfter(replies: Promise<unknown>, directory: number, names: ReadonlySet<Name>): Promise<void> {
    await replies;
    this.#deferred.delete(directory);
    await Promise.all([...names].map((name) => this.#drop(directory, name)));
  }
}
