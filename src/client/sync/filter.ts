/**
 * --include and --exclude, with the patterns of rsync(1). The first rule that matches a path decides, and an excluded directory is not
 * entered. Two things are rclone's: {a,b} lists alternatives, and includes without any exclude select only what they match.
 */
import type { Name } from "#client/fs/posix/vfs.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { nameOf } from "./tree.ts";

export interface FilterRule {
  readonly includes: boolean;
  /** The pattern, in the encoding of path-text.ts. */
  readonly pattern: string;
  /** The rule's file and line, for messages. */
  readonly origin?: string;
}

/** POSIX's character classes, for bytes. */
const CLASSES: Readonly<Record<string, string>> = {
  alnum: "0-9A-Za-z",
  alpha: "A-Za-z",
  blank: " \\t",
  cntrl: "\\x00-\\x1f\\x7f",
  digit: "0-9",
  graph: "!-~",
  lower: "a-z",
  print: " -~",
  punct: "!-/:-@\\[-`{-~",
  space: " \\t-\\r",
  upper: "A-Z",
  xdigit: "0-9A-Fa-f",
};
const WILDCARD = /[*?[]/;
const TOKEN = /\\(.)|\*+|\[[!^]?\]?(?:\[:\w+:\]|\\.|[^\]])*\]|\{[^{}]*,[^{}]*\}|./gs;

interface Rule {
  readonly includes: boolean;
  /** Matches a path from the root. A directory's path ends in a slash. */
  readonly regex: RegExp;
  /** Every match starts with this. */
  readonly prefix: string;
}

export class Filter {
  readonly #rules: readonly Rule[];
  readonly #hasOnlyIncludes: boolean;

  /** `hasExcludeFlag`: --exclude or --exclude-from was given, which counts as an exclude whatever its rules are. @throws CommandError */
  constructor(rules: readonly FilterRule[], hasExcludeFlag = false) {
    this.#hasOnlyIncludes = !hasExcludeFlag && rules.length > 0 && rules.every(({ includes }) => includes);
    this.#rules = rules.flatMap(readingsOf).map((rule) => compile(rule, this.#hasOnlyIncludes));
  }

  get isEmpty(): boolean {
    return this.#rules.length === 0;
  }

  /** `path` is relative to the root, and its parent was selected. */
  selects(path: Name, isDirectory: boolean): boolean {
    if (this.isEmpty) return true;
    const whole = isDirectory ? `/${path}/` : `/${path}`;
    const found = this.#rules.find(({ regex }) => regex.test(whole));
    if (found !== undefined || !this.#hasOnlyIncludes) return found?.includes ?? true;
    return isDirectory && this.#rules.some(({ prefix }) => prefix.startsWith(whole) || whole.startsWith(prefix));
  }
}

function invalid({ includes, pattern, origin }: FilterRule, why: string): CommandError {
  return new CommandError(ExitStatus.usage, `${origin ?? (includes ? "--include" : "--exclude")} ${JSON.stringify(pattern)}: ${why}`);
}

/** A shell passes on the byte order mark and the CR of a list from Windows. A name can have them too, so both readings count. */
function readingsOf(rule: FilterRule): FilterRule[] {
  const pattern = rule.pattern.replace(/^\uFEFF+|\r+\n?$/g, "");
  if (pattern.includes("\r")) throw invalid(rule, "it has several lines; give a list with --exclude-from, or write ? for a CR in a name");
  return pattern === rule.pattern || pattern === "" ? [rule] : [rule, { ...rule, pattern }];
}

/** Compiles a rule. With `coversContent`, it also matches everything in a matching directory. */
function compile(rule: FilterRule, coversContent: boolean): Rule {
  const { includes, pattern } = rule;
  const [, anchor, body = "", end] = /^(\/?)(.*?)(\/\*\*\*|\/?)$/s.exec(nameOf(pattern)) ?? [];
  if (body === "" && end !== "/***") throw invalid(rule, "expected a pattern, such as '*.tmp' or /train");
  const tail = coversContent || end === "/***" ? (end === "" ? "(?:/|$)" : "/") : end === "" ? "/?$" : "/$";
  // A leading ** also matches no directory at all.
  const head = anchor === "/" ? "^/" : body.startsWith("**") ? "^" : "/";
  try {
    // The lookbehind keeps a wildcard from matching the empty name after a directory's slash.
    const regex = new RegExp(`${head}(?:${expressionsOf(body, WILDCARD.test(pattern)).join("|")})(?<!/)${tail}`, "s");
    return { includes, regex, prefix: anchor === "/" ? `/${body.replace(/[*?[{\\].*/s, "")}` : "/" };
  } catch {
    throw invalid(rule, "a [...] in it is not a valid set of characters");
  }
}

/** For rsync, braces are ordinary characters, and so is a backslash in a pattern without wildcards. */
function expressionsOf(body: string, hasWildcard: boolean): string[] {
  if (hasWildcard) return [translate(body)];
  // Before punctuation or a space, a backslash may also be meant as an escape.
  return [
    ...new Set([
      body.replace(/./gs, literal),
      translate(body.replace(/\\./gs, (pair) => (/[\w\x80-\xff]/.test(pair) ? `\\${pair}` : pair))),
    ]),
  ];
}

function translate(pattern: string): string {
  return pattern.replace(TOKEN, (token, escaped?: string) => {
    if (token === "?") return "[^/]";
    if (token.startsWith("*")) return token.length === 1 ? "[^/]*" : ".*";
    if (escaped !== undefined || token.length === 1) return literal(escaped ?? token);
    const inner = token.slice(1, -1);
    if (token.startsWith("{")) return `(?:${inner.split(",").map(translate).join("|")}|\\{${translate(inner)}\\})`;
    const members = inner.replace(/^[!^]/, "").replace(/\[:(\w+):\]|\\(.)|[^-]/gs, (member, name?: string, quoted?: string) => {
      if (name === undefined) return literal(quoted ?? member);
      if (!Object.hasOwn(CLASSES, name)) throw new RangeError(name);
      return CLASSES[name] as string;
    });
    return `(?!/)[${/^[!^]/.test(inner) ? "^" : ""}${members}]`;
  });
}

function literal(character: string): string {
  return `\\x${character.charCodeAt(0).toString(16).padStart(2, "0")}`;
}
