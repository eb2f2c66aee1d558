/** Gives random sets of their shared flags to kiseki sync and to rsync, and compares the two results with their attributes. */
import { afterAll, expect, test } from "bun:test";
import * as fs from "node:fs";
import { join } from "node:path";
import { Chance, howToRepeat, SEED } from "../random/settings.ts";
import { cleanUp, KISEKI, run, runOk, tempDirectory } from "../support/harness.ts";

afterAll(cleanUp);

const ROUNDS = process.env.KISEKI_TEST_LONG === undefined ? 40 : 600;
/** A name has one type. rsync makes way for another type by rules of its own, which sync-random.test.ts covers. */
const DIRECTORIES = ["d", "LAB\\bob", "{x,y}"];
const FILES = ["a", "b.log", "- a", "[a]", "LABbob"];
const WILDCARDS = ["*", "**", "?", "*.log", "[a-d]", "[!d]*", "\\[a]", "LAB\\\\*", "LAB\\b*", "{x,y}*"];
const DEPTH_MAX = 2;
/** Any later mtime is the time of a run. */
const LATEST_SECONDS = 2;

/** Fills the roots alike, and returns the relative paths. Directories end in a slash. `mounts` gets the filesystems that it mounts. */
async function fill(chance: Chance, roots: readonly string[], mounts: string[] | null, path = ""): Promise<string[]> {
  const each = (name: string, work: (at: string) => void): void => {
    for (const root of roots) work(join(root, path, name));
  };
  const setAttributes = (name: string, modes: number[]): void => {
    const [uid, gid, mode, time] = [chance.below(3), chance.below(3), chance.pick(modes), chance.pick([1, LATEST_SECONDS])];
    each(name, (at) => {
      fs.chownSync(at, uid, gid);
      fs.chmodSync(at, mode);
      fs.utimesSync(at, time, time);
    });
  };
  each("", (at) => fs.mkdirSync(at));
  if (mounts !== null && chance.below(3) === 0) {
    await runOk("mount", ["-t", "tmpfs", "none", join(roots[0], path)]);
    mounts.unshift(join(roots[0], path));
  }
  let paths = [path];
  for (const name of FILES.filter(() => chance.below(2) === 0)) {
    const content = chance.pick(["1", "2", "33"]);
    each(name, (at) => fs.writeFileSync(at, content));
    setAttributes(name, [0o600, 0o644, 0o4755]);
    paths.push(path + name);
  }
  for (const name of DIRECTORIES.filter(() => path.split("/").length <= DEPTH_MAX && chance.below(3) > 0))
    paths = paths.concat(await fill(chance, roots, mounts, `${path}${name}/`));
  setAttributes("", [0o700, 0o755, 0o2770]);
  return paths;
}

function describe(root: string, path = "."): string[] {
  const at = join(root, path);
  const stat = fs.statSync(at);
  const time = stat.mtimeMs > LATEST_SECONDS * 1_000 ? "now" : stat.mtimeMs;
  const line = `${path} ${stat.mode.toString(8)} ${stat.uid}:${stat.gid}`;
  if (stat.isFile()) return [`${line} ${time} ${fs.readFileSync(at)}`];
  return [
    `${line} ${time}`,
    ...fs
      .readdirSync(at)
      .sort()
      .flatMap((name) => describe(root, `${path}/${name}`)),
  ];
}

function randomRule(chance: Chance): string {
  if (chance.below(20) === 0) return "!";
  const name = (): string => chance.pick(chance.pick([DIRECTORIES, FILES, WILDCARDS]));
  const above = chance.pick(["", "", "/", `${name()}/`, `/${name()}/`]);
  return chance.pick(["", "", "- ", "+ "]) + above + name() + chance.pick(["", "", "", "/", "/***"]);
}

async function randomFlags(chance: Chance, cwd: string, paths: readonly string[]): Promise<string[]> {
  const some = (make: () => string): string[] => Array.from({ length: 1 + chance.below(3) }, make);
  const maybe = (oneIn: number, flags: string[]): string[] => (chance.below(oneIn) === 0 ? flags : []);
  const isByNul = chance.below(4) === 0;
  const list = (flag: string, lines: string[]): string[] => {
    fs.writeFileSync(join(cwd, flag), lines.map((line) => line + (isByNul ? "\0" : "\n")).join(""));
    return [`--${flag}=${flag}`];
  };
  const rules = [
    ...(isByNul ? ["--from0"] : []),
    // Includes alone follow rclone.
    ...maybe(2, [...maybe(2, [`--include=${randomRule(chance)}`]), ...some(() => `--exclude=${randomRule(chance)}`)]),
    ...maybe(
      3,
      list(
        "exclude-from",
        some(() => randomRule(chance)),
      ),
    ),
  ];
  // Unlike kiseki, rsync copies a listed path below an excluded directory.
  const selected = (await runOk("rsync", ["-rn", "--out-format=%n", ...rules, "source/", "none"], { cwd })).split("\n");
  const isReached = (path: string): boolean => ["", ...selected].includes(path.replace(/[^/]*$/, ""));
  const listable = paths.flatMap((path) => [path, path.replace(/\/$/, "")]).filter(isReached);
  const listed = (): string => chance.pick(listable) || ".";
  return [
    "-a",
    ...rules,
    ...maybe(2, list("files-from", some(listed))),
    ...chance.pick([[], ["--delete"], ["--delete-before"]]),
    ...maybe(2, ["-r"]),
    ...maybe(3, ["--checksum"]),
    ...maybe(10, ["--dry-run"]),
    ...maybe(4, ["-v", "--max-delete=1000", "--bwlimit=100M"]),
  ];
}

test.each(Array.from({ length: ROUNDS }, (_, i) => i))("[SYNC-1] random flags %i give rsync's result", async (round) => {
  const chance = new Chance(SEED + round);
  const cwd = tempDirectory("flags-");
  const [source, ours, theirs] = ["source", "ours", "theirs"].map((name) => join(cwd, name));
  const mounts = chance.below(3) === 0 ? [] : null;
  try {
    const paths = await fill(chance, [source], mounts);
    await fill(chance, [ours, theirs], null);
    const flags = [...(await randomFlags(chance, cwd, paths)), ...(mounts === null ? [] : ["-x"]), "--force"];
    const lists = ["files-from", "exclude-from"].map((name) => fs.readFileSync(join(cwd, name), "utf8"));
    const context = `${howToRepeat("sync-flags")}: ${JSON.stringify({ flags, lists, mounts })}`;
    const results = await Promise.all([
      run("rsync", [...flags, "source/", "theirs"], { cwd }),
      run(KISEKI, ["sync", ...flags, "source/", "ours"], { cwd }),
    ]);
    expect(results, context).toMatchObject([{ status: 0 }, { status: 0 }]);
    expect(describe(ours), context).toEqual(describe(theirs));
  } finally {
    for (const path of mounts ?? []) await runOk("umount", ["-l", path]);
  }
});
