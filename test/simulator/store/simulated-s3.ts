/**
 * An S3 store behind a gateway on a bad day. It takes the place of fetch, so the nodes run their real S3 client.
 *
 * - s3-silence, s3-reset, s3-5xx, s3-200-error: the store executes the request never, once or twice, up to 10 minutes later.
 * - s3-404 (without a body), s3-409, s3-slow-down: the same, up to a minute later.
 * - s3-403: AccessDenied, for a request or for the objects of a batch. It is never executed.
 */
import { AwsV4Signer } from "aws4fetch";
// A node imports these on demand, which would take real time.
import "#node/chunks/disk-cache/cache-directories.ts";
import "#node/chunks/disk-cache/chunk-cache.ts";
import "#node/chunks/placement/object-chunk-stores.ts";
import "#node/chunks/s3/open-bucket.ts";
import "#node/chunks/s3/s3-place.ts";
import { parseChunksPlace } from "#common/config/chunks-place.ts";
import {
  type BucketRequest,
  type BucketResponse,
  isDeletion,
  MemoryBucket,
  parseRequest,
  s3Error,
} from "../../support/stores/memory-bucket.ts";
import type { History } from "../history.ts";
import type { Network } from "../network.ts";
import { type Random, stream } from "../runtime/random.ts";
import { SimProcess, scheduler } from "../runtime/scheduler.ts";

export const S3_HOST = "s3";
export const S3_CHUNKS = "s3://bucket/site";
/** For StorageNodeOptions. No request leaves the process. */
export const S3_OPTIONS = { chunks: { place: parseChunksPlace(S3_CHUNKS) ?? undefined, endpoint: "http://127.0.0.1:1" } };
/** The latest execution of a request whose outcome is unknown, and of one that was turned away. */
const UNKNOWN_MS = 600_000;
const TURNED_AWAY_MS = 60_000;

/** A node that cannot reach its store at its start exits, and its service manager starts it again. */
export function isStoreOutage(error: unknown): error is Error {
  return error instanceof Error && error.message.includes("the object store s3://");
}

interface StoreFault {
  /** null: there is none. */
  readonly respond: (request: BucketRequest, random: Random) => BucketResponse | "reset" | null;
  /** The store executes the request never, once or twice within this time. 0: never. */
  readonly lateMs: number;
}

function errorForEach({ keys }: BucketRequest, code: string): BucketResponse {
  return {
    status: 200,
    body: `<DeleteResult>${keys.map((key) => `<Error><Key>${key}</Key><Code>${code}</Code></Error>`).join("")}</DeleteResult>`,
  };
}

const inBatchOr = (status: number, code: string) => (request: BucketRequest, random: Random) =>
  request.kind === "deleteMany" && random.chance(0.5) ? errorForEach(request, code) : s3Error(status, code);

export const STORE_FAULTS: Record<string, StoreFault> = {
  "s3-silence": { respond: () => null, lateMs: UNKNOWN_MS },
  "s3-reset": { respond: () => "reset", lateMs: UNKNOWN_MS },
  "s3-5xx": {
    respond: (_, random) =>
      random.pick([s3Error(500, "InternalError"), { status: 502 }, s3Error(503, "ServiceUnavailable"), { status: 504, body: "<html/>" }]),
    lateMs: UNKNOWN_MS,
  },
  "s3-200-error": { respond: inBatchOr(200, "InternalError"), lateMs: UNKNOWN_MS },
  "s3-403": { respond: inBatchOr(403, "AccessDenied"), lateMs: 0 },
  "s3-404": { respond: () => ({ status: 404 }), lateMs: TURNED_AWAY_MS },
  "s3-409": { respond: () => s3Error(409, "ConditionalRequestConflict"), lateMs: TURNED_AWAY_MS },
  "s3-slow-down": { respond: () => s3Error(503, "SlowDown"), lateMs: TURNED_AWAY_MS },
};

interface Storm {
  readonly name: string;
  /** The part of the requests that it strikes. */
  readonly rate: number;
  readonly isForDeletions: boolean;
}

export class SimulatedS3 {
  readonly bucket = new MemoryBucket();
  readonly storms = new Set<Storm>();
  readonly #history: History;
  readonly #network: Network;
  readonly #random = stream("s3");
  readonly #process = new SimProcess(S3_HOST);
  readonly #latencyMs = this.#random.pick([2, 30, 300]);
  /** The requests that are still to be executed. */
  readonly #late = new Set<() => void>();

  constructor(history: History, network: Network) {
    this.#network = network;
    this.#history = history;
    this.bucket.hasConditions = this.#random.chance(0.8);
    Object.assign(process.env, { AWS_ACCESS_KEY_ID: "key", AWS_SECRET_ACCESS_KEY: "secret" });
    Object.assign(globalThis, { fetch: this.#fetch.bind(this) });
    // WebCrypto would take real time.
    AwsV4Signer.prototype.sign = async function () {
      return this;
    };
  }

  executeLateRequests(): void {
    for (const execute of this.#late) execute();
  }

  #fetch(
    url: URL,
    { method, headers, body, signal }: { method: string; headers: Headers; body?: Uint8Array; signal: AbortSignal },
  ): Promise<object> {
    const [caller, request] = [scheduler.current, parseRequest(method, url, headers, body)];
    const delayMs = (): number => this.#random.scale(0.5, this.#latencyMs);
    return new Promise((resolve, reject) => {
      signal.addEventListener("abort", () => reject(signal.reason));
      const blockedMs = this.#network.blockedMs(caller.host, S3_HOST);
      this.#process.post(blockedMs + delayMs(), () => {
        // The caller gave up before it had a connection, so the store never saw the request.
        if (blockedMs > 0 && signal.aborted) return;
        const response = this.#serve(request);
        if (response === null) return;
        caller.post(delayMs(), () => {
          if (response === "reset") return reject(Object.assign(new Error(), { code: "ECONNRESET" }));
          const bytes = Buffer.from(response.body ?? "");
          resolve({
            status: response.status,
            headers: new Headers({ ...response.headers, "content-length": `${bytes.length}` }),
            bytes: async () => bytes,
          });
        });
      });
    });
  }

  #serve(request: BucketRequest): ReturnType<StoreFault["respond"]> {
    const random = this.#random;
    const storm = [...this.storms].find(({ rate, isForDeletions }) => (isDeletion(request) || !isForDeletions) && random.chance(rate));
    if (storm === undefined) return this.bucket.execute(request);
    const { respond, lateMs } = STORE_FAULTS[storm.name];
    const subject = `${request.kind} ${request.keys.map((key) => key.slice(-12)).join()}`;
    const isChange = request.kind === "put" || isDeletion(request);
    if (isChange) this.#history.note("s3", `${storm.name}: ${subject}`);
    for (let times = isChange && lateMs > 0 ? random.pick([0, 1, 1, 2]) : 0; times > 0; times--) {
      const execute = (): void => {
        if (!this.#late.delete(execute)) return;
        this.#history.note("s3", `executes ${subject}`);
        this.bucket.execute(request);
      };
      this.#late.add(execute);
      this.#process.post(random.scale(random.pick([0.1, 5_000]), lateMs), execute);
    }
    return respond(request, random);
  }
}
