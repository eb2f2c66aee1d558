/** A prefix in a bucket as a Place. */
import { MARK_NAME } from "../objects/object-place.ts";
import type { S3Client } from "../s3/s3-client.ts";
import { isAuthFailure, S3RefusedError } from "../s3/s3-errors.ts";
import { listDirectories, listPage } from "../s3/s3-list.ts";
import type { Place } from "./place.ts";

/** `prefix` ends with a slash, unless it is empty. */
export function prefixPlace(client: S3Client, prefix: string): Place {
  return {
    kind: "prefix",
    name: `${client.name}/${prefix}`.slice(0, -1),
    parent: () => (prefix === "" ? null : prefixPlace(client, prefix.replace(/[^/]*\/$/, ""))),
    child: (name) => prefixPlace(client, `${prefix}${name}/`),
    // No store or backup has other characters in its prefix, and the client does not escape them.
    children: async () => (await listDirectories(client, prefix)).filter((name) => /^[\w-][\w.-]*$/.test(name)),
    async store() {
      // Credentials that may list only one prefix can get a denial for the GET of a missing object.
      const { objects } = await listPage(client, { prefix: prefix + MARK_NAME });
      return objects.some(({ key }) => key === prefix + MARK_NAME) ? "chunk store" : null;
    },
    isDenial: (error) => error instanceof S3RefusedError && isAuthFailure(error.refusal),
  };
}
