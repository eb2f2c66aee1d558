/** Finds the namespaces that were deleted permanently while this client had cached some of their data. A node does not announce that. */
import { NodeError } from "#common/protocol/errors.ts";
import { namespaceOf } from "#common/protocol/model/snapshots.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";

/** Bounds the requests of one check. The namespaces take turns. */
const IDS_PER_CHECK = 8;

export interface DeletedNamespacesOptions {
  readonly node: Pick<NodeClient, "call" | "connected" | "knownStore">;
  /** A grant cannot ask whether a deleted namespace can still be restored. Its listing omits a later namespace of the same name. */
  readonly isGrant: boolean;
  readonly nameOf: (ns: string) => string;
  /** Whether the pool may have data of the namespace. */
  readonly isOnDisk: (ns: string) => boolean;
  /** Wipes a namespace's cached data. If it rejects, the next check calls it again. */
  readonly wipe: (ns: string) => Promise<void>;
}

/** The placeholder for a namespace id that is not known. */
const UNKNOWN = "unknown";
const DELETED = "deleted";

export class DeletedNamespaces {
  readonly #options: DeletedNamespacesOptions;
  /**
   * The ids of the used namespaces, by original name. An id tells a namespace from a later one of that name. The one checked longest ago
   * comes first.
   */
  readonly #used = new Map<string, string>();
  #isChecking = false;

  constructor(options: DeletedNamespacesOptions) {
    this.#options = options;
  }

  /** Adds a snapshot's or a dataset's namespace. The node client already knows those that are mounted. */
  watch(address: string): void {
    const ns = namespaceOf(address);
    this.#addKnown();
    if (this.#used.has(ns)) return;
    this.#used.set(ns, UNKNOWN);
    // The node client remembers the response.
    if (this.#options.node.connected) this.#currentId(ns).catch(() => undefined);
  }

  #addKnown(): void {
    for (const [address, id] of Object.entries(this.#options.node.knownStore?.ids ?? {}))
      if ((this.#used.get(namespaceOf(address)) ?? UNKNOWN) === UNKNOWN) this.#used.set(namespaceOf(address), id);
  }

  /** `list` asks the node for the existing namespaces. @throws the errors of requests and wipes */
  async check(list: () => Promise<readonly { ns: string }[]>): Promise<void> {
    if (this.#isChecking) return;
    this.#isChecking = true;
    try {
      // Before the listing, which would lack a namespace that is created meanwhile.
      this.#addKnown();
      await this.#compare([...this.#used], new Set((await list()).map(({ ns }) => namespaceOf(ns))));
    } finally {
      this.#isChecking = false;
    }
  }

  async #compare(used: readonly [ns: string, id: string][], existing: ReadonlySet<string>): Promise<void> {
    const { isOnDisk, nameOf, wipe } = this.#options;
    let restorable: string[] | undefined;
    let asked = 0;
    for (const [ns, known] of used) {
      if (existing.has(ns) && (!isOnDisk(ns) || ++asked > IDS_PER_CHECK)) continue;
      this.#used.delete(ns);
      this.#used.set(ns, known);
      const id = existing.has(ns) ? await this.#currentId(ns) : DELETED;
      if (id === UNKNOWN) continue;
      // A fetch that was in flight during a wipe can bring data back.
      if (id === DELETED ? known !== DELETED || isOnDisk(ns) : ![id, UNKNOWN, DELETED].includes(known)) {
        restorable ??= await this.#restorable();
        if (restorable.includes(nameOf(ns))) continue;
        await wipe(ns);
      }
      this.#used.set(ns, id);
    }
  }

  async #currentId(ns: string): Promise<string> {
    const { node, isGrant } = this.#options;
    try {
      return isGrant ? UNKNOWN : (await node.call("namespaceState", { ns })).response.state.id.toHex();
    } catch (error) {
      // One corrupt shard must not end the check of the others.
      if (error instanceof NodeError) return UNKNOWN;
      throw error;
    }
  }

  async #restorable(): Promise<string[]> {
    const { node, isGrant } = this.#options;
    return isGrant ? [] : (await node.call("namespaceRetired", {})).response.retired.map(({ name }) => name);
  }
}
