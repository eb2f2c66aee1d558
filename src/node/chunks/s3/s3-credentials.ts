/**
 * The node's S3 credentials: from the environment, a role, or a file in AWS's format, which is reread when the store rejects them.
 *
 *     [default]
 *     aws_access_key_id = ...
 *     aws_secret_access_key = ...
 *     aws_session_token = ...          for temporary credentials
 */
import { existsSync, statSync } from "node:fs";
import { join } from "node:path";
import { readTextFile } from "#common/config/syntax/text-file.ts";
import { discard } from "#common/discard.ts";
import { homeDirectory } from "#common/process/home-directory.ts";
import { isPrivateFile } from "#common/process/private-file.ts";
import { type S3Keys, S3Role } from "./s3-role.ts";

type Environment = Readonly<Record<string, string | undefined>>;

export class S3Credentials {
  readonly #file: string | null;
  #source: S3Keys | S3Role;

  /**
   * A null `file` tries the environment, AWS's default file and a role, in that order. `region` is the token service's.
   * @throws Error, one line
   */
  constructor(file: string | null, environment: Environment = process.env, region?: string) {
    const own = file === null ? keysOf(environment) : null;
    const home = homeDirectory();
    const usual = environment.AWS_SHARED_CREDENTIALS_FILE ?? (home === null ? null : join(home, ".aws", "credentials"));
    const path = file ?? (own === null && usual !== null && existsSync(usual) ? usual : null);
    const stored = path === null ? null : readFile(path);
    if (file !== null && stored === null)
      throw new Error(`${file}: no aws_access_key_id and aws_secret_access_key under [${profileName()}]`);
    this.#file = stored === null ? null : path;
    this.#source = own ?? stored ?? new S3Role(region);
  }

  /** Whether neither the environment nor a file has keys, so that `keys` asks for a role. */
  get needsRole(): boolean {
    return this.#source instanceof S3Role;
  }

  /** @throws NodeError "io": there are none */
  async keys(): Promise<S3Keys> {
    return this.#source instanceof S3Role ? await this.#source.keys() : this.#source;
  }

  /** Call when the store has rejected `refused`. Returns whether different credentials are available now. */
  async refresh(refused: S3Keys): Promise<boolean> {
    if (this.#source instanceof S3Role) await this.#source.renew();
    try {
      if (this.#file !== null) this.#source = readFile(this.#file) ?? this.#source;
    } catch (error) {
      // The file is being replaced, or is invalid. The next rejection rereads it.
      discard(error);
    }
    return !Bun.deepEquals(await this.keys(), refused);
  }
}

function keysOf(named: Environment): S3Keys | null {
  const { AWS_ACCESS_KEY_ID: accessKeyId, AWS_SECRET_ACCESS_KEY: secretAccessKey, AWS_SESSION_TOKEN: sessionToken } = named;
  if (!accessKeyId || !secretAccessKey) return null;
  return { accessKeyId, secretAccessKey, ...(sessionToken ? { sessionToken } : {}) };
}

function profileName(): string {
  return process.env.AWS_PROFILE ?? "default";
}

/**
 * The keys in a credentials file, or null if the profile has no keys. AWS's own reader would accept a file that others can read, and fail
 * on a byte order mark.
 * @throws Error, one line
 */
function readFile(path: string): S3Keys | null {
  const stats = statSync(path, { throwIfNoEntry: false });
  if (stats === undefined) throw new Error(`${path}: no such S3 credentials file`);
  if (!isPrivateFile(path, stats.mode))
    throw new Error(`${path}: these credentials are readable by group or others; run: chmod 600 ${path}`);
  const profile = profileName();
  const named: Record<string, string> = {};
  let isOurs = false;
  for (const line of readTextFile(path).split("\n")) {
    const section = /^\s*\[\s*(.+?)\s*\]/.exec(line)?.[1];
    if (section !== undefined) isOurs = section === profile;
    const [, name, value] = /^\s*(aws_\w+)\s*=\s*(\S+)/i.exec(line) ?? [];
    if (isOurs && name !== undefined && value !== undefined) named[name.toUpperCase()] = value;
  }
  return keysOf(named);
}
