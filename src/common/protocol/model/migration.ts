/** Definitions that node and client share during a migration from data format 1: docs/reference/COMPATIBILITY.md. */
import { createHash } from "node:crypto";
import { NodeError } from "../errors.ts";

/** The node knows neither the client's address nor its credentials file, so only the client can give the exact `command`. */
export function unmigratedError(tenant: string, command = "kiseki migrate --data-addr HOST:PORT --credentials FILE"): NodeError {
  const text = `tenant ${tenant} has data format 1 and must be migrated first; run: ${command}`;
  return new NodeError("bad_request", text, { reason: "unmigrated", subject: tenant });
}

export function isUnmigratedError(error: unknown): error is NodeError {
  return error instanceof NodeError && error.reason === "unmigrated";
}

/**
 * The id of a format 1 chunk after re-encryption. It depends on the old id alone, so no table of ids has to survive a crash, and an old chunk can be
 * deleted while unconverted records still name it. The old id is a keyed hash of the plaintext, so the new id too belongs to one plaintext, which
 * client/crypto/chunk-seal.ts requires.
 */
export function migratedChunkId(id: Uint8Array): Uint8Array {
  return new Uint8Array(createHash("sha256").update("kiseki/v2/migrated-chunk-id\0").update(id).digest());
}
