/** More names would push the rest of a banner or row out of sight. */
const NAMES_MAX = 3;

/** Formats names as "a, b, c and 7 more". */
export function nameList(names: readonly string[]): string {
  const more = names.length - NAMES_MAX;
  return names.slice(0, NAMES_MAX).join(", ") + (more > 0 ? ` and ${more} more` : "");
}

/** One line of a banner, or none if it concerns no name. */
export function lineAbout(finding: string, names: readonly string[]): string[] {
  return names.length === 0 ? [] : [`${finding}: ${nameList(names)}`];
}
