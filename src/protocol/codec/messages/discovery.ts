/** Codecs for a node's description of its fabrics and its cluster. */

import { ProtocolError } from "../../errors.ts";
import { ADDRESS_MAX_LENGTH, CHUNK_SERVERS_MAX, FABRICS_MAX, MEMBERS_MAX } from "../../limits.ts";
import { type ChunkServer, type FabricOffer, MEMBER_ROLES, type Member, type RequestOf, type ResponseOf } from "../../messages.ts";
import { count, each, flag, items, text, tuple } from "../fields.ts";
import { fabricText } from "./rdma.ts";

const CLUSTER_MAX_LENGTH = 256;

/** HOST:PORT. Only the length is checked here. */
export function address(value: unknown): string {
  return text(value, ADDRESS_MAX_LENGTH, "address");
}

function encodeOffer({ provider, domain }: FabricOffer): unknown[] {
  return [fabricText(provider, "provider"), fabricText(domain, "domain")];
}

function decodeOffer(value: unknown): FabricOffer {
  const t = tuple(value, 2, "fabric");
  return { provider: fabricText(t[0], "provider"), domain: fabricText(t[1], "domain") };
}

function provider(value: unknown): string {
  return fabricText(value, "provider");
}

function encodeMember(m: Member): unknown[] {
  return [address(m.address), m.role, each(items(m.fabrics, FABRICS_MAX, "fabrics"), provider)];
}

function decodeMember(value: unknown): Member {
  const t = tuple(value, 3, "member");
  const role = MEMBER_ROLES.find((name) => name === t[1]);
  if (role === undefined) throw new ProtocolError(`member: expected a role of ${MEMBER_ROLES.join(", ")}`);
  return { address: address(t[0]), role, fabrics: each(items(t[2], FABRICS_MAX, "fabrics"), provider) };
}

export const discoverCodec = {
  encodeResponse: (a: ResponseOf<"discover">): unknown[] => [
    each(items(a.fabrics, FABRICS_MAX, "fabrics"), encodeOffer),
    text(a.cluster, CLUSTER_MAX_LENGTH, "cluster"),
    each(items(a.members, MEMBERS_MAX, "members"), encodeMember),
    count(a.ttlMs, "ttlMs"),
  ],
  decodeResponse: (f: unknown[]): ResponseOf<"discover"> => ({
    fabrics: each(items(tuple(f, 4, "discover response")[0], FABRICS_MAX, "fabrics"), decodeOffer),
    cluster: text(f[1], CLUSTER_MAX_LENGTH, "cluster"),
    members: each(items(f[2], MEMBERS_MAX, "members"), decodeMember),
    ttlMs: count(f[3], "ttlMs"),
  }),
};

export const discoveredCodec = {
  encodeRequest: (r: RequestOf<"discovered">): unknown[] => [
    each(items(r.members, MEMBERS_MAX, "members"), encodeMember),
    count(r.ttlMs, "ttlMs"),
  ],
  decodeRequest: (f: unknown[]): RequestOf<"discovered"> => ({
    members: each(items(tuple(f, 2, "discovered")[0], MEMBERS_MAX, "members"), decodeMember),
    ttlMs: count(f[1], "ttlMs"),
  }),
};

function encodeChunkServer(server: ChunkServer): unknown[] {
  return [address(server.address), flag(server.takesUploads, "takesUploads")];
}

function decodeChunkServer(value: unknown): ChunkServer {
  const t = tuple(value, 2, "chunk server");
  return { address: address(t[0]), takesUploads: flag(t[1], "takesUploads") };
}

export const chunkServersCodec = {
  encodeResponse: (a: ResponseOf<"chunkServers">): unknown[] => [each(items(a.servers, CHUNK_SERVERS_MAX, "servers"), encodeChunkServer)],
  decodeResponse: (f: unknown[]): ResponseOf<"chunkServers"> => ({
    servers: each(items(tuple(f, 1, "chunkServers response")[0], CHUNK_SERVERS_MAX, "servers"), decodeChunkServer),
  }),
};
