/**
 * Repeats the kernel's permission check for the open of a file whose mode or owner another mount has changed. The kernel ignores attributes
 * that race with a write or an invalidation, and then checks against the former ones. This check refuses only what is certainly forbidden.
 */
import { FsError } from "#client/fs/posix/errno.ts";
import { type Attr, after, UNKNOWN_ID } from "#client/fs/posix/vfs.ts";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { threadStatus } from "#common/process/system/thread-status.ts";
import { fuse_open_in } from "#ffi/libfuse3/kernel.ts";
import { shownAccess } from "../wire/attributes.ts";
import { BODY } from "../wire/requests.ts";
import type { OperationContext } from "./operation-context.ts";
import { accessOf } from "./root-squash.ts";

/** The bits of CAP_DAC_OVERRIDE and CAP_DAC_READ_SEARCH. */
const OVERRIDING_CAPABILITIES = 0b110n;

/** Checks the current request, an OPEN by a user other than root. @throws FsError EACCES */
export function recheckOpen({ vfs, request, replies, hasAcls }: OperationContext): MaybePromise<void> {
  const { ino, uid, gid, pid } = request;
  const view = vfs.kernelView?.(ino);
  if (view?.attributes.hasForeignAccess !== true || uid === UNKNOWN_ID) return;
  const bits = accessOf(request.u32(BODY + fuse_open_in.flags));
  const mayBeAllowed = (attr: Attr): boolean => {
    const file = shownAccess(attr, replies.settings.owner);
    const [owner = false, group = false, others = false] = [6, 3, 0].map((shift) => ((file.mode >> shift) & bits) === bits);
    if (uid === file.uid ? owner : group && others) return true;
    const status = threadStatus(pid);
    // overlayfs and the NFS server act with other credentials than their thread's.
    if (status !== null && status("Uid").at(-1) !== String(uid)) return true;
    if ((BigInt(`0x${status?.("CapEff")[0] ?? 0}`) & OVERRIDING_CAPABILITIES) !== 0n) return true;
    if (uid === file.uid) return false;
    // With an ACL, the group's bits limit all named users and groups.
    if (status === null || (hasAcls && (attr.aclSummary ?? 0) !== 0)) return group || others;
    return gid === file.gid || status("Groups").includes(String(file.gid)) ? group : others;
  };
  // The cached attributes lack a change that another mount still buffers.
  return after(vfs.getattr(ino), (attr) => {
    if (!mayBeAllowed(attr)) throw new FsError("EACCES");
  });
}
