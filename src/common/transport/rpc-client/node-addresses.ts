/** The configured and discovered addresses of storage nodes, tried round-robin. */
import { parseAddress, requireAddress } from "#common/protocol/address.ts";

function isAddress(text: string): boolean {
  return parseAddress(text) !== null;
}

export class NodeAddresses {
  readonly #given: readonly string[];
  #all: readonly string[];
  #next = 0;

  /** @throws RangeError when one is not HOST:PORT, or there is none */
  constructor(given: readonly string[]) {
    if (given.length === 0) throw new RangeError("addrs: empty");
    for (const addr of given) requireAddress(addr);
    this.#given = given;
    this.#all = given;
  }

  get count(): number {
    return this.#all.length;
  }

  next(): string {
    const addr = this.#all[this.#next % this.#all.length] as string;
    this.#next = (this.#next + 1) % this.#all.length;
    return addr;
  }

  /** Records the cluster's members, as reported by the connected node at `addr`. */
  setMembers(addr: string, members: readonly string[]): void {
    this.#all = [...new Set([...this.#given, ...members.filter(isAddress)])];
    this.#next = this.#all.indexOf(addr) + 1;
  }

  /** Tries `addr` next. Ignores "", which means that the owner is unknown. */
  follow(addr: string): void {
    if (!isAddress(addr)) return;
    if (!this.#all.includes(addr)) this.#all = [...this.#all, addr];
    this.#next = this.#all.indexOf(addr);
  }
}
