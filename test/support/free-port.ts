/** TCP ports that stay free while the server that uses them is not yet started, or is being restarted. */
import { randomInt } from "node:crypto";
import { createServer, type ListenOptions, type Server } from "node:net";

/** Below the kernel's ephemeral range (32768 and up), from which any other process could be given the port. Browsers refuse 10080. */
const FIRST_PORT = 11_000;
const END_PORT = 20_000;

/** Abstract Unix sockets, one for each reserved port. The kernel releases them when this process exits. */
const reservations: Server[] = [];

/** Returns null when the address is in use. */
function tryListen(address: ListenOptions): Promise<Server | null> {
  return new Promise((resolve, reject) => {
    const server = createServer();
    server.once("error", (error: NodeJS.ErrnoException) => (error.code === "EADDRINUSE" ? resolve(null) : reject(error)));
    server.listen(address, () => resolve(server));
  });
}

/** A loopback port that nobody listens on, and that no other test is given while this process lives. */
export function freePort(): Promise<number> {
  return freePortRange(1);
}

/** The first of `count` consecutive such ports. */
export async function freePortRange(count: number): Promise<number> {
  for (;;) {
    const first = randomInt(FIRST_PORT, END_PORT - count + 1);
    let reserved = 0;
    while (reserved < count && (await reserve(first + reserved))) reserved++;
    if (reserved === count) return first;
  }
}

async function reserve(port: number): Promise<boolean> {
  const reservation = await tryListen({ path: `\0kiseki-test-port-${port}` });
  if (reservation === null) return false;
  reservations.push(reservation.unref());
  const probe = await tryListen({ host: "127.0.0.1", port });
  if (probe !== null) await new Promise((closed) => probe.close(closed));
  return probe !== null;
}

export function freePorts(count: number): Promise<number[]> {
  return Promise.all(Array.from({ length: count }, freePort));
}
