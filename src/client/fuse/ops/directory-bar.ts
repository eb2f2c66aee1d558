/**
 * Holds the requests for the attributes of a barred directory (../invalidate/name-expiries.ts).
 *
 * A thread that had entered the directory before the bar can get its lock, and then checks its permission again. That request looks like any
 * other, but the expiry waits for it. So a request that may be the lock holder's is released in one of these ways:
 *   - A mount of root reads the thread's stack, and lets the holder pass.
 *   - A recall does not say which names change, and usually the kernel has cached none of those. Any request passes once the node has
 *     confirmed all cached names. Its reply is not cached, so the next walk is checked again.
 *   - A mount that may trace the thread reads its system call. If the kernel would retry that, it gives way.
 *   - Otherwise the holder waits too, until the dentries have timed out.
 */
import { FsError } from "#client/fs/posix/errno.ts";
import { UNSEEN_PID } from "#client/fs/posix/vfs.ts";
import { SharedRuns } from "#common/async/shared-runs.ts";
import { withStallTimeout } from "#common/async/timeout.ts";
import { discard } from "#common/discard.ts";
import { countingExpiry } from "#common/metrics/expired-waits.ts";
import { pathCallOf, permissionCheckOf } from "#common/process/system/current-syscall.ts";
import { GET_KEYS_MAX } from "#common/protocol/limits.ts";
import { type Expiry, GONE } from "../invalidate/name-expiries.ts";
import type { OperationContext } from "./operation-context.ts";

/** How long an expiry makes no progress before a held request is suspected of blocking it. */
const SUSPECT_AFTER_MS = 20;
/** How long a retried call waits for the expiry that it has given way to. It ends before the directory would be barred. */
const RETRY_WAIT_MS = 50;
/** The time between two requests that pass. The holder's change usually arrives within it, which shows that the others can wait. */
const PASS_GAP_MS = 5;

type BarContext = Pick<OperationContext, "vfs" | "names">;

const confirmations = new SharedRuns<Expiry, boolean>();
/** Resolves when the next request may pass each bar. */
const nextPass = new WeakMap<Expiry, Promise<void>>();

/** A promise to await before the directory's attributes are read for this thread, or null. It rejects with FsError ESTALE. */
export function beforeEntering(context: BarContext, directory: number, pid: number): Promise<unknown> | null {
  const { expiries, retrying } = context.names;
  const expiry = expiries.of(directory);
  if (expiry === undefined) return null;
  if (expiry.bar === "inherited" || expiry.turnedAway.has(pid)) return expiry.over;
  if (expiry.bar === "raised") return passBar(context, directory, expiry, pid);
  // The call has begun before any bar, so it may go on in any case.
  return pid === UNSEEN_PID || retrying.isFirstAttempt(pid) ? null : countingExpiry("retried_lookup", expiry.over, RETRY_WAIT_MS);
}

async function passBar(context: BarContext, directory: number, expiry: Expiry, pid: number): Promise<void> {
  const { names } = context;
  const askedAtMs = performance.now();
  const wasLocked = names.hasCall(directory);
  // If another call has had the lock meanwhile, this thread has not. To let it pass would only put it in the expiry's way.
  const mayHoldLock = (): boolean => !wasLocked && !names.lastEntries.wasLockedAfter(directory, askedAtMs);
  const isOver = expiry.over.then(() => true);
  if (
    await withStallTimeout(
      isOver,
      SUSPECT_AFTER_MS,
      () => expiry.expiredCount,
      () => false,
    )
  )
    return;
  if (!(mayHoldLock() && (await Promise.race([mayPass(context, directory, expiry, pid, mayHoldLock), isOver])))) await isOver;
}

/** @throws FsError ESTALE: the thread gives way */
async function mayPass(context: BarContext, directory: number, expiry: Expiry, pid: number, mayHoldLock: () => boolean): Promise<boolean> {
  // This returns once the thread sleeps, and only then is its stack complete.
  const call = await pathCallOf(pid);
  const purpose = await permissionCheckOf(pid);
  if (purpose !== "unknown") return purpose === "change";
  const canGiveWay = (call === "rename" || call === "change") && context.names.retrying.isFirstAttempt(pid);
  // A second attempt costs less than the confirmation of a large directory.
  const isConfirmed =
    !(canGiveWay && expiry.names.size > GET_KEYS_MAX) && (await confirmations.join(expiry, () => areTrue(context, directory, expiry)));
  if (isConfirmed) await takeTurn(expiry);
  if (!mayHoldLock()) return false;
  if (isConfirmed || !canGiveWay) return isConfirmed;
  context.names.turnAway(directory, pid);
  throw new FsError("ESTALE");
}

function takeTurn(expiry: Expiry): Promise<void> {
  const turn = nextPass.get(expiry) ?? Promise.resolve();
  nextPass.set(
    expiry,
    turn.then(() => Bun.sleep(PASS_GAP_MS)),
  );
  return turn;
}

/** Whether each dentry that is still to be expired matches the directory, at some moment from now on. */
async function areTrue({ vfs, names }: BarContext, directory: number, expiry: Expiry): Promise<boolean> {
  const cached = [...expiry.names].filter(([, ino]) => ino !== GONE);
  for (let at = 0; at < cached.length && names.expiries.of(directory) === expiry; at += GET_KEYS_MAX) {
    const part = cached.slice(at, at + GET_KEYS_MAX);
    const asked = part.map(([name]) => name);
    const current = await vfs.currentInos?.(directory, asked).catch(discard);
    if (!part.every(([, ino], i) => current?.[i] === ino)) return false;
  }
  return true;
}
