/** Runs `credentials_command`. The command may contain a token and prints keys, so no message repeats it or its output. */
import { FILE_MAX_BYTES } from "#client/crypto/credentials.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { commandEnvironment } from "#common/process/lifecycle/mount-environment.ts";

/** The text that takes the place of a file's path in messages. */
export const COMMAND_OUTPUT = "the output of the credentials command";
/** Covers a slow secret store, or a login over SSH. */
export const COMMAND_TIMEOUT_MS = 30_000;

interface CommandRun {
  readonly timeoutMs: number;
  /** The command shares the caller's standard error and process group, so that it can prompt. Otherwise its messages are discarded. */
  readonly isAttended: boolean;
  readonly stop?: AbortSignal;
}

/** Returns the output, which the caller must wipe. @throws CommandError */
export async function runCredentialsCommand(command: string, { timeoutMs, isAttended, stop }: CommandRun): Promise<Buffer> {
  // The first run uses the mount process's directory too, so that a relative path fails at once and not at the first renewal.
  const child = Bun.spawn(["/bin/sh", "-c", command], {
    cwd: "/",
    env: commandEnvironment(),
    stdin: "ignore",
    stderr: isAttended ? "inherit" : "ignore",
    detached: !isAttended,
  });
  const failure = (what: string): CommandError =>
    new CommandError(ExitStatus.failure, `the credentials command ${what}; it must print a credentials file, and exit with 0`);
  const parts: Uint8Array[] = [];
  const collect = async (): Promise<void> => {
    let bytes = 0;
    for await (const part of child.stdout) {
      parts.push(part);
      bytes += part.length;
      if (bytes > FILE_MAX_BYTES) throw failure("printed too much");
    }
    await child.exited;
    if (child.signalCode !== null) throw failure(`was ended by ${child.signalCode}`);
    if (child.exitCode !== 0) throw failure(`exited with status ${child.exitCode}`);
    if (bytes === 0) throw failure("printed nothing");
  };
  const cancelled = Promise.withResolvers<never>();
  const kill = (): void => {
    try {
      if (isAttended) child.kill("SIGKILL");
      else process.kill(-child.pid, "SIGKILL");
    } catch {
      // The command has exited.
    }
  };
  const cancel = (): void => {
    kill();
    cancelled.reject(failure(`did not finish within ${Math.round(timeoutMs / 1_000)} s`));
  };
  const timer = setTimeout(cancel, timeoutMs);
  stop?.addEventListener("abort", cancel);
  try {
    await Promise.race([collect(), cancelled.promise]);
    return Buffer.concat(parts);
  } finally {
    clearTimeout(timer);
    stop?.removeEventListener("abort", cancel);
    if (child.exitCode === null && child.signalCode === null) kill();
    for (const part of parts) part.fill(0);
  }
}
