/** The --out of `kiseki tenant create`, `grant` and `issuer`. */
import { existsSync } from "node:fs";
import { dirname, resolve } from "node:path";
import { type CredentialsFile, writeCredentialsFile } from "#client/crypto/credentials.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { reportOut, STANDARD_OUTPUT, writeOut } from "../shared/output/out-file.ts";

/** The path of a new file, or STANDARD_OUTPUT. @throws CommandError */
export function checkedOut(text: string): string {
  if (text === STANDARD_OUTPUT) return text;
  const out = resolve(text);
  if (!existsSync(dirname(out)))
    throw new CommandError(ExitStatus.failure, `${dirname(out)}: no such directory; create it with: mkdir -p ${dirname(out)}`);
  if (existsSync(out))
    throw new CommandError(ExitStatus.failure, `${out}: already exists, and may hold the only key to a tenant's data; give another --out`);
  return out;
}

export async function writeCredentials(file: CredentialsFile, out: string): Promise<void> {
  await (out === STANDARD_OUTPUT ? writeOut(out, `${JSON.stringify(file, null, 2)}\n`) : writeCredentialsFile(out, file));
}

/** Writes the file, and prints its `description` on the stream that does not carry it. */
export async function deliver(file: CredentialsFile, out: string, description: string): Promise<void> {
  await writeCredentials(file, out);
  reportOut(out, description);
}
