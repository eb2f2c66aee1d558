/** Reads the files of --exclude-from and --files-from, also as Windows saves them. "-" is standard input. */
import { createReadStream } from "node:fs";
import { reasonOf } from "#client/sync/failures.ts";
import { FileList } from "#client/sync/file-list.ts";
import { Filter, type FilterRule } from "#client/sync/filter.ts";
import { nameOf } from "#client/sync/tree.ts";
import { decodeUtf16 } from "#common/process/byte-order-mark.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { pathText } from "#common/protocol/codec/path-text.ts";
import { MIB } from "#common/protocol/limits.ts";
import type { SyncCommandOptions } from "./options.ts";

/** Every pattern is tried on every path, so a longer list of them is a mistake. The paths are some 5 million, and stay in memory. */
const LIST_MAX_MIB = { "--exclude-from": 4, "--files-from": 256 } as const;
type Flag = keyof typeof LIST_MAX_MIB;

interface Line {
  readonly text: string;
  /** The line's source, for messages. */
  readonly origin: string;
}

/** @throws CommandError */
export async function readSelection({
  rules,
  filesFrom,
  from0 = false,
  recursive = false,
}: SyncCommandOptions): Promise<{ filter: Filter; list: FileList | undefined }> {
  const files = rules.flatMap((rule) => ("file" in rule ? rule.file : []));
  if ([...files, filesFrom].filter((file) => file === "-").length > 1)
    throw usageError("only one list can come from standard input; give the other as a file");
  const expanded: FilterRule[] = [];
  for (const rule of rules) {
    if ("file" in rule) for (const line of await readLines("--exclude-from", rule.file, from0)) addLine(expanded, line);
    else addRule(expanded, rule);
  }
  const filter = new Filter(
    expanded,
    rules.some((rule) => "file" in rule || !rule.includes),
  );
  if (filesFrom === undefined) return { filter, list: undefined };
  const list = new FileList(recursive);
  for (const { text, origin } of await readLines("--files-from", filesFrom, from0)) {
    if (text.split("/").includes("..")) throw usageError(`${origin} ${text}: write the path from the source's root, without ".."`);
    list.add(nameOf(text));
  }
  return { filter, list };
}

/** As in rsync, "+ " starts an include, "- " an exclude, and "!" drops the rules before it. */
function addRule(rules: FilterRule[], rule: FilterRule): void {
  const [prefix = "", sign] = /^\uFEFF*([+-]) /.exec(rule.pattern) ?? [];
  if (rule.pattern === "!") rules.length = 0;
  else rules.push({ ...rule, includes: sign === undefined ? rule.includes : sign === "+", pattern: rule.pattern.slice(prefix.length) });
}

function addLine(rules: FilterRule[], { text, origin }: Line): void {
  // Spaces around a pattern are invisible, and would silently end its protection. A name can have them too, so both readings count.
  for (const pattern of new Set([text, text.trim() === "!" ? text : text.trim()])) addRule(rules, { includes: false, pattern, origin });
}

async function readLines(flag: Flag, file: string, isByNul: boolean): Promise<Iterable<Line>> {
  const bytes = await readBounded(flag, file);
  const content = decodeUtf16(bytes) ?? pathText(bytes);
  if (!isByNul && content.includes("\0"))
    throw usageError(`${flag} ${file}: it has NUL bytes; save it as UTF-8, or add --from0 if they separate its entries`);
  if (isByNul && !content.includes("\0") && content.includes("\n"))
    throw usageError(`${flag} ${file}: it has lines, but with --from0 each entry of every list ends in NUL`);
  // Joining files leaves a byte order mark at the start of any line.
  return content
    .split(isByNul ? "\0" : /\r\n?|\n/)
    .values()
    .map((text, i) => ({ text: isByNul ? text : text.replace(/^\uFEFF+/, ""), origin: `${flag} ${file}: line ${i + 1}:` }))
    .filter(({ text }) => (isByNul ? text !== "" : !/^[#;]|^\s*$/.test(text)));
}

async function readBounded(flag: Flag, file: string): Promise<Buffer> {
  const pieces: Buffer[] = [];
  let bytes = 0;
  try {
    for await (const piece of file === "-" ? process.stdin : createReadStream(file)) {
      bytes += piece.length;
      if (bytes > LIST_MAX_MIB[flag] * MIB)
        throw new RangeError(`more than ${LIST_MAX_MIB[flag]} MiB; list directories, or divide the list`);
      pieces.push(piece);
    }
  } catch (error) {
    throw new CommandError(error instanceof RangeError ? ExitStatus.usage : ExitStatus.failure, `${flag} ${file}: ${reasonOf(error)}`, {
      cause: error,
    });
  }
  return Buffer.concat(pieces);
}
