/** Finds and unlocks a client's credentials. */

import { type Credentials, openCredentialsText, readPrivateFile } from "#client/crypto/credentials.ts";
import { findCredentials } from "#common/config/credentials-path.ts";
import type { ClientConfig } from "#common/config/mount-config.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { askPassphrase, type PassphraseSource, readPassphrase } from "#common/process/passphrase.ts";
import { COMMAND_OUTPUT, COMMAND_TIMEOUT_MS, runCredentialsCommand } from "./credentials/credentials-command.ts";

type OnPassphrase = (passphrase: Buffer) => void;

/** The passphrase, if the credentials have one, comes from `source` or else from the terminal. */
async function unlock(path: string, bytes: Buffer, source: PassphraseSource | null, onPassphrase?: OnPassphrase): Promise<Credentials> {
  return await openCredentialsText(
    path,
    bytes,
    async () => {
      const passphrase = source === null ? askPassphrase(`Passphrase of ${path}: `) : readPassphrase(source);
      onPassphrase?.(passphrase);
      return passphrase;
    },
    () =>
      process.stderr.write(
        `kiseki: warning: ${path}: an earlier release ignored the bytes of the passphrase that are not UTF-8; set it again with: kiseki tenant passphrase ${path}\n`,
      ),
  );
}

type Wanted = Pick<ClientConfig, "credentialsPath" | "credentialsCommand" | "tenant" | "passphrase">;

/**
 * Unlocks the credentials from the file, the command, or the tenant's default file. `path` names that source in messages.
 * @throws CommandError, CredentialsError
 */
export async function findAndUnlock(wanted: Wanted, onPassphrase?: OnPassphrase): Promise<{ path: string; credentials: Credentials }> {
  const { credentialsPath, credentialsCommand, tenant, passphrase } = wanted;
  if (credentialsPath === null && credentialsCommand !== null) {
    const output = await runCredentialsCommand(credentialsCommand, { timeoutMs: COMMAND_TIMEOUT_MS, isAttended: true });
    return { path: COMMAND_OUTPUT, credentials: await unlock(COMMAND_OUTPUT, output, passphrase, onPassphrase) };
  }
  const path = credentialsPath ?? findCredentials(tenant ?? "");
  return { path, credentials: await unlock(path, await readPrivateFile(path), passphrase, onPassphrase) };
}

/** Asks for the passphrase where there is one. @throws CommandError, CredentialsError */
export async function openCredentials(config: ClientConfig): Promise<Credentials> {
  const { path, credentials } = await findAndUnlock(config);
  if (config.tenant !== null && config.tenant !== credentials.tenant) {
    throw new CommandError(
      ExitStatus.notAuthorized,
      `${path}: these are the credentials of tenant ${credentials.tenant}, not of ${config.tenant}; use --tenant ${credentials.tenant} or another file`,
    );
  }
  return credentials;
}
