import { z } from "zod";

/** An enumeration in a response. A later release may add values, so any string is accepted; `T` names those of this release. */
export function openEnum<T extends string>(): z.ZodType<T | (string & {})> {
  return z.string();
}
