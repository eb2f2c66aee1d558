/**
 * Rendezvous hashing of chunk ids over all chunk servers. Every mount ranks the servers alike for a chunk, so the chunk is cached once, and
 * a server that leaves hands only its own chunks to the others.
 *
 * Mounts of different releases share the servers' caches, so the ranking must never change. server-ring.test.ts pins it.
 */

/** The multipliers of MurmurHash3's finalizer. */
const MIX_FIRST = 0x85ebca6b;
const MIX_SECOND = 0xc2b2ae35;

export class ServerRing<Server extends { readonly name: string }> {
  /** The servers, sorted by name, which breaks ties. */
  readonly #servers: readonly Server[];
  /** Two words for each server. With one, two among thousands could rank alike for every chunk. */
  readonly #seeds: Int32Array;

  constructor(servers: readonly Server[]) {
    this.#servers = servers.toSorted((a, b) => (a.name < b.name ? -1 : 1));
    this.#seeds = Int32Array.from(this.#servers.flatMap(({ name }) => [Bun.hash.xxHash32(name, 1), Bun.hash.xxHash32(name, 2)]));
  }

  /** The chunk's best server among those that pass `isUsable`. An id is a keyed hash, so its first eight bytes are as good as all. */
  best(id: Uint8Array, isUsable?: (server: Server) => boolean): Server | null {
    const servers = this.#servers;
    const seeds = this.#seeds;
    const low = wordAt(id, 0);
    const high = wordAt(id, 4);
    let best: Server | null = null;
    let highest = -1;
    for (let i = 0; i < servers.length; i++) {
      let hash = Math.imul(low ^ (seeds[2 * i] as number), MIX_FIRST);
      hash = Math.imul((hash ^ (hash >>> 16)) + (high ^ (seeds[2 * i + 1] as number)), MIX_SECOND);
      const score = Math.imul(hash ^ (hash >>> 15), MIX_FIRST) >>> 1;
      if (score <= highest || isUsable?.(servers[i] as Server) === false) continue;
      highest = score;
      best = servers[i] as Server;
    }
    return best;
  }
}

function wordAt(id: Uint8Array, at: number): number {
  return (id[at] ?? 0) | ((id[at + 1] ?? 0) << 8) | ((id[at + 2] ?? 0) << 16) | ((id[at + 3] ?? 0) << 24);
}
