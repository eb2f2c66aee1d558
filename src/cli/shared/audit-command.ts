/** Writes a line into a node's audit log for each command that changes its data directory from the same host. */
import { existsSync } from "node:fs";
import { hostname } from "node:os";
import { resolve } from "node:path";
import type { Command } from "commander";
import { messageOf } from "#common/message-of.ts";
import { withoutPasswords } from "#common/process/failure.ts";
import { appendAuditLine } from "#node/access/audit-log.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { dataDirectoryOf } from "./connect/own-node.ts";

/** These commands change nothing. Any other command with --data-dir or --ca is logged. */
const READERS: ReadonlySet<string> = new Set([
  "serve",
  "status",
  "clients",
  "tenant list",
  "tenant grants",
  "policy get",
  "policy show-effective",
]);
/** Matches the options whose values may hold a secret. */
const SECRET_OPTION = /command$|^etcdUser$/i;

function directoryOf({ dataDir, ca }: { dataDir?: unknown; ca?: unknown }): DataDirectory | null {
  if (typeof dataDir !== "string") return typeof ca === "string" ? dataDirectoryOf(ca) : null;
  const directory = new DataDirectory(resolve(dataDir));
  return existsSync(directory.database) ? directory : null;
}

/** Call when the command has ended. `name` is as in "tenant create". `failure`: its error message, or null. */
export function auditCommand(command: Command, name: string, failure: string | null): void {
  if (READERS.has(name)) return;
  const typed = Object.entries(command.opts()).filter(([key]) => command.getOptionValueSource(key) === "cli" && !SECRET_OPTION.test(key));
  const hide = (_key: string, value: unknown): unknown => (typeof value === "string" ? withoutPasswords(value) : value);
  const details: object = JSON.parse(JSON.stringify({ arguments: command.args, ...Object.fromEntries(typed) }, hide));
  const who = { role: "local", uid: process.getuid?.() ?? 0, sudoUser: process.env.SUDO_USER } as const;
  const outcome = failure === null ? { outcome: "ok" as const } : { outcome: "failed" as const, reason: withoutPasswords(failure) };
  try {
    const directory = directoryOf(command.opts());
    if (directory !== null) appendAuditLine(directory.audit, { who, from: hostname(), action: `kiseki ${name}`, details, ...outcome });
  } catch (error) {
    // A failed command has one line of output, and has usually failed for the same reason.
    if (failure === null) process.stderr.write(`kiseki: warning: the audit log was not written: ${messageOf(error)}\n`);
  }
}
