/** Standard output for commands that print without bound, and must wait for its reader. */
import { constants } from "node:os";
import { ExitStatus, reportFailure } from "#common/process/failure.ts";

/** A shell's status for a process that SIGPIPE has ended. */
const PIPE_CLOSED_STATUS = 128 + constants.signals.SIGPIPE;

/** Standard output takes no more. It ends the command, whatever else there is to print. */
class OutputError extends Error {
  override readonly name = "OutputError";
}

/** Resolves when `data` may be reused. @throws OutputError */
export function writeOutput(data: Uint8Array | string): Promise<void> {
  return new Promise((resolve, reject) => {
    process.stdout.write(data, (error) => (error ? reject(new OutputError(error.message, { cause: error })) : resolve()));
  });
}

/** Runs `work`, which calls writeOutput. If the reader closes the pipe, as head(1) does, the command ends silently, like cat(1). */
export async function withOutput(work: () => Promise<void>): Promise<void> {
  // Each write gets its own error.
  process.stdout.on("error", () => undefined);
  try {
    await work();
  } catch (error) {
    if (!(error instanceof OutputError)) throw error;
    if ((error.cause as NodeJS.ErrnoException).code === "EPIPE") process.exitCode = PIPE_CLOSED_STATUS;
    // After a failed write to a file, Bun never finishes ending the stream, for which the usual exit would wait.
    else process.exit(reportFailure({ exitStatus: ExitStatus.failure, message: `standard output: ${error.message}` }));
  }
}
