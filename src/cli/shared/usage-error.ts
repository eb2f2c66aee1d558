import { CommandError, ExitStatus } from "#common/process/failure.ts";

/** Arguments or options are missing, or do not go together. The command's usage is printed too; it would not help with a bad value. */
export class UsageError extends CommandError {
  constructor(message: string) {
    super(ExitStatus.usage, message);
  }
}
