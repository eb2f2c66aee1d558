/** The --out of `kiseki tenant grant` and `issuer`. */
import { existsSync } from "node:fs";
import { dirname, resolve } from "node:path";
import { type CredentialsFile, writeCredentialsFile } from "#client/crypto/credentials.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";

/** The path of a new file; null: standard output. @throws CommandError */
export function checkedOut(text: string): string | null {
  if (text === "-") return null;
  const out = resolve(text);
  if (!existsSync(dirname(out)))
    throw new CommandError(ExitStatus.failure, `${dirname(out)}: no such directory; create it with: mkdir -p ${dirname(out)}`);
  if (existsSync(out)) throw new CommandError(ExitStatus.failure, `${out}: already exists; give another --out`);
  return out;
}

/** Writes the file, and prints its `description` on the stream that does not carry it. */
export async function deliver(file: CredentialsFile, out: string | null, description: string): Promise<void> {
  if (out === null) await Bun.write(Bun.stdout, `${JSON.stringify(file, null, 2)}\n`);
  else await writeCredentialsFile(out, file);
  (out === null ? process.stderr : process.stdout).write(description);
}
