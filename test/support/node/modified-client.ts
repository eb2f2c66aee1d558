/** A client that ignores the scope of its grant, and the audit log that records it. */
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { NodeError } from "#common/protocol/errors.ts";
import { SESSION_ID_BYTES } from "#common/protocol/limits.ts";
import { type ClientRequestOp, NodeClient, type NodeClientOptions } from "#common/transport/rpc-client/node-client.ts";
import type { TlsIdentity } from "#common/transport/transport.ts";
import type { AuditEvent } from "#node/access/audit-log.ts";
import { everyRequest, type Target } from "#node/testing/every-request.ts";
import { onCleanUp } from "../resources.ts";

const TIMEOUT_MS = 60_000;

/** Requests that succeed whatever they name. They affect only the holder's own session, or return only what is in its scope. */
export const HARMLESS: readonly string[] = [
  "bye",
  "chunkRelease",
  "chunkServers",
  "credit",
  "discover",
  "fileDeclare",
  "fileHold",
  "fileRelease",
  "introduce",
  "keyList",
  "lockDeclare",
  "lockReturn",
  "namespaceList",
  "namespaceUsage",
  "nodeTime",
  "ping",
  "policyGet",
  "rangeClaim",
  "rangeRelease",
  "silentUsage",
  "snapshotUsage",
];

export function newSessionId(): Uint8Array {
  return crypto.getRandomValues(new Uint8Array(SESSION_ID_BYTES));
}

/** `addr` may list several nodes. */
export async function connect(addr: string, tls: TlsIdentity, options: Partial<NodeClientOptions> = {}): Promise<NodeClient> {
  const timeouts = { requestTimeoutMs: TIMEOUT_MS, connectTimeoutMs: TIMEOUT_MS };
  const client = new NodeClient({
    addrs: addr.split(","),
    tls,
    sessionId: newSessionId(),
    role: "meta",
    clientVersion: "modified",
    ...timeouts,
    ...options,
  });
  const end = (): void => client.abandon();
  onCleanUp({ end, endNow: end });
  await client.connect();
  return client;
}

export function identityIn(credentialsFile: string): TlsIdentity {
  const { ca, cert, key } = JSON.parse(readFileSync(credentialsFile, "utf8")) as TlsIdentity;
  return { ca, cert, key };
}

/** "ok", or the node's error code. */
export async function outcomeOf(call: Promise<unknown>): Promise<string> {
  try {
    await call;
    return "ok";
  } catch (error) {
    if (error instanceof NodeError) return error.code;
    throw error;
  }
}

/** Sends every request, and returns their sorted names by outcome. That ends the client's session. */
export async function tryEverything(client: NodeClient, target: Target): Promise<Record<string, string[]>> {
  const byOutcome: Record<string, string[]> = {};
  const requests = everyRequest(target);
  for (const op of Object.keys(requests) as ClientRequestOp[]) {
    const outcome = await outcomeOf(client.call(op, requests[op], op === "chunkPut" ? { body: [new Uint8Array(100)] } : {}));
    byOutcome[outcome] = [...(byOutcome[outcome] ?? []), op].sort();
  }
  return byOutcome;
}

export function auditLogOf({ dataDir }: { readonly dataDir: string }): (AuditEvent & { time: string })[] {
  const path = join(dataDir, "audit.log");
  // The node may be writing the last line.
  const lines = existsSync(path) ? readFileSync(path, "utf8").split("\n").slice(0, -1) : [];
  return lines.map((line) => JSON.parse(line));
}
