/**
 * Tells each connected mount of one tenant whether it is alone in its namespaces. A mount that is not must keep read(2) apart from page
 * faults, which makes cached reads slower (src/client/fs/ranges/mapped-pages.ts). Only costs depend on the verdict.
 */

export interface ConnectedMount {
  /** The namespaces that the mount shows, or none if it shows all. */
  readonly namespaces: readonly string[];
  /** Called with each new verdict. A mount assumes that it is not alone until then. */
  tell(isAlone: boolean): void;
}

/** The key of the mounts that show all namespaces. No namespace has this name. */
const ALL = "";

function keysOf({ namespaces }: ConnectedMount): readonly string[] {
  return namespaces.length === 0 ? [ALL] : namespaces;
}

export class LoneMounts {
  readonly #byNamespace = new Map<string, Set<ConnectedMount>>();
  readonly #verdicts = new Map<ConnectedMount, boolean>();

  /** Returns the function to call when the mount's connection has ended. */
  join(mount: ConnectedMount): () => void {
    this.#verdicts.set(mount, false);
    for (const key of keysOf(mount)) this.#byNamespace.getOrInsertComputed(key, () => new Set()).add(mount);
    this.#review(mount);
    return () => this.#leave(mount);
  }

  #leave(mount: ConnectedMount): void {
    this.#verdicts.delete(mount);
    for (const key of keysOf(mount)) {
      const mounts = this.#byNamespace.get(key);
      mounts?.delete(mount);
      if (mounts?.size === 0) this.#byNamespace.delete(key);
    }
    this.#review(mount);
  }

  /** Updates the verdicts that can depend on a mount that has joined or left. Among three or more, nobody has been alone or will be. */
  #review(changed: ConnectedMount): void {
    const keys = changed.namespaces.length === 0 && this.#countOf(ALL) <= 1 ? [...this.#byNamespace.keys()] : [...keysOf(changed), ALL];
    for (const key of keys) {
      if (this.#countOf(key) > 2) continue;
      for (const mount of this.#byNamespace.get(key) ?? []) {
        const isAlone = this.#isAlone(mount);
        if (this.#verdicts.get(mount) === isAlone) continue;
        this.#verdicts.set(mount, isAlone);
        mount.tell(isAlone);
      }
    }
  }

  #isAlone({ namespaces }: ConnectedMount): boolean {
    if (namespaces.length === 0) return this.#verdicts.size === 1;
    return this.#countOf(ALL) === 0 && namespaces.every((namespace) => this.#countOf(namespace) === 1);
  }

  #countOf(key: string): number {
    return this.#byNamespace.get(key)?.size ?? 0;
  }
}
