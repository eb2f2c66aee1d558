/** Locates the syntax error in a text that JSON.parse has rejected. */
import { type ParseError, parse, printParseErrorCode } from "jsonc-parser";
import { orDefault } from "#common/or-default.ts";

const CAUSES: Partial<Record<ReturnType<typeof printParseErrorCode>, string>> = {
  PropertyNameExpected: "expected a field name in double quotes",
  ColonExpected: "expected a colon",
  CommaExpected: "expected a comma or a closing bracket",
  EndOfFileExpected: "unexpected text after the end",
};

/** Describes a syntax error, such as "line 3: trailing comma". Quotes nothing of the text. */
export function jsonSyntaxError(text: string): string {
  const errors: ParseError[] = [];
  if (orDefault(false, () => void parse(text, errors, { disallowComments: true })) === false) return "it is nested too deeply";
  const [before, rest] = [text.slice(0, errors[0]?.offset), text.slice(errors[0]?.offset)];
  const after = (start: string, cause: string): string => `line ${start.split("\n").length}: ${cause}`;
  if (rest === "") return text.trim() === "" ? "the file is empty" : after(text.trimEnd(), "the file ends early");
  if (/^[}\]]/.test(rest) && before.trimEnd().endsWith(",")) return after(before.trimEnd(), "trailing comma");
  if (/^[/#]/.test(rest)) return after(before, "comments are not allowed");
  // The parser skips a word without quotes, and then reports what it expected in its place.
  const [first, second = /[}\]]/.test(rest) ? first : "EndOfFileExpected"] = errors.map(({ error }) => printParseErrorCode(error));
  const code = first === "InvalidSymbol" ? second : first;
  return after(before, (code && CAUSES[code]) ?? "expected a value; text needs double quotes");
}
