/** Turns a failed read into a default. Do not use these where a failure must not be mistaken for an empty result. */
import { readFileSync } from "node:fs";
import type { z } from "zod";
import { codeOf } from "./code-of.ts";

/** The result of the synchronous `read`, or `fallback` after any failure. */
export function orDefault<T, D>(fallback: D, read: () => T): T | D {
  try {
    return read();
  } catch {
    return fallback;
  }
}

/** The result of the synchronous `work`, or null if its file does not exist. Other failures are thrown. */
export function unlessMissing<T>(work: () => T): T | null {
  try {
    return work();
  } catch (error) {
    if (codeOf(error) === "ENOENT") return null;
    throw error;
  }
}

/** The content of a JSON file that kiseki has written, or null if the file is missing, unreadable or invalid. */
export function readJsonOrNull<T>(path: string, schema: z.ZodType<T>): T | null {
  return orDefault(null, () => schema.parse(JSON.parse(readFileSync(path, "utf8"))));
}
