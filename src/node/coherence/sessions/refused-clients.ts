/** The clients that the node refuses for their release. An old mount itself reports only an outage, so `kiseki status` lists them. */

/** A refused mount tries again every 2 s, in turn at each node of a cluster. One that is silent for this long has gone. */
const LISTED_MS = 30_000;
/** Bounds the memory, and leaves space for the node's other problems in a status. */
const LISTED_MAX = 32;

export class RefusedClients {
  /** The performance.now() of the last refusal, by tenant and host, oldest first. */
  readonly #clients = new Map<string, { readonly why: string; readonly atMs: number }>();
  /** The performance.now() of the last refusal of a client that the list has dropped. */
  #droppedAtMs = Number.NEGATIVE_INFINITY;

  /** `address` is the client's HOST:PORT. */
  note(tenant: string, address: string, why: string, atMs = performance.now()): void {
    const client = `a client of tenant ${tenant} on ${address.replace(/:\d+$/, "")}`;
    this.#clients.delete(client);
    this.#clients.set(client, { why, atMs });
    for (const [oldest, dropped] of this.#clients) {
      if (this.#clients.size <= LISTED_MAX) break;
      this.#clients.delete(oldest);
      this.#droppedAtMs = dropped.atMs;
    }
  }

  problems(nowMs = performance.now()): string[] {
    const recent = [...this.#clients].filter(([, { atMs }]) => nowMs - atMs < LISTED_MS);
    const lines = recent.map(([client, { why }]) => `${client} is refused: ${why}`).sort();
    return nowMs - this.#droppedAtMs < LISTED_MS ? [...lines, "further clients are refused for their release"] : lines;
  }
}
