/** How a command fails: a line on standard error, with the remedy, and an exit status. */
import { printable } from "./printable.ts";

/** Exit statuses, documented in docs/reference/COMMANDS.md. */
export const ExitStatus = { ok: 0, failure: 1, usage: 2, unreachable: 3, notAuthorized: 4 } as const;
export type ExitStatus = (typeof ExitStatus)[keyof typeof ExitStatus];

/** A failure whose message is complete: one line that says what is wrong and what to do. */
export class CommandError extends Error {
  override readonly name = "CommandError";
  readonly exitStatus: ExitStatus;

  constructor(exitStatus: ExitStatus, message: string, options?: { cause?: unknown }) {
    super(message, options);
    this.exitStatus = exitStatus;
  }
}

/** The error for a wrong option or argument. */
export function usageError(message: string): CommandError {
  return new CommandError(ExitStatus.usage, message);
}

/** An error's message and exit status. `stack` is set only for unexpected errors. */
export interface Failure {
  readonly exitStatus: ExitStatus;
  readonly message: string;
  readonly stack?: string;
}

/** A URL up to the end of its password. The password may contain "@", and resolving the URL as a path leaves one slash. */
const URL_WITH_PASSWORD = /(:\/\/?[^\s/:]*:)\S*@/g;

/** Errors quote the user's arguments and end up in job logs, so they must not repeat a password that was typed into a URL. */
export function withoutPasswords(message: string): string {
  return message.replace(URL_WITH_PASSWORD, "$1***@");
}

/** Orders the lines of an error. A person reads from the top, but a script such as Slurm's Prolog takes the last line for the cause. */
export function withDetails(cause: string, details: string): string {
  return process.stderr.isTTY === true ? cause + details : details + cause;
}

/** Prints the failure on standard error, in one line, and returns the exit status. `hint` has further lines, such as the usage. */
export function reportFailure({ message, stack, exitStatus }: Failure, hint = ""): ExitStatus {
  const cause = message === "" ? "" : `kiseki: ${printable(withoutPasswords(message).replaceAll("\n", " "))}\n`;
  process.stderr.write(withDetails(cause, stack === undefined ? hint : `${withoutPasswords(stack)}\n`));
  return exitStatus;
}
