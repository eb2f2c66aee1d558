/** The few lines of a history that show a violation. */
import { type Call, type History, mayChange, namesOf, show, showMode } from "./history.ts";

/** Up to this many calls are shown without a choice. */
const FEW_CALLS = 12;
const SHOWN_MAX = 25;

const pathsOf = ({ at, to = at }: Call): string[][] => [at, to].map(({ descriptor = "", path }) => namesOf(`${descriptor}/${path}`));

/** Of the changes among `calls`, it shows the latest that touch the reads' paths, or entries of the directories that they read. */
export function report(title: string, { tree }: History, calls: readonly Call[], culprit: Call): string {
  const earlier = calls.filter((call) => call.beginMs <= culprit.endMs).sort((a, b) => a.beginMs - b.beginMs);
  const isRead = (call: Call): boolean => call === culprit || !mayChange(call);
  const read = earlier.filter(isRead).flatMap(pathsOf);
  const named = new Set(read.flat());
  const touches = (names: string[]): boolean => named.has(names.at(-1)) || read.some((path) => path.at(-1) === names.at(-2));
  // Later calls replace a mode or a time, so a long series of these would only push out the other changes.
  const isRepeated = (call: Call): boolean =>
    ["chmod", "utimens"].includes(call.kind) &&
    earlier.filter((later) => later.kind === call.kind && later.beginMs > call.endMs && `${pathsOf(later)}` === `${pathsOf(call)}`).length >
      2;
  const related = earlier.filter(
    (call) => earlier.length <= FEW_CALLS || isRead(call) || (pathsOf(call).some(touches) && !isRepeated(call)),
  );
  const shown = related.filter((call, index) => call === culprit || index >= related.length - SHOWN_MAX);
  const modes = tree.flatMap((path, index) => (named.has(namesOf(path).at(-1)) ? [`${path}=${showMode(index + 1)}`] : []));
  return [
    `${title} ${show(culprit).trim()}`,
    `initial modes: ${modes.join(" ")}`,
    ...shown.map((call) => `${call === culprit ? "!" : " "}${show(call)}`),
    ...(shown.length < earlier.length ? [`and ${earlier.length - shown.length} more calls`] : []),
  ].join("\n");
}
