/** How a gRPC call fails. The kubelet and the sidecars choose by the code whether to retry, and put the message into events. */
import { failureOf } from "#client/assembly/error-messages.ts";
import { ExitStatus, withoutPasswords } from "#common/process/failure.ts";

export const Code = {
  ok: 0,
  canceled: 1,
  invalidArgument: 3,
  deadlineExceeded: 4,
  notFound: 5,
  alreadyExists: 6,
  permissionDenied: 7,
  resourceExhausted: 8,
  failedPrecondition: 9,
  aborted: 10,
  outOfRange: 11,
  unimplemented: 12,
  internal: 13,
  unavailable: 14,
  unauthenticated: 16,
} as const;
export type Code = (typeof Code)[keyof typeof Code];

const CODE_NAMES = new Map(Object.entries(Code).map(([name, code]) => [code, name]));

/** The label of a call's error in the metrics; null: it has succeeded. */
export function errorName(code: Code): string | null {
  return code === Code.ok ? null : (CODE_NAMES.get(code) ?? null);
}

/** A failure whose message is complete: one line with the cause and the remedy. */
export class StatusError extends Error {
  override readonly name = "StatusError";
  readonly code: Code;

  constructor(code: Code, message: string, options?: { cause?: unknown }) {
    super(message, options);
    this.code = code;
  }
}

const CODES: Partial<Record<ExitStatus, Code>> = {
  [ExitStatus.usage]: Code.invalidArgument,
  [ExitStatus.unreachable]: Code.unavailable,
  [ExitStatus.notAuthorized]: Code.permissionDenied,
};

/** Gives any error the message that a command would print for it. */
export function statusOf(error: unknown): StatusError {
  if (error instanceof StatusError) return error;
  const { exitStatus, message } = failureOf(error);
  return new StatusError(CODES[exitStatus] ?? Code.internal, withoutPasswords(message), { cause: error });
}

/** Protocol buffers cannot tell an absent string or list from an empty one. @throws StatusError */
export function required<T>(value: T | undefined, field: string): T {
  if (value === undefined || value === "" || (Array.isArray(value) && value.length === 0))
    throw new StatusError(Code.invalidArgument, `the request has no ${field}`);
  return value;
}
