/**
 * Temporary credentials from AWS's default provider chain: a profile that assumes a role or runs a credential_process, a web identity token (EKS),
 * a container's role (ECS, EKS Pod Identity), or an EC2 instance's (IMDSv2).
 *
 * They are renewed five minutes before their expiry, or when the store rejects them.
 */
import { homeDirectory } from "#common/process/home-directory.ts";
import { NodeError } from "#common/protocol/errors.ts";

/** A metadata service is local. Without one, a starting node fails after this long. */
const METADATA_TIMEOUT_MS = 2_000;
/** The token service is remote. */
const STS_TIMEOUT_MS = 10_000;
/** AWS provides new credentials at least this long before the old ones expire. */
const RENEW_AHEAD_MS = 300_000;
/** Minimum interval between requests, because the service throttles. */
const ASK_PAUSE_MS = 1_000;

const ignore = (): void => {};
/** The library's default logger writes to the console, and its messages may quote a response. */
const SILENT = { debug: ignore, info: ignore, warn: ignore, error: ignore };

export interface S3Keys {
  readonly accessKeyId: string;
  readonly secretAccessKey: string;
  readonly sessionToken?: string;
}

export class S3Role {
  readonly #region: string | undefined;
  #known: { readonly keys: S3Keys; readonly endMs: number } | null = null;
  #failure = "";
  #asking: Promise<void> = Promise.resolve();
  /** The performance.now() from which credentials may be requested again. */
  #nextAskMs = 0;

  constructor(region?: string) {
    this.#region = region;
  }

  /** Renews the credentials in the background shortly before they expire. @throws NodeError "io" if there never were any */
  async keys(): Promise<S3Keys> {
    const leftMs = (this.#known?.endMs ?? 0) - Date.now();
    if (leftMs <= 0) await this.renew();
    else if (leftMs < RENEW_AHEAD_MS) void this.renew();
    // Return them even if they have expired by our clock: the store's clock decides.
    if (this.#known !== null) return this.#known.keys;
    throw new NodeError(
      "io",
      `no credentials for the S3 store: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, give --s3-credentials FILE (mode 0600), or give this machine a role (role lookup: ${this.#failure})`,
    );
  }

  /** All callers share one request. Never rejects: a failure keeps the previous credentials. */
  renew(): Promise<void> {
    if (performance.now() >= this.#nextAskMs) this.#asking = this.#fetch();
    return this.#asking;
  }

  async #fetch(): Promise<void> {
    this.#nextAskMs = Number.POSITIVE_INFINITY;
    // The library fails unless it finds a home directory. It also takes one from this variable of Windows, which nothing else reads.
    if (homeDirectory() === null) process.env.USERPROFILE ||= "/nonexistent";
    try {
      const { defaultProvider } = await import("@aws-sdk/credential-provider-node");
      // A new provider each time: one that is kept returns its cached credentials after the store has rejected them.
      const { accessKeyId, secretAccessKey, sessionToken, expiration } = await defaultProvider({
        logger: SILENT,
        ignoreCache: true,
        timeout: METADATA_TIMEOUT_MS,
        maxRetries: 0,
        ec2MetadataV1Disabled: true,
        clientConfig: {
          ...(this.#region === undefined ? {} : { region: this.#region }),
          requestHandler: { connectionTimeout: STS_TIMEOUT_MS, requestTimeout: STS_TIMEOUT_MS, throwOnRequestTimeout: true },
        },
      })();
      const keys = { accessKeyId, secretAccessKey, ...(sessionToken ? { sessionToken } : {}) };
      this.#known = { keys, endMs: expiration?.getTime() ?? Number.POSITIVE_INFINITY };
    } catch (error) {
      this.#failure = reasonOf(error);
    }
    this.#nextAskMs = performance.now() + ASK_PAUSE_MS;
  }
}

/** Describes an error without its message: a parser's may quote a secret. */
function reasonOf(error: unknown): string {
  if (!(error instanceof Error)) return "unknown error";
  if (error.name === "CredentialsProviderError") return "no profile, web identity, container or instance provides one";
  return "code" in error ? String(error.code) : error.name;
}
