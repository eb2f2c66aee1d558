/** Small JSON files in the data directory that the node rewrites while it serves. */

import { existsSync, readFileSync } from "node:fs";
import type { z } from "zod";
import { parseJson } from "#common/config/syntax/text-file.ts";
import { messageOf } from "#common/message-of.ts";

/** The parsed state, or null if the file does not exist. @throws Error, one line */
export function readStateFile<Schema extends z.ZodType>(path: string, schema: Schema): z.infer<Schema> | null {
  if (!existsSync(path)) return null;
  try {
    return parseJson(readFileSync(path), schema);
  } catch (error) {
    throw new Error(`${path}: ${messageOf(error)}; check the disk, then delete the file`, { cause: error });
  }
}
