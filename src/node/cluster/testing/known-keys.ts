import { Key } from "../layout/key-layout.ts";
import { OWN_RELEASE } from "../state/node-release.ts";
import type { KnownKeys } from "../state/read-keys.ts";

/** A cluster's keys in memory. */
export class TestKeys implements KnownKeys {
  revision = 0;
  readonly #values = new Map<string, { text: string; modRevision: number }>();

  /** Each letter of `owners` and of `homes` belongs to one tenant: t0, t1 and so on. */
  constructor(nodes: readonly string[], owners: string, homes = owners) {
    for (const [index, home] of [...homes].entries()) this.set(Key.home(`t${index}`), home);
    for (const node of nodes) {
      for (const kind of [Key.node, Key.member]) this.set(kind(node), node);
      this.set(Key.release(node), JSON.stringify(OWN_RELEASE));
    }
    for (const [index, owner] of [...owners].entries()) {
      this.set(Key.tenant(`t${index}`), "");
      this.set(Key.owner(`t${index}`), owner);
    }
  }

  /** A `text` of null deletes the key. */
  set(key: string, text: string | null): void {
    if (text === null) this.#values.delete(key);
    else this.#values.set(key, { text, modRevision: ++this.revision });
  }

  text(key: string): string | null {
    return this.#values.get(key)?.text ?? null;
  }

  modRevision(key: string): number {
    return this.#values.get(key)?.modRevision ?? 0;
  }

  *below(start: string): Generator<[name: string, text: string]> {
    for (const [key, { text }] of this.#values) if (key.startsWith(start)) yield [key.slice(start.length), text];
  }
}
