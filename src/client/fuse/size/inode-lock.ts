/**
 * The kernel's lock of one inode (i_rwsem). A writer holds it from reading the size until after its reply. So while the lock's holder waits
 * for this mount, no writer can be about to act on an outdated size.
 */
import { withTimeout } from "#common/async/timeout.ts";
import { countingExpiry } from "#common/metrics/expired-waits.ts";
import type { SyscallKind } from "#common/process/system/current-syscall.ts";

/** The probe gets a free lock in well under this time. Only a longer wait is worth asking whether the waiting caller holds the lock. */
const FREE_LOCK_MS = 2;
/** The longest wait if the caller may be the holder, so that the probe never gets the lock. A writer needs a few time slices at most. */
const MAYBE_OWN_LOCK_MS = 50;
/** The longest wait for any other holder, such as a writer that gets no CPU. */
const OTHERS_LOCK_MS = 5_000;

/** Has the probe take the lock. It calls `onAttempt` just before, and `whileLocked` once it has the lock. */
export type TakeLock = (onAttempt: () => void, whileLocked: () => Promise<void> | undefined) => Promise<void>;

export class InodeLock {
  readonly #take: TakeLock;
  /** Requests that hold the lock, and have no reply yet. */
  #holders = 0;
  /** The running and waiting actions of whileHeld(). */
  readonly #actions = new Set<Promise<unknown>>();
  /** Resolves to true when the next holder arrives, and to false if the probe fails. null: no action waits. */
  #nextHolder: PromiseWithResolvers<boolean> | null = null;
  /** Resolves when the probe is about to take the lock. null: no probe runs. */
  #probeAttempt: Promise<void> | null = null;

  constructor(take: TakeLock) {
    this.#take = take;
  }

  /** Records that a request which holds the lock has arrived. */
  enter(): void {
    this.#holders++;
    this.#wakeActions(true);
  }

  /** Ends an enter(). The request's reply must wait for the result, because running actions rely on its lock. */
  leave(): Promise<void> | undefined {
    this.#holders--;
    return this.#actions.size === 0 ? undefined : Promise.allSettled(this.#actions).then(() => undefined);
  }

  /** Runs `action` while the lock is held. If that cannot be arranged in time, it runs all the same, with `isHeld` false. */
  whileHeld<T>(callersSyscall: () => Promise<SyscallKind>, action: (isHeld: boolean) => Promise<T>): Promise<T> {
    const running = (this.#holders > 0 ? action(true) : this.#awaitHolder(callersSyscall).then(action)).finally(() =>
      this.#actions.delete(running),
    );
    this.#actions.add(running);
    return running;
  }

  async #awaitHolder(callersSyscall: () => Promise<SyscallKind>): Promise<boolean> {
    this.#nextHolder ??= Promise.withResolvers();
    const { promise: holder } = this.#nextHolder;
    this.#probeAttempt ??= this.#startProbe();
    await countingExpiry("inode_lock", Promise.race([holder, this.#probeAttempt]), OTHERS_LOCK_MS);
    const isHeld = await withTimeout(holder, FREE_LOCK_MS);
    if (isHeld !== undefined) return isHeld;
    // lseek(SEEK_END) holds the lock and a read does not, but their requests are the same.
    const syscall = await callersSyscall();
    if (syscall === "lseek") return true;
    if (syscall === "inspection") return (await countingExpiry("inode_lock", holder, OTHERS_LOCK_MS)) === true;
    return (await countingExpiry("untraced_lock", holder, MAYBE_OWN_LOCK_MS)) === true;
  }

  #startProbe(): Promise<void> {
    const attempt = Promise.withResolvers<void>();
    const whileLocked = (): Promise<void> | undefined => {
      // An action that begins later needs another probe.
      this.#probeAttempt = null;
      this.enter();
      return this.leave();
    };
    void this.#take(attempt.resolve, whileLocked).then(() => {
      if (this.#probeAttempt !== attempt.promise) return;
      this.#probeAttempt = null;
      this.#wakeActions(false);
    });
    return attempt.promise;
  }

  #wakeActions(isHeld: boolean): void {
    this.#nextHolder?.resolve(isHeld);
    this.#nextHolder = null;
  }
}
