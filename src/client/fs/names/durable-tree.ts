/** The tree of a mount with -o dirsync or sync, see mount(8): a change of names survives a power failure when its call returns. */
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import type { SmallFiles } from "../read/small-files.ts";
import type { ShardClient } from "../shard/shard-client.ts";
import { Tree } from "./tree.ts";

export class DurableTree extends Tree {
  readonly #shard: ShardClient;

  constructor(namespace: NamespaceCache, sessionId: Uint8Array, smallFiles: SmallFiles) {
    super(namespace, sessionId, smallFiles);
    this.#shard = namespace.shard;
  }

  override make(...args: Parameters<Tree["make"]>): Promise<Inode> {
    return this.#durable(super.make(...args));
  }

  override link(...args: Parameters<Tree["link"]>): Promise<void> {
    return this.#durable(super.link(...args));
  }

  override rename(...args: Parameters<Tree["rename"]>): Promise<Inode | null> {
    return this.#durable(super.rename(...args));
  }

  override unlink(...args: Parameters<Tree["unlink"]>): Promise<Inode> {
    return this.#durable(super.unlink(...args));
  }

  override rmdir(...args: Parameters<Tree["rmdir"]>): Promise<Inode> {
    return this.#durable(super.rmdir(...args));
  }

  async #durable<T>(change: Promise<T>): Promise<T> {
    const result = await change;
    await this.#shard.sync();
    return result;
  }
}
