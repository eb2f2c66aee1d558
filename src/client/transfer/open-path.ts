/** One life of an RdmaPath over one route, and the handshake that opens it. */
import { BodyMac } from "#common/protocol/fabric/body-mac.ts";
import { KIB, MAC_KEY_BYTES } from "#common/protocol/limits.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import type { FabricCandidate } from "./fabric-candidates.ts";
import type { FabricLink, ThreadFabric } from "./thread-fabric.ts";

/** Timeout of each step. */
export const HANDSHAKE_MS = 3_000;
const PROBE_BYTES = 64 * KIB;

export interface OpenPath {
  readonly link: FabricLink;
  readonly candidate: FabricCandidate;
  /** The route's position among the candidates that the server's offers gave. */
  readonly position: number;
  readonly isLast: boolean;
  /** All of the thread's slots. */
  readonly memory: Uint8Array;
  readonly macKey: Uint8Array;
  counter: number;
  /** The path's state. "leaving": it takes no new transfers. */
  state: "opening" | "open" | "leaving" | "closed";
  readonly dropped: PromiseWithResolvers<void>;
}

export function newPath(link: FabricLink, candidate: FabricCandidate, position: number, isLast: boolean): OpenPath {
  const macKey = crypto.getRandomValues(new Uint8Array(MAC_KEY_BYTES));
  const memory = link.port.memory.mapped.bytes;
  return { link, candidate, position, isLast, memory, macKey, counter: 0, state: "opening", dropped: Promise.withResolvers() };
}

export function newMac(path: OpenPath): BodyMac {
  return new BodyMac(path.macKey, ++path.counter);
}

/** Announces the memory to the server, and probes it in both directions. @throws NodeError, TransportError, Error */
export async function introduce(client: NodeClient, fabric: ThreadFabric, path: OpenPath): Promise<void> {
  const { link, candidate, memory, macKey } = path;
  const { base, key } = link.port.region;
  const { signal } = link.gone;
  const request = { ...candidate, name: link.target.name, base: word(base), key: word(key), bytes: memory.length, macKey };
  const { response } = await client.call("rdmaOpen", request, { timeoutMs: HANDSHAKE_MS, signal });
  signal.throwIfAborted();
  await link.target.accept(response.name);
  await probe(client, fabric, path);
}

/** Sends 64 KiB there and back. @throws NodeError, TransportError; Error if the bytes differ */
export async function probe(client: NodeClient, fabric: ThreadFabric, path: OpenPath): Promise<void> {
  const { link, memory } = path;
  const { signal } = link.gone;
  const slot = await fabric.take(link, 2 * PROBE_BYTES, HANDSHAKE_MS);
  signal.throwIfAborted();
  if (slot === null) throw new Error("no slot is free for the probe");
  const sent = crypto.getRandomValues(new Uint8Array(PROBE_BYTES));
  memory.set(sent, slot.at);
  const mac = newMac(path).add(sent);
  const body = { at: slot.at, bytes: PROBE_BYTES, counter: mac.counter, mac: mac.finish() };
  await client.call("rdmaProbe", body, { timeoutMs: HANDSHAKE_MS, signal });
  signal.throwIfAborted();
  const returned = memory.subarray(slot.at + PROBE_BYTES, slot.at + 2 * PROBE_BYTES);
  if (Buffer.compare(sent, returned) !== 0) throw new Error("the probe returned different bytes than were sent");
  fabric.release(link, slot, true);
}

function word(value: bigint): Uint8Array {
  const bytes = new Uint8Array(8);
  new DataView(bytes.buffer).setBigUint64(0, value);
  return bytes;
}
