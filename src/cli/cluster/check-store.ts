/**
 * Tries the chunk store of a new cluster file, and writes nothing to it. Most failures are only warnings, because the nodes may have a mount,
 * a route or credentials that this machine lacks. An untrusted certificate is an error: the nodes need the same remedy as this command.
 */
import { stat } from "node:fs/promises";
import { withTimeout } from "#common/async/timeout.ts";
import { codeOf } from "#common/code-of.ts";
import { messageOf } from "#common/message-of.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { ownerOf } from "#node/chunks/objects/owner-mark.ts";
import { openPlace } from "#node/chunks/open-place.ts";
import { S3Credentials } from "#node/chunks/s3/s3-credentials.ts";
import { UntrustedStore } from "#node/chunks/s3/s3-http.ts";
import type { ClusterFile } from "#node/cluster/cluster-file.ts";

/** A store's client retries for much longer than a user waits for a warning. */
const RESPONSE_TIMEOUT_MS = 5_000;

function unreachable(chunks: string, cause: string): string[] {
  return [`the chunk store ${chunks} can't be reached from this machine (${cause}); check that the nodes reach it`];
}

async function checkDirectory(path: string): Promise<string[]> {
  const cause = await stat(path).then(
    (stats) => (stats.isDirectory() ? null : "not a directory"),
    (error: unknown) => (codeOf(error) === "ENOENT" ? "no such directory" : messageOf(error)),
  );
  if (cause === null) return [];
  return [`the chunk store ${path} can't be reached from this machine (${cause}); mount it on every node before you start the first`];
}

async function checkObjectStore({ chunks, access = {}, cluster }: ClusterFile): Promise<string[]> {
  try {
    // A role belongs to one machine, so the role of this machine says nothing about the nodes.
    if (chunks.startsWith("s3:") && new S3Credentials(access.credentials ?? null).needsRole)
      return [`the chunk store ${chunks} was not checked, because this machine has no S3 keys; the nodes need keys or a role`];
    const place = await openPlace(chunks, access);
    const owner = await ownerOf(place).finally(() => place.close());
    if (owner === null || owner === cluster) return [];
    return [`the chunk store ${chunks} belongs to another cluster (${owner}), so nodes will refuse it; use another prefix or namespace`];
  } catch (error) {
    if (error instanceof UntrustedStore) throw new CommandError(ExitStatus.unreachable, error.message, { cause: error });
    return unreachable(chunks, messageOf(error));
  }
}

/** Returns the warnings. @throws CommandError */
export function checkStore(file: ClusterFile): Promise<string[]> {
  const { chunks } = file;
  return withTimeout(chunks.startsWith("/") ? checkDirectory(chunks) : checkObjectStore(file), RESPONSE_TIMEOUT_MS, () =>
    unreachable(chunks, `no response within ${RESPONSE_TIMEOUT_MS / 1_000} s`),
  );
}
