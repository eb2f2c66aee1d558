/** The filesystem's interface to the node connection, and the mapping of its failures to errno values. */
import { IntegrityError } from "#client/crypto/integrity-error.ts";
import { NodeError, TransportError } from "#common/protocol/errors.ts";
import type { RequestOf, ResponseOf } from "#common/protocol/messages.ts";
import type { ClientRequestOp } from "#common/transport/rpc-client/node-client-options.ts";
import { FsError } from "../posix/errno.ts";
import { RecordFormatError } from "../records/inode-record.ts";
import type { StagedTree } from "./staged-tree.ts";

/** Whether any node is reachable (src/client/cache). A slow node counts as reachable. */
export interface Outage {
  /** No node is reachable, so cached state may be used however old it is. */
  readonly isOn: boolean;
  /** Calls the listener once, when the next outage begins. Returns a function that cancels this. */
  onBegin(listener: () => void): () => void;
}

/** The part of NodeClient (common/transport/rpc-client/node-client.ts) that src/client/fs uses. */
export interface NodeCalls {
  call<O extends ClientRequestOp>(op: O, request: RequestOf<O>): Promise<{ response: ResponseOf<O>; body: Uint8Array }>;
  /** Until this performance.now() time, the node waits for this session before it responds to another's conflicting commit. */
  readonly leaseValidUntilMs: number;
  readonly connected: boolean;
  readonly outage: Outage;
  /** Call it before a commit is first sent. The result tells whether it may have been applied in a session that the node has forgotten. */
  watchSession?(): () => boolean;
  /** Reports an invalid response, which is counted and closes the connection. */
  rejectResponse?(what: string): void;
  /** A namespace's staged datasets. Absent or undefined: this client cannot stage. */
  staged?(namespace: string): StagedTree | undefined;
}

/** Maps a node, transport or integrity failure to an FsError. Returns other errors unchanged. */
export function toFsError(error: unknown, doing: string): unknown {
  if (error instanceof FsError) return error;
  if (error instanceof NodeError) {
    switch (error.code) {
      case "no_space":
        return new FsError("ENOSPC", `${doing}: the storage node is full`, { cause: error });
      case "over_quota":
        return new FsError("EDQUOT", `${doing}: ${error.message}`, { cause: error });
      case "not_authorized":
        return new FsError("EACCES", `${doing}: not authorized`, { cause: error });
      case "key_revoked":
        return new FsError("EKEYREVOKED", `${doing}: ${error.message}`);
      case "not_found":
        return new FsError("ESTALE", `${doing}: gone from the storage node`, { cause: error });
      default:
        return new FsError("EIO", `${doing}: ${error.message}`, { cause: error });
    }
  }
  if (error instanceof TransportError || error instanceof IntegrityError || error instanceof RecordFormatError) {
    return new FsError("EIO", `${doing}: ${error.message}`, { cause: error });
  }
  return error;
}

/** Whether an error from toFsError means that the node does not have the requested object. */
export function isGoneFromNode(error: unknown): boolean {
  return error instanceof FsError && error.cause instanceof NodeError && error.cause.code === "not_found";
}
