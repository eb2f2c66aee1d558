/**
 * The single place that maps the errors of all layers to a one-line message with a remedy, and an exit status. Only unexpected errors show
 * a stack.
 *
 * Errors are told apart by `name`, not by instanceof: importing their classes would load TLS, cryptography and libfuse for `kiseki
 * --version`.
 */

import type { PoolError } from "#client/cache/pool/cache-error.ts";
import type { MountError } from "#client/fuse/setup/mount-error.ts";
import { type CommandError, ExitStatus, type Failure } from "#common/process/failure.ts";
import { limitsBehind } from "#common/process/system/process-limits.ts";
import type { NodeError, TransportError } from "#common/protocol/errors.ts";

/** Plain words for the error codes in connection errors. */
const CONNECTION_CODES = new Map([
  ["ECONNREFUSED", "connection refused"],
  ["ECONNRESET", "connection reset"],
  ["EHOSTUNREACH", "no route to host"],
  ["ENETUNREACH", "network is unreachable"],
  ["ENOTFOUND", "no such host"],
]);

/** These errors repeat the words of another process or of the user, so no limit of this process is their cause. */
const RELAYED_ERRORS = ["CommandError", "ConfigError", "ControlError", "NodeError", "TransportError"];

/** These errors name their own remedy, or concern the access to an object store, which no check of the node's data repairs. */
const NEEDS_NO_VERIFY =
  /; (see: |restore it |check the disk)|no credentials for the S3 store|the object store \S+ (refused|can't be reached):/;

function transportFailure(error: TransportError): Failure {
  const text = error.message.replace(/\bE[A-Z]{4,}\b/g, (code) => CONNECTION_CODES.get(code) ?? code);
  switch (error.kind) {
    case "unreachable":
    case "timeout":
    case "closed":
    case "aborted":
      return { exitStatus: ExitStatus.unreachable, message: `${text}; is the storage node running, and is --data-addr right?` };
    case "version":
      return { exitStatus: ExitStatus.unreachable, message: text };
    case "refused":
      return { exitStatus: ExitStatus.failure, message: text };
    case "untrue":
      return { exitStatus: ExitStatus.failure, message: `${text}; do not use this storage node until its operator has investigated` };
    case "tls":
      return {
        exitStatus: ExitStatus.notAuthorized,
        // After a semicolon, the text names its remedy itself.
        message: /; (run|check) /.test(text) ? text : `${text}; do the credentials belong to this cluster, and are they still valid?`,
      };
    case "not_authorized":
      return {
        exitStatus: ExitStatus.notAuthorized,
        message: `${text}; ask the operator of the storage node for valid credentials`,
      };
  }
}

function nodeFailure(error: NodeError): Failure {
  const failed = (remedy: string): Failure => ({ exitStatus: ExitStatus.failure, message: `${error.message}${remedy}` });
  switch (error.code) {
    case "not_authorized":
      // After a semicolon, the node has named the remedy itself.
      return {
        exitStatus: ExitStatus.notAuthorized,
        message: error.message.includes("; ") ? error.message : `${error.message}; the credentials do not allow this`,
      };
    case "key_revoked":
      return { exitStatus: ExitStatus.notAuthorized, message: error.message };
    case "fabric":
      return failed("; use -o transport=tcp to mount without the fabric");
    case "moved":
      return { exitStatus: ExitStatus.unreachable, message: "no node of the cluster serves the tenant now; see: kiseki cluster status" };
    case "shutting_down":
    case "session_lost":
    case "lock_lost":
    case "recalled":
    case "lapsed":
      return { exitStatus: ExitStatus.unreachable, message: `${error.message}; try again when the storage node is back` };
    case "no_space":
      return failed("; the storage node's disk is full: free space there, or delete files");
    case "not_found":
      return failed("; see: kiseki namespace list");
    case "not_empty":
      return failed("; delete its contents first, or use --force");
    case "io":
    case "damaged":
      return failed(NEEDS_NO_VERIFY.test(error.message) ? "" : "; check the storage node's log, and run: kiseki serve --verify");
    case "exists":
    case "bad_request":
    case "missing_chunk":
    case "too_many":
    case "over_quota":
      return failed("");
  }
}

function isSystemError(error: Error): error is NodeJS.ErrnoException {
  return "code" in error && typeof error.code === "string" && /^E[A-Z0-9]+$/.test(error.code);
}

/** Bun's message is "ENOENT: no such file or directory, open '/x'". */
function systemFailure(error: NodeJS.ErrnoException): Failure {
  const message = error.message.replace(/^E[A-Z0-9]+: /, "");
  const remedy = error.code === "EFBIG" ? "; raise the file size limit (ulimit -f) of the mount or command that writes it" : "";
  return { exitStatus: ExitStatus.failure, message: message.replace(/^([^,']+), \w+ '([^']+)'$/, "$2: $1") + remedy };
}

/** Describes any error for the user. An empty message means that it was already reported. */
export function failureOf(error: unknown): Failure {
  if (!(error instanceof Error)) return { exitStatus: ExitStatus.failure, message: `internal error: ${String(error)}` };
  // A `using` cleanup has failed after an earlier error, which is the cause.
  if (error instanceof SuppressedError) return failureOf(error.suppressed);
  const limits = RELAYED_ERRORS.includes(error.name) ? null : limitsBehind(error.message);
  if (limits !== null) return { exitStatus: ExitStatus.failure, message: `${error.message}: ${limits}` };
  switch (error.name) {
    case "CommandError":
      return { exitStatus: (error as CommandError).exitStatus, message: error.message };
    case "ConfigError":
      return { exitStatus: ExitStatus.usage, message: error.message };
    case "TransportError":
      return transportFailure(error as TransportError);
    case "NodeError":
      return nodeFailure(error as NodeError);
    case "MountError":
      return { exitStatus: (error as MountError).kind === "option" ? ExitStatus.usage : ExitStatus.failure, message: error.message };
    case "PoolError":
      return {
        exitStatus: (error as PoolError).code === "not_yours" ? ExitStatus.notAuthorized : ExitStatus.failure,
        message: error.message,
      };
    case "CacheDirectoryError":
    case "StagingError":
    case "StagingRefusal":
    case "CacheCapacityExceeded":
    case "ControlError":
    case "ControlUnreachable":
    case "CredentialsError":
    case "IntegrityError":
    case "PkiError":
    case "RecoveryError":
      return { exitStatus: ExitStatus.failure, message: error.message };
  }
  if (isSystemError(error)) return systemFailure(error);
  // A plain Error was thrown on purpose and says what is wrong; a TypeError or the like was not.
  if (error.constructor === Error) return { exitStatus: ExitStatus.failure, message: error.message };
  return { exitStatus: ExitStatus.failure, message: `internal error: ${error.message}`, stack: error.stack ?? "" };
}
