/**
 * DIR/chunks.json: the object store that has a data directory's chunks, and how to reach it. Without the file, the chunks are in the
 * directory itself. `kiseki gc` and `kiseki serve --verify` rely on it, and it keeps a node from using the wrong store.
 */

import { existsSync, readFileSync } from "node:fs";
import { z } from "zod";
import { readChecked } from "#common/config/checked-file.ts";
import { parseJson } from "#common/config/syntax/text-file.ts";
import { messageOf } from "#common/message-of.ts";
import { changeFile } from "#node/datadir/change-file.ts";

export const accessSchema = z.strictObject({
  /** For S3: the endpoint (default: Amazon's), and the credentials file (default: the environment). */
  endpoint: z.string().optional(),
  region: z.string().optional(),
  credentials: z.string().optional(),
  /** For Ceph: the configuration file (default: librados' search path), and the NAME of client.NAME. */
  cephConf: z.string().optional(),
  cephUser: z.string().optional(),
  /** Whether --insecure-store allows S3 without TLS, and Ceph without cephx or secure mode. */
  insecure: z.boolean().optional(),
});
export type StoredAccess = z.infer<typeof accessSchema>;

const placeSchema = accessSchema.extend({
  /** The store's address, as given to --chunks. */
  chunks: z.string(),
  /** The owning cluster. Nodes of other clusters refuse the place. */
  cluster: z.string(),
});
export type StoredPlace = z.infer<typeof placeSchema>;

/** The recorded object store, or null if the chunks are in the data directory. @throws Error, one line: corrupt */
export function readPlace(path: string): StoredPlace | null {
  if (!existsSync(path)) return null;
  try {
    return parseJson(readChecked(path), placeSchema);
  } catch (error) {
    throw new Error(
      `${path}: ${messageOf(error)}; this file names the object store that holds the chunks; correct it, or restore it from a backup`,
      {
        cause: error,
      },
    );
  }
}

export async function writePlace(path: string, place: StoredPlace): Promise<void> {
  const text = `${JSON.stringify(place, null, 2)}\n`;
  if (existsSync(path) && readFileSync(path, "utf8") === text) return;
  await changeFile(path, () => text);
}
