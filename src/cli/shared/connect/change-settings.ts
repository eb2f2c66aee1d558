/**
 * Applies a change of the settings (node/maintenance/settings.ts) on a node's host. The running node applies it. This process does if
 * no node runs, the node hangs, or its release lacks the change. Such a node finds the changed file when it next reads it.
 * Root also applies a change at which another user's node has failed, because a hand edit may have left a file that only root can use.
 */

import { statSync } from "node:fs";
import { GrantRecords } from "#common/pki/grant-records.ts";
import type { Revocations } from "#common/pki/revocation-lines.ts";
import { appendRevoked, readCutoffs } from "#common/pki/revoked.ts";
import type { RevocationHost } from "#node/access/revoke.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import { askNode, errorOf } from "#node/maintenance/control-client.ts";
import type { Change, FileHost } from "#node/maintenance/settings.ts";
import { dataDirectoryOf } from "./own-node.ts";
import { NODE_TIMEOUT_MS, shareChanges, shareRevocations, shareSettings } from "./share-changes.ts";

/** A node responds within milliseconds, unless it hangs. It then gets no change, which it could apply after a later one. */
const PROBE_TIMEOUT_MS = 5_000;

/** Asks the running node to apply a change. Returns null if this process must apply it. @throws Error, one line */
async function changeAtNode<Host, Request, Result>(
  directory: DataDirectory,
  { name }: Change<Host, Request, Result>,
  request: Request,
): Promise<{ result: Result } | null> {
  const probe = await askNode(directory, "/settings", { method: "GET", signal: AbortSignal.timeout(PROBE_TIMEOUT_MS) });
  if (probe?.status === 404) throw await errorOf(directory, probe);
  if (probe?.ok !== true) return null;
  const init = { body: JSON.stringify(request), signal: AbortSignal.timeout(NODE_TIMEOUT_MS) };
  const response = await askNode(directory, `/settings/${name}`, init);
  if (response === null || response.status === 404) return null;
  if (!response.ok) throw await errorOf(directory, response);
  return (await response.json()) as { result: Result };
}

function outranksNode({ control }: DataDirectory): boolean {
  return process.geteuid?.() === 0 && statSync(control, { throwIfNoEntry: false })?.uid !== 0;
}

async function changeAtNodeOrHere<Host, Request, Result>(
  directory: DataDirectory,
  change: Change<Host, Request, Result>,
  request: Request,
  changeHere: () => Promise<Result>,
): Promise<Result> {
  try {
    const atNode = await changeAtNode(directory, change, request);
    if (atNode !== null) return atNode.result;
  } catch (error) {
    if (!outranksNode(directory)) throw error;
    // A failure that has another cause recurs here.
    const result = await changeHere();
    // The file now belongs to the node's user, so this puts the change in force at once. Otherwise the node's next poll does.
    await changeAtNode(directory, change, request).catch(() => undefined);
    return result;
  }
  return await changeHere();
}

/** @throws Error, one line; the system's error */
export async function changeSettings<Request, Result>(
  directory: DataDirectory,
  change: Change<FileHost, Request, Result>,
  request: NoInfer<Request>,
): Promise<Result> {
  const share = (): Promise<void> => shareSettings(directory);
  const host = { directory, tenants: new Map(), reloadLimits: () => undefined, share };
  return await changeAtNodeOrHere(directory, change, request, () => change.apply(host, request));
}

/** `pki` may be a copy outside a data directory. `remedy` completes "revoke it ...". @throws as shareRevocations; PkiError */
export async function changeRevocations<Request, Result>(
  pki: string,
  change: Change<RevocationHost, Request, Result>,
  request: NoInfer<Request>,
  remedy: string,
): Promise<Result> {
  const directory = dataDirectoryOf(pki);
  const catchUp = async (): Promise<void> => {
    if (directory !== null) await shareChanges(directory, "grants");
  };
  const enforce = async (lines: Revocations): Promise<string[]> => {
    const added = appendRevoked(pki, lines);
    await shareRevocations(pki, directory, remedy);
    return added;
  };
  const changeHere = async (): Promise<Result> => {
    using records = new GrantRecords(pki);
    return await change.apply({ records, catchUp, enforce, cutoffOf: (tenant) => readCutoffs(pki).suffixOf(tenant) }, request);
  };
  return await (directory === null ? changeHere() : changeAtNodeOrHere(directory, change, request, changeHere));
}
