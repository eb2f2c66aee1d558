/** cluster.json: everything that a node needs to join a cluster. `kiseki cluster init` writes it. It contains keys, so it is private. */

import { readFileSync, statSync } from "node:fs";
import { z } from "zod";
import { codeOf } from "#common/code-of.ts";
import { parseChunksPlace } from "#common/config/chunks-place.ts";
import { parseJson } from "#common/config/syntax/text-file.ts";
import { messageOf } from "#common/message-of.ts";
import { isPrivateFile } from "#common/process/private-file.ts";
import { INSTANCE_ID_BYTES } from "#common/protocol/limits.ts";
import { accessSchema } from "#node/chunks/place-file.ts";
import type { EtcdClient } from "./etcd/client.ts";

export const clusterFileSchema = z.strictObject({
  version: z.literal(1),
  /** The trust domain of the cluster's certificates, and its key prefix in etcd. */
  cluster: z.string().regex(/^[a-z0-9-]{1,64}$/),
  /** Identifies the cluster's data to clients. */
  instance: z.string().regex(new RegExp(`^[0-9a-f]{${2 * INSTANCE_ID_BYTES}}$`)),
  etcd: z.strictObject({
    endpoints: z.array(z.url({ protocol: /^https?$/ })).min(1),
    /** The certificates and the key are in PEM. */
    ca: z.string().optional(),
    cert: z.string().optional(),
    key: z.string().optional(),
    /** The login for etcd's access control. */
    login: z.strictObject({ user: z.string().min(1), password: z.string().min(1) }).optional(),
  }),
  /** The chunk store: an object store, or a directory that all nodes share. */
  chunks: z.string().refine((place) => place.startsWith("/") || parseChunksPlace(place) !== null),
  /** How nodes reach the object store, unless their own options say otherwise. */
  access: accessSchema.optional(),
  /** How often the chunks have moved to another store. */
  moves: z.int().positive().optional(),
  /** Nodes that keep each tenant's metadata. */
  replicas: z.int().min(1).max(9),
  /** A tenant fails over when its owner has been silent for this long. */
  leaseSeconds: z.int().min(1).max(60),
  /** The certificate authority of nodes and tenants, PEM texts. */
  ca: z.strictObject({ cert: z.string(), key: z.string() }),
});

export type ClusterFile = z.infer<typeof clusterFileSchema>;

/** @throws Error, one line */
export function readClusterFile(path: string): ClusterFile {
  let bytes: Uint8Array;
  try {
    bytes = readFileSync(path);
    if (!isPrivateFile(path, statSync(path).mode))
      throw new Error(`${path}: group or others can read this file, which holds keys; run: chmod 600 ${path}`);
  } catch (error) {
    if (codeOf(error) === "EACCES")
      throw new Error(`${path}: permission denied; give the file to the user that runs the node, for example: chown kiseki ${path}`);
    const isMissing = codeOf(error) === "ENOENT";
    throw isMissing ? new Error(`${path}: no such file; create it with: kiseki cluster init`) : error;
  }
  try {
    return parseJson(bytes, clusterFileSchema);
  } catch (error) {
    throw new Error(`${path}: not a valid cluster file for this version of kiseki (${messageOf(error)})`, { cause: error });
  }
}

export function prefixOf(file: ClusterFile): string {
  return `kiseki/${file.cluster}/`;
}

export function etcdOf(file: ClusterFile): EtcdClient {
  const { endpoints, login, ...tls } = file.etcd;
  // Loaded on first use, so that a standalone node does not spend its start on the protobuf library.
  const client: typeof import("./etcd/client.ts") = require("./etcd/client.ts");
  return new client.EtcdClient({ endpoints, tls, login });
}
