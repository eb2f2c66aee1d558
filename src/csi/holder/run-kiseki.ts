/** Runs this binary's commands as children, since a process that waits for a FUSE reply cannot exit. */
import { withTimeout } from "#common/async/timeout.ts";
import type { Logger } from "#common/log.ts";
import { orDefault } from "#common/or-default.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { ownCommand } from "#common/process/lifecycle/own-command.ts";

/** Starts each message of a command. */
const PREFIX = "kiseki: ";
/** After a failure, how long to wait for the command's message if a mount process keeps the pipe open. */
const MESSAGE_TIMEOUT_MS = 1_000;

/** Resolves to the standard output. Kills the command after any `timeoutMs`. @throws CommandError with its message and exit status */
export async function runKiseki(args: readonly string[], timeoutMs?: number): Promise<string> {
  const limit = timeoutMs === undefined ? {} : ({ timeout: timeoutMs, killSignal: "SIGKILL" } as const);
  const child = Bun.spawn([...ownCommand(), ...args], { cwd: "/", stdio: ["ignore", "pipe", "pipe"], ...limit });
  const [stdout, stderr, status] = await Promise.all([new Response(child.stdout).text(), new Response(child.stderr).text(), child.exited]);
  if (status !== 0) throw failureOf(args, status, stderr.split("\n"));
  return stdout;
}

/** Runs `kiseki mount`. The mount inherits its standard error, which this process logs for as long as the mount lives. @throws CommandError */
export async function runMount(mountpoint: string, options: readonly string[], log: Logger): Promise<void> {
  const args = ["mount", ...options, "--log-file", "/dev/stderr", "--", mountpoint];
  const child = Bun.spawn([...ownCommand(), ...args], { cwd: "/", stdio: ["ignore", "ignore", "pipe"] });
  const messages: string[] = [];
  let onText = (line: string): void => void messages.push(line);
  const ended = forwardLog(child.stderr, mountpoint, (line) => onText(line));
  const status = await child.exited;
  if (status !== 0) await withTimeout(ended, MESSAGE_TIMEOUT_MS);
  onText = (line) => log.warn({ mountpoint }, line);
  if (status !== 0) throw failureOf(args, status, messages);
  for (const line of messages) onText(line);
}

/** Copies a mount's log records to standard error, each with the mountpoint. `onText` gets the other lines. Never rejects. */
export async function forwardLog(stream: ReadableStream<Uint8Array>, mountpoint: string, onText: (line: string) => void): Promise<void> {
  const decoder = new TextDecoder();
  let rest = "";
  const forward = (line: string): void => {
    const record = recordOf(line);
    if (record !== null) process.stderr.write(`${JSON.stringify({ ...record, mountpoint })}\n`);
    else if (line !== "") onText(line);
  };
  try {
    for await (const part of stream) {
      const lines = (rest + decoder.decode(part, { stream: true })).split("\n");
      rest = lines.pop() ?? "";
      lines.forEach(forward);
    }
  } catch {
    // The writers were killed.
  }
  forward(rest);
}

function recordOf(line: string): object | null {
  return orDefault(null, () => (line.startsWith("{") ? (JSON.parse(line) as object) : null));
}

/** Warnings precede the failure's line, and the mount's other output may follow it. */
function failureOf([command]: readonly string[], status: number, lines: readonly string[]): CommandError {
  const message =
    lines.findLast((line) => line.startsWith(PREFIX))?.slice(PREFIX.length) ?? `kiseki ${command} ended with status ${status}`;
  return new CommandError(Object.values(ExitStatus).find((known) => known === status) ?? ExitStatus.failure, message);
}
