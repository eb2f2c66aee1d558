/** An S3 server on loopback whose faults a test chooses. */
import { type BucketRequest, type BucketResponse, chunkOfKey, isDeletion, MemoryBucket, parseRequest } from "./memory-bucket.ts";

export const SCRIPTED_KEYS = { AWS_ACCESS_KEY_ID: "key", AWS_SECRET_ACCESS_KEY: "secret" };
export const SCRIPTED_CHUNKS = "s3://bucket/site";
export const NO_RESPONSE = new Promise<never>(() => {});

type Scripted = BucketResponse | Promise<BucketResponse>;

export const deletesChunks = (request: BucketRequest): boolean => isDeletion(request) && chunkOfKey(request.keys[0]) !== undefined;

export class ScriptedS3 implements Disposable {
  bucket = new MemoryBucket();
  readonly requests: BucketRequest[] = [];
  /** Its response replaces the request's execution. */
  rule: (request: BucketRequest) => Scripted | undefined = () => undefined;
  readonly #server = Bun.serve({
    hostname: "127.0.0.1",
    port: 0,
    idleTimeout: 0,
    fetch: async (http) => {
      const request = parseRequest(http.method, new URL(http.url), http.headers, await http.bytes());
      this.requests.push(request);
      const { body, ...init } = await (this.rule(request) ?? this.bucket.execute(request));
      return new Response(body, init);
    },
  });
  readonly endpoint = this.#server.url.origin;
  /** For kiseki serve and kiseki cluster init. */
  readonly args = ["--chunks", SCRIPTED_CHUNKS, "--s3-endpoint", this.endpoint];

  /** The next such request gets `response`, and is not executed. Resolves then, to a function that executes it. */
  delayNext(matches: (request: BucketRequest) => boolean, response: Scripted): Promise<() => void> {
    return new Promise((resolve) => {
      this.rule = (request) => {
        if (!matches(request)) return undefined;
        this.rule = () => undefined;
        resolve(() => void this.bucket.execute(request));
        return response;
      };
    });
  }

  [Symbol.dispose](): void {
    void this.#server.stop(true);
  }
}
