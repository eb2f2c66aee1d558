/** The configured and discovered addresses of storage nodes, tried round-robin. */
import { parseAddress, requireAddress } from "#common/protocol/address.ts";

function isAddress(text: string): boolean {
  return parseAddress(text) !== null;
}

/** Addresses from an earlier connection. Another site with the same CA may have taken them since. */
export interface SavedAddresses {
  readonly addrs: readonly string[];
  /** The instance id that they served, in hexadecimal, or null if it is unknown. */
  readonly instance: string | null;
}

export class NodeAddresses {
  readonly #given: readonly string[];
  #all: readonly string[];
  /** The saved addresses, and those that only they have led to. */
  readonly #unconfirmed: Set<string>;
  #next = 0;
  #last = "";

  /** `saved` are those of `given` that nobody has configured. @throws RangeError when one is not HOST:PORT, or there is none */
  constructor(given: readonly string[], saved: readonly string[] = []) {
    if (given.length === 0) throw new RangeError("addrs: empty");
    for (const addr of given) requireAddress(addr);
    this.#given = given;
    this.#unconfirmed = new Set(saved);
    this.#all = given;
  }

  get count(): number {
    return this.#all.length;
  }

  next(): string {
    const addr = this.#all[this.#next % this.#all.length] as string;
    this.#next = (this.#next + 1) % this.#all.length;
    this.#last = addr;
    return addr;
  }

  /** Whether the address was configured, or a confirmed address has redirected to it. */
  isConfirmed(addr: string): boolean {
    return !this.#unconfirmed.has(addr);
  }

  /** Records the cluster's members, as reported by the connected node at `addr`. */
  setMembers(addr: string, members: readonly string[]): void {
    this.#all = [...new Set([...this.#given, ...members.filter(isAddress)])];
    this.#next = this.#all.indexOf(addr) + 1;
  }

  /** Tries `addr` next. Ignores "", which means that the owner is unknown. */
  follow(addr: string): void {
    if (!isAddress(addr)) return;
    if (this.isConfirmed(this.#last)) this.#unconfirmed.delete(addr);
    else if (!this.#all.includes(addr)) this.#unconfirmed.add(addr);
    if (!this.#all.includes(addr)) this.#all = [...this.#all, addr];
    this.#next = this.#all.indexOf(addr);
  }
}
