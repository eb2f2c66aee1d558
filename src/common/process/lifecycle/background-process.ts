/**
 * Daemonizes a command; both ends are in this file. JavaScript cannot fork, so the binary starts itself again, detached, in its own session
 * and in /. Settings and keys go through standard input, never through arguments or the environment. The child reports readiness or failure
 * in one line on standard output. It closes that output when its start is complete, and afterwards only logs.
 *
 * The rest of a daemon's life is in this directory: own-command.ts gives its command and environment, runtime-file.ts and pid-file.ts let
 * other processes find it, stop-signal.ts handles its signals, and end-by-force.ts kills it. ../system/ reads /proc and /sys, and lists the
 * kernel's features.
 */

import { closeSync, constants, existsSync, mkdirSync, openSync, readSync, writeSync } from "node:fs";
import { dirname } from "node:path";
import { createThreadLogger, type Logger, reopenLog } from "#common/log.ts";
import { replaceInherited } from "#ffi/libc/libc.ts";
import { CommandError, ExitStatus, type Failure } from "../failure.ts";
import { STANDARD_ERROR } from "../standard-error.ts";
import { lowLimits } from "../system/process-limits.ts";
import { ownCommand, type Program, servingEnvironment } from "./own-command.ts";
import { takeStartupWarnings } from "./startup-warnings.ts";
import { whileServing } from "./stop-signal.ts";

/** The separator between the settings, one line of JSON, and the secrets on standard input. */
const NEWLINE = 0x0a;
/** Settings and credentials have some 10 KiB. */
const INPUT_MAX_BYTES = 1 << 20;

/** The child's one-line JSON response. */
type Response<R> = { readonly ready: R; readonly warnings?: readonly string[] } | { readonly failure: Failure };

/** @throws CommandError */
export function openLog(path: string): number {
  try {
    // O_CREAT would wait for a frozen filesystem even if the file exists.
    if (existsSync(path)) return openSync(path, constants.O_WRONLY | constants.O_APPEND);
    mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
    return openSync(path, "a", 0o600);
  } catch (error) {
    throw new CommandError(
      ExitStatus.failure,
      `can't write the log ${path} (${(error as Error).message}); choose another with --log-file`,
      {
        cause: error,
      },
    );
  }
}

/** How to start a process. */
export interface Launch extends Program {
  readonly env: Record<string, string>;
  /** The file for the runtime's own output. null: this process's standard error. */
  readonly errorFile: string | null;
}

export interface BackgroundStart<C> {
  /** How to start the child. The default is this binary and environment, with the log as standard error. */
  readonly launch?: Launch;
  /** The subcommand that runs the background process. */
  readonly command: readonly string[];
  /** The child's name in messages: "the mount process". */
  readonly name: string;
  readonly config: C;
  /** The child's log file, or null for this process's standard error. */
  readonly logFile: string | null;
  /** Passed to the child as raw bytes, and then wiped. */
  readonly secrets: Uint8Array;
  /**
   * Whether the child gets its own session. false keeps the child in this session, for a caller that waits for it. The scheduler shares
   * CPUs between sessions first (sched(7), autogroup), so on busy CPUs a mount and its applications slow each other down if their sessions
   * differ. Default: true.
   */
  readonly isDetached?: boolean;
  /** A descriptor that the child gets as its number 3. This process closes it. */
  readonly passed?: number | null;
  /** The error message if the user interrupts the start. */
  readonly interrupted: string;
}

export interface ReadyProcess<R> {
  readonly response: R;
  /** Waits until the child has also finished the steps of its start that follow its response, or has exited. */
  untilSettled(): Promise<void>;
}

/**
 * Starts the process and returns its response once it is ready. It then outlives this process.
 * @throws CommandError with the child's message and exit status
 */
export async function startBackground<C, R>(start: BackgroundStart<C>, stop: AbortSignal): Promise<ReadyProcess<R>> {
  if (stop.aborted) throw new CommandError(ExitStatus.failure, start.interrupted);
  const { logFile, name, passed = null } = start;
  const { command, argv0, env, errorFile } = start.launch ?? defaultLaunch(logFile);
  const log = errorFile === null || errorFile === STANDARD_ERROR ? null : openLog(errorFile);
  const child = Bun.spawn([...command, ...start.command], {
    argv0,
    cwd: "/",
    detached: start.isDetached ?? true,
    env,
    // Standard error captures the runtime's own crash output.
    stdio: ["pipe", "pipe", log ?? "inherit", ...(passed === null ? [] : [passed])],
  });
  for (const fd of [log, passed]) if (fd !== null) closeSync(fd);
  // SIGUSR2, because the child may already have the terminal's signal, and a second one would kill it.
  const end = (): void => child.kill("SIGUSR2");
  stop.addEventListener("abort", end);
  child.stdin.write(`${JSON.stringify(start.config)}\n`);
  child.stdin.write(start.secrets);
  await child.stdin.end();
  start.secrets.fill(0);

  const response = await readResponse<R>(child.stdout);
  stop.removeEventListener("abort", end);
  if (response === null) {
    await child.exited;
    if (stop.aborted) throw new CommandError(ExitStatus.failure, start.interrupted);
    const how = child.signalCode === null ? `status ${child.exitCode}` : child.signalCode;
    const remedies = [lowLimits(), logFile === null ? null : `see ${logFile}`].filter((remedy) => remedy !== null);
    throw new CommandError(ExitStatus.failure, [`${name} ended (${how}) before it was ready`, ...remedies].join("; "));
  }
  if ("failure" in response) {
    await child.exited;
    throw new CommandError(response.failure.exitStatus, response.failure.message);
  }
  child.unref();
  for (const warning of response.warnings ?? []) process.stderr.write(`kiseki: warning: ${warning}\n`);
  const untilSettled = async (): Promise<void> => {
    // Only the end of the output follows the response.
    await child.stdout.getReader().read();
  };
  return { response: response.ready, untilSettled };
}

function defaultLaunch(logFile: string | null): Launch {
  const command = ownCommand();
  return { command, argv0: command[0], env: servingEnvironment(), errorFile: logFile };
}

/** The first line; null when the other end closed without one. */
async function readResponse<R>(stream: ReadableStream<Uint8Array>): Promise<Response<R> | null> {
  let received = "";
  const decoder = new TextDecoder();
  const reader = stream.getReader();
  while (!received.includes("\n")) {
    const { done, value } = await reader.read();
    if (done) return null;
    received += decoder.decode(value, { stream: true });
  }
  reader.releaseLock();
  return JSON.parse(received.slice(0, received.indexOf("\n"))) as Response<R>;
}

/** Reads all of standard input. A stream would leave copies of the secrets behind. @throws Error if it is too long */
function readInput(): Uint8Array {
  const buffer = new Uint8Array(INPUT_MAX_BYTES);
  let length = 0;
  for (let got = -1; got !== 0; length += got) {
    if (length === buffer.length) throw new Error(`standard input: more than ${INPUT_MAX_BYTES} bytes`);
    got = readSync(0, buffer, length, buffer.length - length, null);
  }
  return buffer.subarray(0, length);
}

/** The inputs of the background process. */
export interface BackgroundJob<C, R> {
  readonly config: C;
  readonly secrets: Uint8Array;
  readonly log: Logger;
  readonly stop: AbortSignal;
  /** Call it once, to release the parent. `settled` stands for the remaining steps of the start, and must not reject. */
  readonly onReady: (response: R, settled?: Promise<void>) => void;
}

/** The child's end. A failure of `main` before readiness is sent to the parent. A later or unexpected one is logged. */
export async function runBackground<C extends { logLevel: Parameters<typeof createThreadLogger>[0]; logFile: string | null }, R>(
  main: (job: BackgroundJob<C, R>) => Promise<void>,
  describe: (error: unknown) => Failure,
): Promise<void> {
  const input = readInput();
  const end = input.indexOf(NEWLINE);
  const config = JSON.parse(new TextDecoder().decode(input.subarray(0, end))) as C;
  const log = createThreadLogger(config.logLevel, config.logFile);
  let hasResponded = false;
  const respond = (message: Response<R>, settled?: Promise<void>): void => {
    if (hasResponded) return;
    hasResponded = true;
    writeSync(1, `${JSON.stringify(message)}\n`);
    if (settled === undefined) detachFromTerminal();
    else void settled.then(detachFromTerminal);
  };
  try {
    await main({
      config,
      secrets: input.subarray(end + 1),
      log,
      stop: whileServing(() => reopenLog(log)),
      onReady: (ready, settled) => respond({ ready, warnings: takeStartupWarnings() }, settled),
    });
  } catch (error) {
    const failure = describe(error);
    // Do not log errors that the parent prints: the log may belong to a running mount of the same directory.
    if (hasResponded || failure.stack !== undefined) log.fatal({ err: error }, failure.message);
    respond({ failure: { exitStatus: failure.exitStatus, message: failure.message } });
    process.exitCode = failure.exitStatus;
  }
}

/** Redirects standard input and output to /dev/null, so that their numbers are not reused once the parent's pipes are gone. */
function detachFromTerminal(): void {
  const nothing = openSync("/dev/null", "r+");
  for (const fd of [0, 1]) replaceInherited(nothing, fd);
  closeSync(nothing);
}
