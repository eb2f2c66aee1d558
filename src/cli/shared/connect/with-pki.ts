import { PkiError } from "#common/pki/cluster.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";

/** Rethrows `error`, and converts a PkiError into a CommandError. */
export function withPki<T>(error: unknown): T {
  if (error instanceof PkiError) throw new CommandError(ExitStatus.failure, error.message, { cause: error });
  throw error;
}
