/** Completes the node's refusal of an unmigrated tenant with the exact command to run. */

import { resolve } from "node:path";
import { pushAll } from "#common/arrays.ts";
import { findCredentials } from "#common/config/credentials-path.ts";
import type { PassphraseSource } from "#common/process/passphrase.ts";
import { isUnmigratedError, unmigratedError } from "#common/protocol/model/migration.ts";

export interface Connection {
  readonly addrs: readonly string[];
  readonly tenant: string;
  /** The credentials file that was given, or null if it was found by the tenant's name or a command supplies the credentials. */
  readonly credentialsPath: string | null;
  readonly credentialsCommand: string | null;
  readonly passphrase: PassphraseSource | null;
}

export function shellWord(text: string): string {
  return /^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}

/** Returns any other error as it is. */
export function withMigrateCommand(
  error: unknown,
  { addrs, tenant, credentialsPath, credentialsCommand, passphrase }: Connection,
): unknown {
  if (!isUnmigratedError(error)) return error;
  const words = ["kiseki", "migrate", "--data-addr", addrs.join(",")];
  // A command may contain a token, so it is not repeated.
  if (credentialsPath === null && credentialsCommand !== null) words.push("--credentials-command", "COMMAND");
  else words.push("--credentials", resolve(credentialsPath ?? findCredentials(tenant)));
  if (passphrase !== null)
    pushAll(words, "file" in passphrase ? ["--passphrase-file", resolve(passphrase.file)] : ["--passphrase-command", "COMMAND"]);
  return unmigratedError(error.subject, words.map(shellWord).join(" "));
}
