/** Parses the limits of a quota. */
import { parseQuantity, parseSize } from "#common/config/syntax/units.ts";
import { parseWord } from "#common/config/syntax/words.ts";
import { usageError } from "#common/process/failure.ts";
import type { Counted } from "#common/protocol/messages.ts";

/** A limit from the command line: undefined if it was not given, or null for no limit. */
type GivenLimit = number | null | undefined;

/** @throws CommandError */
export function limitsOf(options: { readonly [What in Counted]?: string | undefined }): Record<Counted, GivenLimit> {
  return {
    bytes: limitOf("--bytes", options.bytes, parseSize, "10T"),
    inodes: limitOf("--inodes", options.inodes, parseQuantity, "50M"),
    namespaces: limitOf("--namespaces", options.namespaces, parseQuantity, "100"),
  };
}

function limitOf(option: string, text: string | undefined, parse: (text: string) => number | null, such: string): GivenLimit {
  if (text === undefined) return undefined;
  if (parseWord(["none"], text) !== null) return null;
  const value = parse(text);
  if (value === null) throw usageError(`${option} ${text}: expected a number such as ${such}, or none`);
  return value;
}
