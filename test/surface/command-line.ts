/** The surface of the command line: commands, arguments, flags, variables and -o words. */
import { run } from "../support/run.ts";

/** Follows a word that needs a value, because the parser stops at a missing one. */
const ANY_VALUE = "=any";
/** -o words that the help does not spell out: those of mount(8), and aliases. */
const UNLISTED_WORDS = `
  rw dev nodev suid nosuid exec noexec atime noatime relatime norelatime strictatime nostrictatime diratime nodiratime sync async dirsync
  user users owner group defaults auto noauto nouser nousers noowner nogroup _netdev nofail lazytime nolazytime silent loud nomand noiversion
  user=name helper=name uhelper=name x-systemd.automount X-mount.mkdir comment=text pool_id${ANY_VALUE} nowsync`;

/** The first column of the sections of commander's help whose heading matches. */
function termsOf(help: string, heading: RegExp): string[] {
  const sections = help.split("\n\n").filter((part) => heading.test(part));
  return [...sections.join("\n").matchAll(/^ {2}(\S.*?)(?: {2}|$)/gm)].map(([, term = ""]) => term);
}

function* flagEntries(command: string, term: string): Generator<string> {
  const placeholder = /<(.*)>/.exec(term)?.[1];
  const choices = placeholder?.includes("|") ? placeholder.split("|") : [];
  for (const [flag] of term.matchAll(/(?<=^|, )--?[\w-]+/g)) {
    yield `flag ${command} ${flag}${placeholder === undefined ? "" : " VALUE"}`;
    for (const choice of choices) yield `flag ${command} ${flag} ${choice}`;
  }
}

/** Walks the help of `path` and of every command below it. */
export async function commandEntries(binary: string, path: readonly string[] = []): Promise<string[]> {
  const command = ["kiseki", ...path].join(" ");
  const { stdout: help } = await run(binary, [...path, "--help"]);
  const usage = help.split("\n")[0] ?? "";
  if (!usage.startsWith(`Usage: ${command} `)) return [];
  const operands = [...usage.matchAll(/[<[](?!options|command)[^>\]]+[>\]]/g)];
  const entries = [
    `command ${command}`,
    ...operands.flatMap(([operand], i) => [
      `argument ${command} ${i + 1}`,
      ...(operand.includes("...") ? [`argument ${command} ...`] : []),
    ]),
    ...termsOf(help, /^Options:\n/).flatMap((term) => [...flagEntries(command, term)]),
    ...[...help.matchAll(/\b(?:KISEKI|AWS|XDG)_[A-Z0-9_]+/g)].map(([name]) => `variable ${name}`),
  ];
  for (const [name = ""] of termsOf(help, /^[\w ]*commands:\n/i).map((term) => term.split(/[ |]/))) {
    if (name !== "help") entries.push(...(await commandEntries(binary, [...path, name])));
    else if ((await run(binary, [...path, name])).status === 0) entries.push(`command ${command} help`);
  }
  return entries;
}

/** Tries the words on a mountpoint that does not exist, so nothing is mounted. `entries`: those of commandEntries. */
export async function mountWordEntries(binary: string, entries: readonly string[]): Promise<string[]> {
  const unknownAmong = async (words: readonly string[]): Promise<string | undefined> => {
    const { stderr } = await run(binary, ["mount", "/nonexistent/mountpoint", "-o", words.join()]);
    return words.find((word) => stderr.includes(`-o ${word}: unknown mount option`));
  };
  const ofFlags = entries.flatMap((entry) => {
    const [, flag, value] = /^flag kiseki mount --([\w-]+)( VALUE)?$/.exec(entry) ?? [];
    return flag === undefined ? [] : [flag.replaceAll("-", "_") + (value === undefined ? "" : ANY_VALUE)];
  });
  const known = new Set([...ofFlags, ...UNLISTED_WORDS.trim().split(/\s+/)]);
  for (let word = await unknownAmong([...known]); word !== undefined; word = await unknownAmong([...known])) known.delete(word);
  // Any other error would have hidden the words after it, and so would hide this last one.
  if ((await unknownAmong([...known, "no_such_word"])) === undefined)
    throw new Error("an unknown -o word is not reported as expected, so known words cannot be told apart");
  return [...known].map((word) => `mount-option ${word.replace(ANY_VALUE, "")}`);
}
