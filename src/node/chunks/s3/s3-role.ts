/** Temporary credentials of the role that a container (ECS, EKS Pod Identity) or an EC2 instance (IMDSv2) runs under. */
import { readFile } from "node:fs/promises";
import { request } from "node:http";
import { z } from "zod";
import { NodeError } from "../../../protocol/errors.ts";

const INSTANCE_ENDPOINT = "http://169.254.169.254";
const CONTAINER_ENDPOINT = "http://169.254.170.2";
/** Credentials come by plain HTTP: only from this machine, and from the agents of ECS and EKS. */
const CONTAINER_HOSTS = /^(localhost|127(\.\d+){3}|\[::1\]|169\.254\.170\.(2|23)|\[fd00:ec2::23\])$/;
/** The service is on this machine; where there is none, a node that starts waits so long to say so. */
const ASK_MS = 2_000;
/** An answer has some 2 KB. */
const ANSWER_MAX_BYTES = 65_536;
/** The token of IMDSv2 is used for two requests. */
const TOKEN_SECONDS = 60;
/** AWS has the next credentials at least so long before these end. */
const RENEW_AHEAD_MS = 300_000;
/** The service throttles: it is asked this often at most. */
const ASK_PAUSE_MS = 1_000;

export type Environment = Readonly<Record<string, string | undefined>>;

export interface S3Keys {
  readonly accessKeyId: string;
  readonly secretAccessKey: string;
  readonly sessionToken?: string;
}

const answerSchema = z.object({
  AccessKeyId: z.string().min(1),
  SecretAccessKey: z.string().min(1),
  Token: z.string(),
  Expiration: z.iso.datetime({ offset: true }),
});

export class S3Role {
  readonly #environment: Environment;
  #known: { readonly keys: S3Keys; readonly endMs: number } | null = null;
  #failure = "";
  #asking: Promise<void> = Promise.resolve();
  /** performance.now() */
  #nextAskMs = 0;

  constructor(environment: Environment) {
    this.#environment = environment;
  }

  /** Shortly before they end, new ones are fetched while these are still used. @throws NodeError "io": there never were any */
  async keys(): Promise<S3Keys> {
    const leftMs = (this.#known?.endMs ?? 0) - Date.now();
    if (leftMs <= 0) await this.renew();
    else if (leftMs < RENEW_AHEAD_MS) void this.renew();
    // Even those that have ended by our clock: the store's decides.
    if (this.#known !== null) return this.#known.keys;
    throw new NodeError(
      "io",
      `no credentials for the S3 store: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, give --s3-credentials FILE (mode 0600), or give this machine a role (asking for one: ${this.#failure})`,
    );
  }

  /** One request for all callers. Never rejects: what was known stays. */
  renew(): Promise<void> {
    if (performance.now() >= this.#nextAskMs) this.#asking = this.#fetch();
    return this.#asking;
  }

  async #fetch(): Promise<void> {
    this.#nextAskMs = Number.POSITIVE_INFINITY;
    try {
      const text = (await askContainer(this.#environment)) ?? (await askInstance(this.#environment));
      const {
        AccessKeyId: accessKeyId,
        SecretAccessKey: secretAccessKey,
        Token: sessionToken,
        Expiration,
      } = answerSchema.parse(JSON.parse(text));
      this.#known = { keys: { accessKeyId, secretAccessKey, ...(sessionToken ? { sessionToken } : {}) }, endMs: Date.parse(Expiration) };
    } catch (error) {
      // The words of parsers may quote a secret.
      if (error instanceof NodeError) this.#failure = error.message;
      else this.#failure = error instanceof Error && "code" in error ? String(error.code) : "the answer can't be read";
    }
    this.#nextAskMs = performance.now() + ASK_PAUSE_MS;
  }
}

/** null: this is no container with a role. */
async function askContainer(environment: Environment): Promise<string | null> {
  const { AWS_CONTAINER_CREDENTIALS_RELATIVE_URI: path, AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE: tokenFile } = environment;
  const address = path ? `${CONTAINER_ENDPOINT}${path}` : environment.AWS_CONTAINER_CREDENTIALS_FULL_URI;
  if (!address) return null;
  const url = new URL(address);
  if (url.protocol !== "http:" || !CONTAINER_HOSTS.test(url.hostname))
    throw new NodeError("io", "the container's endpoint must be http:// on loopback, or that of ECS or EKS");
  const token = tokenFile ? (await readFile(tokenFile, "utf8")).trim() : environment.AWS_CONTAINER_AUTHORIZATION_TOKEN;
  return await ask("GET", url, token ? { authorization: token } : {});
}

async function askInstance(environment: Environment): Promise<string> {
  if (environment.AWS_EC2_METADATA_DISABLED?.toLowerCase() === "true") throw new NodeError("io", "AWS_EC2_METADATA_DISABLED is set");
  const base = environment.AWS_EC2_METADATA_SERVICE_ENDPOINT || INSTANCE_ENDPOINT;
  const token = await ask("PUT", new URL("/latest/api/token", base), { "x-aws-ec2-metadata-token-ttl-seconds": String(TOKEN_SECONDS) });
  const get = (role: string) =>
    ask("GET", new URL(`/latest/meta-data/iam/security-credentials/${role}`, base), { "x-aws-ec2-metadata-token": token });
  return await get((await get("")).trim());
}

/** Not by fetch, which would go through $HTTP_PROXY. */
function ask(method: "GET" | "PUT", url: URL, headers: Readonly<Record<string, string>>): Promise<string> {
  const { promise, resolve, reject } = Promise.withResolvers<string>();
  const fail = (why: string): void => reject(new NodeError("io", `${url.host} ${why}`));
  const asked = request(url, { method, headers, agent: false }, (response) => {
    if (response.statusCode !== 200) fail(`answered ${response.statusCode}`);
    let text = "";
    response.on("data", (part: Buffer) => {
      text += part.toString("latin1");
      if (text.length > ANSWER_MAX_BYTES) fail("answered too much");
    });
    response.on("error", reject).on("end", () => resolve(text));
  });
  asked.on("error", reject).end();
  const timer = setTimeout(() => fail("does not answer"), ASK_MS);
  return promise.finally(() => {
    clearTimeout(timer);
    asked.destroy();
  });
}
