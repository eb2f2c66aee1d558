/** A place in an object store that has the chunks of one cluster. */
import type { Place } from "../nesting/place.ts";
import type { ObjectDirectory } from "./object-directory.ts";

export interface ObjectPlace {
  /** The place as ../nesting/rules.ts sees it. It is absent for a kind of store that can hold no backup. */
  readonly nesting?: Place;
  /** Reads a short write-once text, by default the place's ownership mark; null if it is absent. @throws NodeError */
  mark(name?: string): Promise<string | null>;
  /** Writes a mark unless it exists. @throws NodeError */
  setMark(text: string, name?: string): Promise<void>;
  objects(tenant: string): ObjectDirectory;
  /** The names of the tenant's objects that begin with `prefix`, which has at least two characters. For few objects only. @throws NodeError */
  names(tenant: string, prefix: string): Promise<string[]>;
  /** The place's total and free bytes. */
  space(): { readonly totalBytes: number; readonly freeBytes: number };
  close(): Promise<void>;
}

/** The name of the ownership mark. */
export const MARK_NAME = "kiseki.json";

/** Reported for a store of unknown size: 1 PiB, like other filesystems on S3. */
export const UNKNOWN_SPACE = { totalBytes: 2 ** 50, freeBytes: 2 ** 50 };
