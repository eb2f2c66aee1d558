/** Locates the syntax error in a text that JSON.parse has rejected. */

/** A string, a number or literal, or any other single character. */
const TOKEN =
  /("(?:[^"\\\p{Cc}]|\\["\\/bfnrt]|\\u[0-9a-fA-F]{4})*")|(-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?|true|false|null)|[^ \t\n]/gu;

const EXPECTED = {
  value: "expected a value; text needs double quotes",
  name: "expected a field name in double quotes",
  colon: "expected a colon",
  separator: "expected a comma or a closing bracket",
  end: "unexpected text after the end",
};

/** Describes a syntax error, such as "line 3: trailing comma". Quotes nothing of the text. */
export function jsonSyntaxError(text: string): string {
  const at = (index: number, what: string): string => `line ${text.slice(0, index).split("\n").length}: ${what}`;
  const closers: string[] = [];
  const afterValue = (): keyof typeof EXPECTED => (closers.length === 0 ? "end" : "separator");
  let expected: keyof typeof EXPECTED = "value";
  let previous = { token: "", index: 0 };
  for (const { 0: token, 1: string, 2: scalar, index } of text.matchAll(TOKEN)) {
    const closes = token === closers.at(-1);
    if (closes && previous.token === ",") return at(previous.index, "trailing comma");
    if (closes && (expected === "separator" || previous.token === "{" || previous.token === "[")) {
      closers.pop();
      expected = afterValue();
    } else if (expected === "value" && (token === "{" || token === "[")) {
      closers.push(token === "{" ? "}" : "]");
      expected = token === "{" ? "name" : "value";
    } else if (expected === "value" && (string ?? scalar) !== undefined) expected = afterValue();
    else if (expected === "name" && string !== undefined) expected = "colon";
    else if (expected === "colon" && token === ":") expected = "value";
    else if (expected === "separator" && token === ",") expected = closers.at(-1) === "}" ? "name" : "value";
    else return at(index, token === "/" || token === "#" ? "comments are not allowed" : EXPECTED[expected]);
    previous = { token, index };
  }
  return previous.token === "" ? "the file is empty" : at(previous.index, "the file ends early");
}
