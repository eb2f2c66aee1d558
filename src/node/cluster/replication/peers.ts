/** Fetches wrapped data keys and whole namespaces from other cluster nodes, over TLS. */
import { closeSync, fsyncSync, openSync, writeSync } from "node:fs";
import { COPY_PART_MAX_BYTES, SESSION_ID_BYTES } from "#common/protocol/limits.ts";
import { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import type { TlsIdentity } from "#common/transport/transport.ts";
import { VERSION } from "#common/version.ts";

const CONNECT_TIMEOUT_MS = 2_000;
/** The first part of a copy arrives only after the peer has copied the whole database. */
const REQUEST_TIMEOUT_MS = 60_000;

/** `onLost`: the connection has ended. @throws TransportError, NodeError */
export async function openPeer(address: string, tls: TlsIdentity, onLost: (reason: string) => void = () => undefined): Promise<NodeClient> {
  const peer = new NodeClient({
    addrs: [address],
    tls,
    sessionId: crypto.getRandomValues(new Uint8Array(SESSION_ID_BYTES)),
    role: "data",
    clientVersion: VERSION,
    requestTimeoutMs: REQUEST_TIMEOUT_MS,
    connectTimeoutMs: CONNECT_TIMEOUT_MS,
    onState: (state, { reason = "" }) => {
      if (state === "disconnected") onLost(reason);
    },
  });
  try {
    await peer.connect();
    return peer;
  } catch (error) {
    peer.abandon();
    throw error;
  }
}

/** @throws TransportError, NodeError */
async function withPeer<T>(address: string, tls: TlsIdentity, work: (peer: NodeClient) => Promise<T>): Promise<T> {
  const peer = await openPeer(address, tls);
  try {
    return await work(peer);
  } finally {
    peer.abandon();
  }
}

/** @throws TransportError, NodeError */
export async function fetchKeys(address: string, tls: TlsIdentity, tenant: string): Promise<{ epoch: number; wrapped: Uint8Array }[]> {
  return await withPeer(address, tls, async (peer) => (await peer.call("replicaKeys", { tenant })).response.keys);
}

/** Fetches a namespace's database into a new file. @returns the sequence number of its last delta @throws TransportError, NodeError */
export async function fetchCopy(address: string, tls: TlsIdentity, tenant: string, ns: string, path: string): Promise<number> {
  return await withPeer(address, tls, (peer) => copyInto(peer, tenant, ns, path));
}

/** Like fetchCopy, over an open connection. @throws TransportError, NodeError */
export async function copyInto(peer: NodeClient, tenant: string, ns: string, path: string): Promise<number> {
  const fd = openSync(path, "w", 0o600);
  try {
    for (let offset = 0; ; ) {
      const { response, body } = await peer.call("replicaCopy", { tenant, ns, offset, length: COPY_PART_MAX_BYTES });
      for (let done = 0; done < body.length; ) done += writeSync(fd, body, done, body.length - done, offset + done);
      offset += body.length;
      if (offset >= response.totalBytes || body.length === 0) {
        fsyncSync(fd);
        return response.seq;
      }
    }
  } finally {
    closeSync(fd);
  }
}
