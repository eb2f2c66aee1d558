/**
 * Access control of the dashboard. Without a token or TLS, any client is admitted whose Host header is a loopback address. That check stops
 * DNS rebinding, by which a website could read the dashboard through a visitor's browser. Otherwise a client needs the token or, over TLS,
 * an operator's certificate.
 */
import { createHash, timingSafeEqual } from "node:crypto";
import { fstatSync, openSync } from "node:fs";
import { closing } from "#common/closing.ts";
import { isLoopback } from "#common/config/loopback.ts";
import { readTextFile } from "#common/config/syntax/text-file.ts";
import { isPrivateFile } from "#common/process/private-file.ts";

/** Rejects guessable tokens. 128 bits in base64 have 22 characters. */
const TOKEN_MIN_LENGTH = 16;

/** The configured means of authentication. */
export interface AccessRules {
  /** The token that requests must carry, or null if none is set. */
  readonly token: string | null;
  /** Whether the dashboard is served over TLS. */
  readonly isSecure: boolean;
}

/** The reason for a refusal: no valid token, no operator certificate, or a cross-site request. */
export type Refusal = "token" | "certificate" | "site";

/** Reads a file that only its owner may access. @throws Error, one line */
export function readSecret(path: string): string {
  let fd: number;
  try {
    fd = openSync(path, "r");
  } catch (error) {
    throw new Error(`${path}: can't be read (${(error as NodeJS.ErrnoException).code})`, { cause: error });
  }
  using _opened = closing(fd);
  if (!isPrivateFile(fd, fstatSync(fd).mode)) throw new Error(`${path}: other users can read it; run: chmod 600 ${path}`);
  return readTextFile(path, fd);
}

/** The first line of a token file. @throws Error, one line */
export function readToken(path: string): string {
  const token = readSecret(path).split("\n")[0]?.trim() ?? "";
  if (token.length >= TOKEN_MIN_LENGTH) return token;
  throw new Error(
    `${path}: expected ${TOKEN_MIN_LENGTH} characters or more; create a token with: head -c 18 /dev/urandom | base64 > ${path}`,
  );
}

/** The reason to refuse a request, or null if the request is allowed. */
export function refusalOf(request: Request, { token, isSecure }: AccessRules, isOperator: boolean): Refusal | null {
  // Refuse cross-site requests. Old browsers and other clients do not send this header.
  const site = request.headers.get("sec-fetch-site");
  if (site !== null && site !== "same-origin" && site !== "none") return "site";
  if (isOperator) return null;
  if (token !== null) return hasToken(request, token) ? null : "token";
  if (isSecure) return "certificate";
  const host = (request.headers.get("host") ?? "").replace(/:\d+$/, "").replace(/^\[(.*)\]$/, "$1");
  return isLoopback(host) ? null : "site";
}

/** Accepts "Bearer TOKEN", or "Basic" with the token as password, for which a browser prompts. */
function hasToken(request: Request, token: string): boolean {
  const [scheme = "", value = ""] = (request.headers.get("authorization") ?? "").split(" ");
  const given =
    scheme.toLowerCase() === "basic"
      ? Buffer.from(value, "base64")
          .toString()
          .replace(/^[^:]*:/, "")
      : value;
  // Compare digests of equal length, in constant time.
  const digest = (text: string): Buffer => createHash("sha256").update(text).digest();
  return timingSafeEqual(digest(given), digest(token));
}
