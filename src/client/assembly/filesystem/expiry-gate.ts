/** Applies the expiry of a mount's credentials (../credentials/expiry.ts) to its filesystem. */
import type { Filesystem } from "#client/fs/filesystem.ts";
import { FsError } from "#client/fs/posix/errno.ts";
import type { WriteGate } from "#client/fs/volume-table.ts";
import type { CredentialsExpiry } from "../credentials/expiry.ts";

const CLOSING = new FsError("EKEYEXPIRED", "the mount's credentials are about to expire");
/** The errno of every other call that needs the node. */
const ENDED = new FsError("EIO", "the mount's credentials have expired or were revoked");

function gateOf(expiry: CredentialsExpiry): WriteGate {
  return {
    get refusal() {
      const { state } = expiry;
      return state === "closing" ? CLOSING : state === "expired" || state === "refused" ? ENDED : null;
    },
    get closeWaitsForNode() {
      const { state } = expiry;
      return state !== "valid" && state !== "expiring";
    },
  };
}

/** Returns the flush for CredentialsRenewal.start. */
export function applyExpiry(expiry: CredentialsExpiry, filesystem: Filesystem): () => void {
  filesystem.setGate(gateOf(expiry));
  let isFlushing = false;
  return () => {
    if (isFlushing) return;
    isFlushing = true;
    // The data stays buffered after a failure, which close and fsync report.
    void filesystem
      .syncAll()
      .catch(() => undefined)
      .finally(() => {
        isFlushing = false;
      });
  };
}
