/** The value of --chunks: the object store for a node's chunks, instead of its data directory. */

export interface ChunksPlace {
  readonly kind: "s3" | "rados";
  /** Bucket, or pool. */
  readonly store: string;
  /** Prefix of keys, or namespace; without slashes at its ends, may be empty. */
  readonly path: string;
}

export const CHUNKS_EXPECTED = "s3://BUCKET[/PREFIX] or rados://POOL[/NAMESPACE]";

/** An S3 region. It becomes part of a host name and of a header. */
export const REGION_PATTERN = /^[A-Za-z0-9][A-Za-z0-9_-]{0,62}$/;

/** An S3 endpoint: no path, and no user name or password. */
export const ENDPOINT_PATTERN = /^https?:\/\/([A-Za-z0-9.-]+|\[[0-9A-Fa-f:.]+\])(:\d{1,5})?\/?$/;

/** Accepts only characters that never need escaping. Returns null for invalid input. */
export function parseChunksPlace(text: string): ChunksPlace | null {
  const [, kind, store, path = ""] = /^(s3|rados):\/\/([A-Za-z0-9][A-Za-z0-9._-]{1,62})(?:\/([A-Za-z0-9._/-]*))?$/.exec(text) ?? [];
  const trimmed = path.replace(/\/$/, "");
  if (kind === undefined || store === undefined || (trimmed !== "" && !trimmed.split("/").every((part) => /^[A-Za-z0-9_-]/.test(part))))
    return null;
  return { kind: kind === "s3" ? "s3" : "rados", store, path: trimmed };
}

export function formatChunksPlace({ kind, store, path }: ChunksPlace): string {
  return `${kind}://${store}${path === "" ? "" : `/${path}`}`;
}
