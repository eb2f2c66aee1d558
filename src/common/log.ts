/** The log: one JSON object a line (pino), on standard error or appended to a file, without secrets. */
import { appendFileSync } from "node:fs";
import { type DestinationStream, pino } from "pino";
import type { LogLevel } from "#common/config/mount-config.ts";
import { logViolationsTo } from "#common/metrics/invariants.ts";
import { LogThread } from "./process/log-thread/log-thread.ts";
import { STANDARD_ERROR } from "./process/standard-error.ts";

/** What all code logs to. `fields.err` is serialized as an error. */
export interface Logger {
  /** The lowest level that is logged. Only code that must cost nothing otherwise asks for it: see isTracing. */
  readonly level?: string;
  trace?(fields: object, message: string): void;
  debug(fields: object, message: string): void;
  info(fields: object, message: string): void;
  warn(fields: object, message: string): void;
  error(fields: object, message: string): void;
}

export type LoggerMethod = Exclude<keyof Logger, "level">;

/** Whether each call and request is to be logged. */
export function isTracing(logger: Logger | undefined): boolean {
  return logger?.level === "trace";
}

/** A time for the trace, to the microsecond. */
export function roundedMs(ms: number): number {
  return Math.round(ms * 1_000) / 1_000;
}

/** Fields that never reach the log, wherever an object with them is logged, up to two levels deep. */
const SECRET_FIELDS = ["kek", "key", "dataKey", "passphrase", "password", "secret", "privateKey", "plaintext"];
const REDACTED_PATHS = SECRET_FIELDS.flatMap((field) => [field, `*.${field}`, `*.*.${field}`]);

/** A file that gets a copy of each warning and error of a mount or node. Tests cannot know where each process has its log. */
const WARNINGS_FILE = process.env.KISEKI_DEBUG_WARNINGS;
/** pino's numbers for warn, error and fatal. */
const WARNING_LINE = /^\{"level":[456]0,/;

/**
 * Creates the process's logger. `file` is created with mode 0600 and appended to, so that logrotate's copytruncate works; null is standard
 * error. Lines are written synchronously, so they survive a crash. If the disk refuses writes, the newest LOG_WAITING_MAX_BYTES are
 * buffered and the process continues.
 */
export function createLogger(level: LogLevel, file: string | null = null, { isOfNode = false } = {}) {
  const destination = pino.destination(
    file === null || file === STANDARD_ERROR
      ? { dest: 2, sync: true, maxLength: LOG_WAITING_MAX_BYTES }
      : { dest: file, append: true, mkdir: true, mode: 0o600, sync: true, maxLength: LOG_WAITING_MAX_BYTES },
  );
  // A full disk: nobody could be told of it.
  destination.on("error", () => {});
  const logger = loggerFor(level, isOfNode ? copyingWarnings(destination) : destination);
  if (file !== null && file !== STANDARD_ERROR) reopeners.set(logger, () => destination.reopen());
  return logger;
}

/** Creates the logger of a process that applications wait for. A thread writes its lines, so a log that hangs does not stop the process. */
export function createThreadLogger(level: LogLevel, file: string | null): pino.Logger {
  const onDropped = (lines: number): void => logger.warn({ lines }, "log lines were dropped while the log did not respond");
  const thread = new LogThread(file === STANDARD_ERROR ? null : file, LOG_WAITING_MAX_BYTES, onDropped);
  const logger = loggerFor(level, copyingWarnings(thread));
  reopeners.set(logger, () => thread.reopen());
  return logger;
}

function loggerFor(level: LogLevel, destination: DestinationStream): pino.Logger {
  const logger = pino(
    { level, redact: { paths: REDACTED_PATHS, censor: "[redacted]" }, timestamp: pino.stdTimeFunctions.isoTime },
    destination,
  );
  logViolationsTo((fields, message) => logger.error(fields, message));
  return logger;
}

function copyingWarnings(destination: DestinationStream): DestinationStream {
  if (WARNINGS_FILE === undefined) return destination;
  return {
    write(line) {
      try {
        if (WARNING_LINE.test(line)) appendFileSync(WARNINGS_FILE, line, { mode: 0o600 });
      } catch {
        // The log itself still gets the line.
      }
      destination.write(line);
    },
  };
}

/** Lines that wait for a disk that takes none. */
const LOG_WAITING_MAX_BYTES = 1024 * 1024;
const reopeners = new WeakMap<object, () => void>();

/** Opens the log's file again by its name: it was moved away. Standard error stays what it is. */
export function reopenLog(logger: Logger): void {
  reopeners.get(logger)?.();
}
