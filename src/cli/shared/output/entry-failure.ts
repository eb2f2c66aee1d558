/** Reports failures for commands that go on with the next file after a failure, and then exit with 1. */
import { FsError } from "#client/fs/posix/errno.ts";
import { endsRun, reasonOf } from "#client/sync/failures.ts";
import { formatLocation, type Location } from "#client/sync/location.ts";
import { errnoOf } from "#client/sync/tree.ts";
import { CommandError, ExitStatus, reportFailure } from "#common/process/failure.ts";

/** A string is a path in a mount. @throws the error, or its cause, if every further entry would fail too */
export function reportEntryFailure(location: Location | string, error: unknown): void {
  if (error instanceof CommandError) {
    process.exitCode = reportFailure({ exitStatus: error.exitStatus, message: error.message });
    return;
  }
  if (typeof location === "string") {
    if (errnoOf(error) === 0) throw error;
    process.exitCode = reportFailure({ exitStatus: ExitStatus.failure, message: `${location}: ${reasonOf(error)}` });
    return;
  }
  if (!(error instanceof FsError)) throw error;
  const failure = new CommandError(ExitStatus.failure, `${formatLocation(location)}: ${reasonOf(error)}`, { cause: error });
  if (endsRun(error)) throw error.cause ?? new Error(failure.message);
  reportEntryFailure(location, failure);
}
