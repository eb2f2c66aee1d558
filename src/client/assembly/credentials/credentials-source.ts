/** Where a running client finds newer credentials: the file or the command that supplied its first ones. */
import { stat } from "node:fs/promises";
import { identityOf, readPrivateFile, type TenantIdentity } from "#client/crypto/credentials.ts";
import { findCredentials } from "#common/config/credentials-path.ts";
import type { ClientConfig } from "#common/config/mount-config.ts";
import { orDefault } from "#common/or-default.ts";
import { COMMAND_OUTPUT, runCredentialsCommand } from "./credentials-command.ts";

export interface CredentialsSource {
  /** The source's name in messages. */
  readonly name: string;
  /** A command issues what its user may have now, whereas a file with less access may be a mistake. */
  readonly mayNarrow: boolean;
  /** Returns a stamp that changes whenever the file does. null: the source is a command, which is run by the clock. */
  stamp(): Promise<string | null>;
  /**
   * Reads the credentials. Returns null if there is no file. A mount does not need it any more, so its user may have deleted it.
   * @throws CredentialsError, CommandError
   */
  read(timeoutMs: number, stop: AbortSignal): Promise<TenantIdentity | null>;
}

const NO_FILE = "";

/** Polls, because inotify misses a swapped symbolic link higher up in the path, and changes on a network filesystem. */
function fileSource(path: string): CredentialsSource {
  const stamp = async (): Promise<string> => {
    const stats = await stat(path, { bigint: true }).catch((error: NodeJS.ErrnoException) => error);
    if (stats instanceof Error) return stats.code === "ENOENT" ? NO_FILE : stats.message;
    return stats.isFile() ? `${stats.dev} ${stats.ino} ${stats.size} ${stats.mtimeNs} ${stats.ctimeNs}` : NO_FILE;
  };
  return {
    name: path,
    mayNarrow: false,
    stamp,
    read: async () => ((await stamp()) === NO_FILE ? null : identityOf(path, await readPrivateFile(path))),
  };
}

function commandSource(command: string): CredentialsSource {
  return {
    name: COMMAND_OUTPUT,
    mayNarrow: true,
    stamp: () => Promise.resolve(null),
    read: async (timeoutMs, stop) =>
      identityOf(COMMAND_OUTPUT, await runCredentialsCommand(command, { timeoutMs, isAttended: false, stop })),
  };
}

/** The source of a client's renewals, or null if the tenant's default file is gone, or the file must not be read. */
export function sourceOf({ credentialsCommand, credentialsPath, tenant, ignoresRenewals }: ClientConfig): CredentialsSource | null {
  if (ignoresRenewals === true) return null;
  if (credentialsCommand !== null) return commandSource(credentialsCommand);
  return orDefault(null, () => fileSource(credentialsPath ?? findCredentials(tenant ?? "")));
}
