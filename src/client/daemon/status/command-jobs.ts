/**
 * Runs a long user command in slices (client/control/user-commands.ts). It advances only while a request of its sender is waiting, so the
 * sender can show progress, and ends it by not asking again.
 */
import type { UserResponse } from "#client/control/user-commands.ts";
import type { UserView } from "#client/fs/names/user-view.ts";
import { FsError } from "#client/fs/posix/errno.ts";

/** The time between two reports of progress. */
const SLICE_MS = 250;
/** A paused job is dropped after this time. A sender that was only suspended then starts another one for the remaining entries. */
const PAUSE_MAX_MS = 60_000;

/** `beforePause` runs before each pause, which may be the job's end. */
export type ReportProgress = (done: number, total: number | null, beforePause?: () => Promise<void>) => Promise<void>;

/** Pauses the job with this response, until its sender asks again. */
export type Pause = (response: UserResponse) => Promise<void>;

type Work = (onProgress: ReportProgress, pause: Pause) => Promise<unknown>;

/** Continues a job for one slice, on behalf of a new request. */
type Resume = (view: UserView) => Promise<UserResponse>;

export class CommandJobs {
  readonly #paused = new Map<string, Resume>();

  /** Continues the sender's job with this id, or starts `work`. Without an id it runs to its end. */
  advance(id: string | undefined, view: UserView, work: Work): Promise<UserResponse> {
    const key = `${view.caller.uid} ${id}`;
    return this.#paused.get(key)?.(view) ?? this.#start(id === undefined ? null : key, view, work);
  }

  #start(key: string | null, view: UserView, work: Work): Promise<UserResponse> {
    let response = Promise.withResolvers<UserResponse>();
    let sliceEndMs = performance.now() + SLICE_MS;
    const pause: Pause = async (interim) => {
      if (key === null) return;
      const resumed = Promise.withResolvers<void>();
      const timer = setTimeout(() => {
        this.#paused.delete(key);
        resumed.reject(new FsError("EINTR"));
      }, PAUSE_MAX_MS).unref();
      this.#paused.set(key, ({ caller }) => {
        clearTimeout(timer);
        this.#paused.delete(key);
        view.caller = caller;
        response = Promise.withResolvers();
        sliceEndMs = performance.now() + SLICE_MS;
        resumed.resolve();
        return response.promise;
      });
      response.resolve(interim);
      await resumed.promise;
    };
    const onProgress: ReportProgress = async (done, total, beforePause) => {
      if (key === null || performance.now() < sliceEndMs) return;
      await beforePause?.();
      await pause({ progress: { done, total } });
    };
    work(onProgress, pause).then(
      (result) => response.resolve({ result }),
      (error: unknown) => response.reject(error),
    );
    return response.promise;
  }
}
