/** A storage node that only keeps chunks, in memory. */
import { issueNode, issueTenant, makeCa } from "#common/pki/certificates.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { INSTANCE_ID_BYTES, LEASE_MS } from "#common/protocol/limits.ts";
import type { ChunkServer } from "#common/protocol/messages.ts";
import { type FrameSession, serveFrames } from "#common/transport/rpc-server/frame-server.ts";
import { tcpTls } from "#common/transport/tls/tcp-tls.ts";
import type { TlsIdentity } from "#common/transport/transport.ts";

export interface TestIdentities {
  readonly node: TlsIdentity;
  readonly client: TlsIdentity;
}

export async function testIdentities(): Promise<TestIdentities> {
  const ca = await makeCa("test");
  const node = await issueNode(ca, "test", "one", ["127.0.0.1"], 1);
  const client = await issueTenant(ca, "test", "acme", 1);
  return { node: { ...node, ca: ca.cert }, client: { ...client, ca: ca.cert } };
}

export interface TestChunkNode {
  readonly port: number;
  /** Encrypted chunks by hexadecimal id. */
  readonly chunks: Map<string, Uint8Array>;
  /** chunkGet requests so far, as "offset+length". */
  readonly gets: string[];
  /** Connections that said hello so far. */
  connections: number;
  /** Connections that are open now. */
  readonly sessions: ReadonlySet<object>;
  /** chunkPut requests that succeeded. */
  puts: number;
  /** Called before any request, even hello and ping. It may wait. */
  beforeRequest: (op: string) => Promise<void> | void;
  /** The node's responses to hello and to chunkServers. */
  members: string[];
  servers: ChunkServer[];
  /** Called before each chunkPut's response. It may wait, or throw a NodeError. */
  beforePut: () => Promise<void> | void;
  beforeGet: () => Promise<void> | void;
  /** Tells all clients that the lists have changed. */
  announce(): void;
  /** Closes all connections; new ones are still taken. */
  dropConnections(): void;
  stop(): void;
}

/** @param chunks the store, which several nodes may share */
export async function startTestChunkNode(tls: TlsIdentity, chunks = new Map<string, Uint8Array>()): Promise<TestChunkNode> {
  const sessions = new Set<FrameSession>();
  const node: TestChunkNode = {
    port: 0,
    chunks,
    gets: [],
    connections: 0,
    sessions,
    puts: 0,
    beforeRequest: () => {},
    members: [],
    servers: [],
    announce: () => {
      const members = node.members.map((address) => ({ address, role: "other" as const, fabrics: [] }));
      for (const session of sessions) session.call("discovered", { members, ttlMs: LEASE_MS }, LEASE_MS).catch(() => undefined);
    },
    beforePut: () => {},
    beforeGet: () => {},
    dropConnections: () => {},
    stop: () => {},
  };
  const id = new Uint8Array(INSTANCE_ID_BYTES).fill(1);
  const store = { instance: id, start: 1, startId: id, knowsLastStart: true, namespaces: [] };
  const listener = await tcpTls.listen({ host: "127.0.0.1", port: 0, tls }, (connection) => {
    const session = serveFrames(connection, {
      async handle(op, request, body) {
        // The handler's type ties request and response to op, which a switch cannot narrow.
        const { id, offset = 0, length = 0 } = request as { id: Uint8Array; offset?: number; length?: number };
        const reply = (response: object, parts: Uint8Array[] = []) => ({ response: response as never, body: parts });
        await node.beforeRequest(op);
        const { members } = node;
        switch (op as string) {
          case "hello":
            node.connections++;
            return reply({ nodeVersion: "test", cluster: "test", tenant: "acme", leaseMs: LEASE_MS, resumed: false, store, members });
          case "chunkServers":
            return reply({ servers: node.servers });
          case "ping":
          case "bye":
            return reply({});
          case "chunkPut": {
            await node.beforePut();
            node.puts++;
            const name = id.toHex();
            const existed = chunks.has(name);
            chunks.set(name, body.slice());
            return reply({ existed, receipt: new Uint8Array(0) });
          }
          case "chunkGet": {
            await node.beforeGet();
            node.gets.push(`${offset}+${length}`);
            const chunk = chunks.get(id.toHex());
            if (chunk === undefined) throw new NodeError("not_found", "no such chunk");
            return reply({ totalBytes: chunk.length }, [chunk.subarray(offset, offset + length)]);
          }
          default:
            throw new NodeError("bad_request", `the test node does not do ${op}`);
        }
      },
      onClose: () => sessions.delete(session),
    });
    sessions.add(session);
  });
  return Object.assign(node, {
    port: listener.port,
    dropConnections() {
      for (const session of sessions) session.close("dropped");
    },
    stop() {
      listener.close();
      node.dropConnections();
    },
  });
}
