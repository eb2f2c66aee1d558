/** Shortens the names in a column so that different names never look the same. */

/** Stands for the omitted characters. */
const GAP = "~";

/**
 * The short form of each name. A name loses its middle, because most names differ at their ends. Names that then look alike show the part
 * in which they differ instead. That part may exceed `maxLength`.
 */
export function shortForms(names: readonly string[], maxLength: number): Map<string, string> {
  const forms = new Map(names.map((name) => [name, withoutMiddle(name, maxLength)]));
  const lookalikes = (): string[][] =>
    [...Map.groupBy(forms.keys(), (name) => forms.get(name)).values()].filter(({ length }) => length > 1);
  for (const group of lookalikes()) for (const [name, form] of differingParts(group, maxLength)) forms.set(name, form);
  for (const name of lookalikes().flat()) forms.set(name, name);
  return forms;
}

function withoutMiddle(name: string, maxLength: number): string {
  if (name.length <= maxLength) return name;
  const head = Math.floor((maxLength - GAP.length) / 2);
  return name.slice(0, head) + GAP + name.slice(head + GAP.length - maxLength);
}

/** Omits the common end of the names, and as much of their common start as `maxLength` requires. */
function differingParts(names: readonly string[], maxLength: number): [name: string, form: string][] {
  const start = commonLength(names, (name, i) => name[i]);
  const rests = names.map((name) => name.slice(start));
  const end = commonLength(rests, (rest, i) => rest.at(-1 - i));
  const after = end > 0 ? GAP : "";
  const longest = names.reduce((length, name) => Math.max(length, name.length - end + after.length), 0);
  const omitted = longest <= maxLength ? 0 : Math.min(start, longest + GAP.length - maxLength);
  return names.map((name) => [name, (omitted > 0 ? GAP : "") + name.slice(omitted, name.length - end) + after]);
}

/** The number of characters in which all texts agree. `at` gives a text's characters in the order of the comparison. */
function commonLength([first = "", ...others]: readonly string[], at: (text: string, index: number) => string | undefined): number {
  let length = 0;
  while (length < first.length && others.every((text) => at(text, length) === at(first, length))) length++;
  return length;
}
