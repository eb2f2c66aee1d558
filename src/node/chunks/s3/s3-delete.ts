/** The request DeleteObjects. */
import { createHash } from "node:crypto";
import { z } from "zod";
import type { S3Request, S3Response } from "./s3-client.ts";
import { parseXml } from "./s3-xml.ts";

/** With these a store or a proxy refuses the request as such. If there is another cause, a single deletion reports it. */
const REFUSALS = [400, 403, 404, 405, 501];

const responseSchema = z.object({ DeleteResult: z.object({ Deleted: z.array(z.object({ Key: z.string() })).default([]) }) });

/** Keys need no escaping (config/chunks-place.ts). It names no versions, so a versioned bucket keeps them, as with DELETE. */
export function deleteRequest(keys: readonly string[]): S3Request {
  const objects = keys.map((key) => `<Object><Key>${key}</Key></Object>`).join("");
  const body = new TextEncoder().encode(`<Delete xmlns="http://s3.amazonaws.com/doc/2006-03-01/">${objects}</Delete>`);
  // Amazon requires a checksum, and older stores know only this one.
  const headers = { "content-type": "application/xml", "content-md5": createHash("md5").update(body).digest("base64") };
  return { method: "POST", key: "", query: { delete: "" }, headers, body, expected: REFUSALS };
}

/** The keys whose deletion the response confirms. null: the store does not offer the request. */
export function deletedKeys({ status, bytes }: S3Response): Set<string> | null {
  const result = status === 200 ? parseXml(bytes, responseSchema)?.DeleteResult : undefined;
  return result === undefined ? null : new Set(result.Deleted.map(({ Key }) => Key));
}
