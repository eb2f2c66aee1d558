/**
 * Creating, holding or deleting a snapshot is a delta, so it has a place in the journal and in a cluster's log, and every replay applies it at the
 * same point. The delta belongs to the node's own session, and has one put: a key of its own kind, and the command as JSON.
 */
import type { Delta } from "#common/protocol/messages.ts";
import { KEY_KIND_SNAPSHOT, NODE_SESSION_ID } from "#common/protocol/model/record-keys.ts";
import type { CommitRequest } from "../engine.ts";

export type SnapshotCommand =
  | { readonly create: string; readonly token: number | string }
  | { readonly hold: number; readonly tag: string; readonly isHeld: boolean }
  | { readonly delete: number };

/** The request is durable. It needs no id, because the node never repeats it. */
export function commandRequest(command: SnapshotCommand): CommitRequest {
  const put = { key: Uint8Array.of(KEY_KIND_SNAPSHOT), link: 0, chunks: [], value: Buffer.from(JSON.stringify(command)) };
  const nothing = { checks: [], deletes: [], deletePrefixes: [], bumps: [], leases: [], wantsExclusive: false, isBuffered: false };
  return { session: NODE_SESSION_ID, delta: { ...nothing, id: 0, resolvedBelow: 0, puts: [put], durable: true } };
}

export function isCommand(session: Uint8Array, { puts }: Pick<Delta, "puts">): boolean {
  return puts[0]?.key[0] === KEY_KIND_SNAPSHOT && Buffer.compare(session, NODE_SESSION_ID) === 0;
}

/** Decodes the command in a delta that isCommand accepts. */
export function commandOf({ puts }: Pick<Delta, "puts">): SnapshotCommand {
  return JSON.parse(new TextDecoder().decode(puts[0]?.value)) as SnapshotCommand;
}
