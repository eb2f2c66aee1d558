/** Finds the earlier versions of an object. A bucket that never had versioning needs no permission for that. */
import { z } from "zod";
import { NodeError } from "#common/protocol/errors.ts";
import type { S3Client, S3Response } from "./s3-client.ts";
import { isTransient, OBJECT_OR_MISSING, S3RefusedError } from "./s3-errors.ts";
import { versionOf } from "./s3-uploads.ts";
import { parseXml } from "./s3-xml.ts";

/** A gateway may drop the requests that it does not know, so they do not get the whole time limit of a request. */
const ATTEMPTS_MAX = 4;

/** An element without children parses as "". */
const element = <T extends z.ZodType>(schema: T) => z.preprocess((content) => (content === "" ? {} : content), schema);
const entriesSchema = z.array(z.object({ Key: z.string(), VersionId: z.string(), IsLatest: z.stringbool() })).default([]);
const listingSchema = z.object({
  ListVersionsResult: element(
    z.object({
      IsTruncated: z.stringbool().default(false),
      NextKeyMarker: z.string().default(""),
      NextVersionIdMarker: z.string().default(""),
      Version: entriesSchema,
      DeleteMarker: entriesSchema,
    }),
  ),
});
const versioningSchema = z.object({ VersioningConfiguration: element(z.object({ Status: z.string().default("") })) });

/** The bucket's response, or the error if the bucket does not respond to this kind of request. @throws NodeError while it is busy */
async function ask<T>(client: S3Client, query: Record<string, string>, schema: z.ZodType<T>): Promise<T | NodeError> {
  try {
    const { bytes } = await client.send({ method: "GET", key: "", query, attemptsMax: ATTEMPTS_MAX });
    return parseXml(bytes, schema) ?? new NodeError("io", `the object store ${client.name} sent an invalid response`);
  } catch (error) {
    if (!(error instanceof NodeError) || (error instanceof S3RefusedError && isTransient(error.refusal))) throw error;
    return error;
  }
}

export function firstByte(client: S3Client, key: string): Promise<S3Response> {
  return client.send({ method: "GET", key, headers: { range: "bytes=0-0" }, expected: [416], ...OBJECT_OR_MISSING });
}

/** SeaweedFS goes on listing the version "null" as the latest, beside one that was written with versioning. The object tells which is. */
async function isNullCurrent(client: S3Client, key: string): Promise<boolean> {
  const { status, headers } = await firstByte(client, key);
  return status !== 404 && versionOf(headers) === null;
}

/** Whether versioning is enabled or suspended. If the bucket does not tell, the headers of these objects do. @throws NodeError */
async function hasVersioning(client: S3Client, keys: readonly string[]): Promise<boolean> {
  const told = await ask(client, { versioning: "" }, versioningSchema);
  if (!(told instanceof NodeError)) return ["Enabled", "Suspended"].includes(told.VersioningConfiguration.Status);
  for (const key of keys) {
    const { headers } = await firstByte(client, key);
    // The id "null" counts too: a suspended bucket gives it to new objects.
    if (headers.get("x-amz-version-id") || headers.get("x-amz-delete-marker") === "true") return true;
  }
  return false;
}

/**
 * The ids of the object's noncurrent versions. `oldKey` names an object that is never rewritten, and so keeps its version id when
 * versioning is suspended. @throws NodeError, also if the bucket has versioning and does not list versions
 */
export async function formerVersions(client: S3Client, key: string, oldKey: string): Promise<string[]> {
  const ids: string[] = [];
  const latest = new Set<string>();
  for (let markers = {}, isFirst = true; ; isFirst = false) {
    const listing = await ask(client, { versions: "", prefix: key, ...markers }, listingSchema);
    if (listing instanceof NodeError) {
      if (isFirst && !(await hasVersioning(client, [key, oldKey]))) return [];
      throw listing;
    }
    const page = listing.ListVersionsResult;
    for (const { Key, VersionId, IsLatest } of page.Version) if (Key === key && !IsLatest) ids.push(VersionId);
    for (const { Key, VersionId, IsLatest } of [...page.Version, ...page.DeleteMarker]) if (Key === key && IsLatest) latest.add(VersionId);
    if (!page.IsTruncated) return latest.size > 1 && latest.has("null") && !(await isNullCurrent(client, key)) ? [...ids, "null"] : ids;
    const next = { "key-marker": page.NextKeyMarker, ...(page.NextVersionIdMarker && { "version-id-marker": page.NextVersionIdMarker }) };
    if (page.NextKeyMarker === "" || Bun.deepEquals(next, markers))
      throw new NodeError("io", `the object store ${client.name} does not continue its listing of versions`);
    markers = next;
  }
}
