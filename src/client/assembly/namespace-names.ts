/**
 * The client's view of namespace names. A namespace can be renamed while in use, so requests and caches identify it by its original name
 * (`ns`). Only users see the current name.
 */

import { readFileSync } from "node:fs";
import { join } from "node:path";
import { saveLatest } from "#client/cache/pool/save-latest.ts";
import type { KeyRing } from "#client/crypto/key-ring.ts";
import { requireSealed } from "#client/crypto/renamed-namespaces.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { RenamedNamespaces, RequestOf, ResponseOf } from "#common/protocol/messages.ts";
import { namespaceOf, snapshotAddress } from "#common/protocol/model/snapshots.ts";

/** The file in the pool that stores the renames, for a mount that adopts the pool without a node. */
const NAMES_FILE = "names.json";

/** The required part of NodeClient, or of a wrapper of it. */
export interface NamingNode {
  call(op: "namespaceList", request: RequestOf<"namespaceList">): Promise<{ response: ResponseOf<"namespaceList"> }>;
}

export interface NamedNamespace {
  readonly ns: string;
  readonly name: string;
}

export class NamespaceNames {
  readonly #keys: KeyRing;
  readonly #poolPath: string | null;
  #version = 0;
  /** Original names of the namespaces in the node's last listing; null: there has been none. */
  #there: readonly string[] | null = null;
  /** Original name to current name, for renamed namespaces. */
  #called: ReadonlyMap<string, string> = new Map();

  /** `poolPath`: the pool that stores the names, or null. */
  constructor(keys: KeyRing, poolPath: string | null) {
    this.#keys = keys;
    this.#poolPath = poolPath;
    // A grant has no key for the table of renames. It keeps the names that it was issued with.
    if (keys.grant !== undefined) this.#called = new Map(keys.grant.namespaces.map(({ ns, name }) => [this.#addressOf(ns), name]));
    else if (poolPath !== null) this.#recall(join(poolPath, NAMES_FILE));
  }

  /** Lists the existing namespaces. @throws IntegrityError if the node has altered their names; the errors of the call */
  async list(node: NamingNode): Promise<NamedNamespace[]> {
    const { names, renamed } = (await node.call("namespaceList", {})).response;
    // Responses can arrive out of order. Undoing a rename gives a higher version, never null again.
    if (this.#keys.grant === undefined && renamed !== null && renamed.version > this.#version) {
      this.#take(renamed);
      this.#remember(renamed);
    }
    // A renewed grant may reach more namespaces than the client has keys for.
    const granted = this.#keys.grant?.namespaces;
    this.#there = names.filter((ns) => granted?.some((entry) => entry.ns === ns) ?? true).map((ns) => this.#addressOf(ns));
    return this.#there.map((ns) => ({ ns, name: this.nameOf(ns) }));
  }

  get lastListed(): readonly string[] | null {
    return this.#there;
  }

  /** Whether a listing would name this namespace or snapshot address, if its namespace exists. */
  isListable(address: string): boolean {
    return this.#addressOf(namespaceOf(address)) === address;
  }

  /** A grant of one snapshot shows it in place of the namespace. */
  #addressOf(ns: string): string {
    const snapshot = this.#keys.grant?.namespaces.find((entry) => entry.ns === ns)?.snapshot ?? null;
    return snapshot === null ? ns : snapshotAddress(ns, snapshot.id);
  }

  nameOf(ns: string): string {
    return this.#called.get(ns) ?? ns;
  }

  /** Maps a current name to the original one, whether or not it exists. @throws NodeError "not_found" for a former name */
  find(name: string): string {
    // Without a listing from a node, use the stored renames, which include deleted namespaces.
    const known = this.#there !== null && this.#there.length > 0 ? this.#there : [...this.#called.keys()];
    const found = known.find((ns) => this.nameOf(ns) === name);
    if (found !== undefined) return found;
    const other = this.#called.get(name);
    if (other !== undefined) throw new NodeError("not_found", `no namespace ${name}: it was renamed, and is called ${other} now`);
    return name;
  }

  #take(renamed: RenamedNamespaces): void {
    requireSealed(this.#keys, renamed);
    this.#version = renamed.version;
    this.#called = new Map(renamed.names.map(({ ns, name }) => [ns, name]));
  }

  #recall(path: string): void {
    try {
      const { version, names, mac } = JSON.parse(readFileSync(path, "utf8")) as { version: number; names: NamedNamespace[]; mac: string };
      this.#take({ version, names, mac: Uint8Array.fromHex(mac) });
    } catch {
      // Nothing was renamed, or the next listing restores the names.
    }
  }

  #remember({ version, names, mac }: RenamedNamespaces): void {
    if (this.#poolPath === null) return;
    // On a full disk, a mount that adopts the pool without a node finds namespaces by their original names.
    saveLatest(join(this.#poolPath, NAMES_FILE), JSON.stringify({ version, names, mac: mac.toHex() })).catch(() => undefined);
  }
}
