/** Divides the chunk servers among a mount's threads, so that the mount has about one connection to each, however many Workers it has. */

/** The threads that connect to a server. */
export interface Share {
  /** A range of Workers, by number. */
  readonly firstWorker: number;
  readonly lastWorker: number;
  /** Whether the main thread connects to the server too, for small transfers. */
  readonly isInline: boolean;
}

/**
 * Limit on the servers that the main thread connects to. Each costs a second connection to that server. So a small cluster keeps the short
 * path for all its chunks.
 */
const INLINE_SERVERS_MAX = 4;
/** Uploads go to so many servers in turn. More would add no bandwidth, and cost each small file a TLS handshake. */
const UPLOAD_SERVERS_MAX = 32;
const GOLDEN_RATIO = (1 + Math.sqrt(5)) / 2;

/**
 * Servers and Workers each divide one interval evenly, and a server belongs to the Workers that it overlaps. Every Worker then has equal
 * work, and there are fewer than `servers + workers` connections.
 */
export function shareOf(index: number, servers: number, workers: number): Share {
  return {
    firstWorker: Math.floor((index * workers) / servers),
    lastWorker: Math.ceil(((index + 1) * workers) / servers) - 1,
    isInline: index < INLINE_SERVERS_MAX,
  };
}

/** The servers for a mount's uploads, from all Workers' shares, and in an order that changes the Worker at each step. */
export function uploadOrder<Server>(servers: readonly Server[]): Server[] {
  const count = Math.min(servers.length, UPLOAD_SERVERS_MAX);
  return Array.from({ length: count }, (_, step) => step)
    .sort((a, b) => ((a * GOLDEN_RATIO) % 1) - ((b * GOLDEN_RATIO) % 1))
    .map((step) => servers[Math.floor((step * servers.length) / count)] as Server);
}
