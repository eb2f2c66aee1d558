/** The requests that kiseki sends to S3, executed on objects in memory. Tests put their faults around it, which no real server would give. */

export interface BucketRequest {
  readonly kind: "get" | "list" | "put" | "copy" | "delete" | "deleteMany";
  /** Several only for deleteMany. */
  readonly keys: readonly string[];
  readonly query: URLSearchParams;
  readonly headers: Headers;
  readonly body: Buffer;
}

export interface BucketResponse {
  readonly status: number;
  readonly headers?: Record<string, string>;
  readonly body?: string | Uint8Array;
}

/** The chunk's id in an object's key; undefined for another object. */
export function chunkOfKey(key: string): string | undefined {
  return /\/([0-9a-f]{64})(-\d+)?$/.exec(key)?.[1];
}

export function isDeletion({ kind }: BucketRequest): boolean {
  return kind === "delete" || kind === "deleteMany";
}

export function s3Error(status: number, code: string): BucketResponse {
  return { status, body: `<Error><Code>${code}</Code></Error>` };
}

/** `url` has the path style. */
export function parseRequest(method: string, url: URL, headers: Headers, bytes?: Uint8Array): BucketRequest {
  const key = url.pathname.split("/").slice(2).join("/");
  const request = { keys: [key], query: url.searchParams, headers, body: Buffer.from(bytes ?? []) };
  if (method === "GET") return { ...request, kind: key === "" ? "list" : "get" };
  if (method === "PUT") return { ...request, kind: headers.has("x-amz-copy-source") ? "copy" : "put" };
  if (method === "DELETE") return { ...request, kind: "delete" };
  return { ...request, kind: "deleteMany", keys: request.body.toString().match(/(?<=<Key>)[^<]+/g) ?? [] };
}

export class MemoryBucket {
  readonly objects = new Map<string, { readonly bytes: Buffer; readonly modified: Date }>();
  /** False: it ignores If-None-Match and If-Match. */
  hasConditions = true;
  onDeleted: (key: string) => void = () => {};

  get chunkKeys(): string[] {
    return [...this.objects.keys()].filter((key) => chunkOfKey(key) !== undefined);
  }

  execute(request: BucketRequest): BucketResponse {
    const { kind, keys, query } = request;
    if (kind === "list") return this.#list(query.get("prefix") ?? "", query.has("delimiter"));
    if (kind === "put") return this.#put(request);
    if (!isDeletion(request)) return this.#read(request);
    for (const key of keys) if (this.objects.delete(key)) this.onDeleted(key);
    const deleted = keys.map((key) => `<Deleted><Key>${key}</Key></Deleted>`).join("");
    return kind === "delete" ? { status: 204 } : { status: 200, body: `<DeleteResult>${deleted}</DeleteResult>` };
  }

  #list(prefix: string, isDelimited: boolean): BucketResponse {
    if (isDelimited) {
      const below = [...this.objects.keys()].filter((key) => key.startsWith(prefix) && key.includes("/", prefix.length));
      const directories = new Set(below.map((key) => key.slice(0, key.indexOf("/", prefix.length) + 1)));
      const listed = [...directories].map((directory) => `<CommonPrefixes><Prefix>${directory}</Prefix></CommonPrefixes>`);
      return { status: 200, body: `<ListBucketResult>${listed.join("")}</ListBucketResult>` };
    }
    let contents = "";
    for (const [key, { bytes, modified }] of this.objects)
      if (key.startsWith(prefix))
        contents += `<Contents><Key>${key}</Key><Size>${bytes.length}</Size><LastModified>${modified.toISOString()}</LastModified></Contents>`;
    return { status: 200, body: `<ListBucketResult>${contents}</ListBucketResult>` };
  }

  #put({ keys: [key], headers, body }: BucketRequest): BucketResponse {
    const before = this.objects.get(key);
    const isMet = headers.has("if-match")
      ? before && etagOf(before.bytes) === headers.get("if-match")
      : !(before && headers.has("if-none-match"));
    if (this.hasConditions && !isMet) return s3Error(412, "PreconditionFailed");
    this.objects.set(key, { bytes: body, modified: new Date() });
    return { status: 200, headers: { etag: etagOf(body) } };
  }

  #read({ kind, keys: [key], headers: asked }: BucketRequest): BucketResponse {
    const object = this.objects.get(key);
    if (object === undefined) return s3Error(404, "NoSuchKey");
    const { bytes, modified } = object;
    if (kind === "copy") {
      this.objects.set(key, { bytes, modified: new Date() });
      return { status: 200, body: "<CopyObjectResult/>" };
    }
    const headers = { "last-modified": modified.toUTCString(), etag: etagOf(bytes) };
    const [first, last] = asked.get("range")?.match(/\d+/g)?.map(Number) ?? [];
    if (first === undefined) return { status: 200, headers, body: bytes };
    const body = bytes.subarray(first, last + 1);
    if (body.length === 0) return s3Error(416, "InvalidRange");
    return { status: 206, headers: { ...headers, "content-range": `bytes ${first}-${first + body.length - 1}/${bytes.length}` }, body };
  }
}

function etagOf(bytes: Uint8Array): string {
  return `"${Bun.hash(bytes).toString(16)}"`;
}
