/** The workloads. `uniform` makes any call on any name, and each other profile aims at one kind of race. */
import type { Chance } from "../../random/settings.ts";
import type { Lasting } from "./callers.ts";
import { KINDS, type Kind, namesOf, type Place, RENAMES, type Request } from "./history.ts";

export const MOUNTS = 3;
/** As on a machine with four GPUs. A further process often breaks a cycle between two others, so some rounds have fewer. */
const RANKS = 4;
const WITH_VALUE: readonly Kind[] = ["create", "excl", "mknod", "mkdir", "chmod", "utimens"];
const WITH_TARGET: readonly Kind[] = ["link", ...RENAMES];
/** These can act on a descriptor itself. */
const ON_DESCRIPTOR: readonly Kind[] = ["chmod", "utimens", "stat", "list"];
const CREATES: readonly Kind[] = ["create", "excl", "mknod", "mkdir"];
/** Modes and mtimes are counted separately, because there are only 128 modes. */
const FIRST_MTIME_S = 1_000;

const times = <T>(count: number, make: (index: number) => T): T[] => Array.from({ length: count }, (_, index) => make(index));
const below = (directories: readonly string[], names: readonly string[]): string[] =>
  directories.flatMap((directory) => names.map((name) => `${directory}${name}`));
const numbered = (prefix: string, count: number, suffix = ""): string[] => times(count, (index) => `${prefix}${index}${suffix}`);

/** Builds the calls of one round. */
export class Round {
  readonly chance: Chance;
  readonly tree: readonly string[];
  /** The calls of each process. */
  readonly processes: Request[][] = [];
  /** See History. */
  allowsOldPlaces = false;
  lasting?: Lasting;
  /** Each mount may look these up beforehand, so that its kernel caches them, and looks at them afterwards. */
  readonly #paths: Set<string>;
  readonly #descriptorPercent: number;
  #mode: number;
  #mtime = FIRST_MTIME_S;

  constructor(chance: Chance, tree: readonly string[], absent: readonly string[] = []) {
    this.chance = chance;
    this.tree = tree;
    this.#paths = new Set([...tree, ...absent].map((path) => namesOf(path).join("/")));
    this.#descriptorPercent = chance.pick([0, 30, 100]);
    this.#mode = tree.length;
  }

  /** Adds `count` processes to each mount. */
  onEachMount(count: number, calls: (mount: number, process: number) => Request[]): this {
    for (let process = 0; process < count * MOUNTS; process++) this.processes.push(calls(process % MOUNTS, process));
    return this;
  }

  call(mount: number, kind: Kind, path: string, target = path): Request {
    const to = WITH_TARGET.includes(kind) ? { to: this.#place(kind, target) } : {};
    const value = WITH_VALUE.includes(kind) ? { value: kind === "utimens" ? ++this.#mtime : ++this.#mode } : {};
    return { kind, mount, at: this.#place(kind, path), ...to, ...value };
  }

  /** A call, and sometimes a look from another mount as soon as it has returned. A stale cache may last for only a moment. */
  callAndLook(mount: number, kind: Kind, path: string, target = path): Request[] {
    const call = this.call(mount, kind, path, target);
    if (this.chance.below(3) > 0) return [call];
    const other = (mount + 1 + this.chance.below(MOUNTS - 1)) % MOUNTS;
    const look = this.chance.pick(["stat", "stat", "open", "list"] as const);
    const seen = this.chance.pick(call.to === undefined ? [path] : [path, target]);
    return [call, this.call(other, look, look === "list" ? namesOf(seen).slice(0, -1).join("/") : seen)];
  }

  /** Lists each directory and looks up each name, by path. */
  survey(mount: number): Request[] {
    const directories = ["", ...this.tree.filter((path) => path.endsWith("/"))];
    const look = (kind: Kind) => (path: string) => ({ kind, mount, at: { path } });
    return [...directories.map(look("list")), ...[...this.#paths].map(look("stat"))];
  }

  #place(kind: Kind, path: string): Place {
    const names = namesOf(path);
    if (names.length > 0) this.#paths.add(names.join("/"));
    if (this.chance.below(100) >= this.#descriptorPercent) return { path: names.join("/") };
    const depths = times(names.length + Number(ON_DESCRIPTOR.includes(kind)), (depth) => depth);
    const possible = depths.filter((depth) => depth === 0 || this.tree.includes(`${names.slice(0, depth).join("/")}/`));
    const depth = this.chance.pick([...possible, possible.at(-1)]);
    return { descriptor: names.slice(0, depth).join("/"), path: names.slice(depth).join("/") };
  }
}

/** Any call on any name. Directories move, and a name can be a file's at one time and a directory's at another. */
function uniform(chance: Chance): Round {
  const round = new Round(chance, ["p/", "q/", "p/r/", "q/r/", "p/x", "p/y", "q/x", "p/r/x"]);
  round.allowsOldPlaces = true;
  const directories = ["p", "q", "p/r", "q/r"];
  const paths = [...directories, ...below(["p/", "q/"], ["x", "y", "z"]), ...below(["p/r/", "q/r/"], ["x", "r"])];
  const call = (mount: number): Request[] => {
    const kind = chance.pick(KINDS);
    return round.callAndLook(mount, kind, chance.pick(kind === "list" ? directories : paths), chance.pick(paths));
  };
  return round.onEachMount(RANKS, (mount) => times(6, () => call(mount)).flat());
}

/** Changes that lock one or two of four directories, which stay in place, so that mounts wait for each other's locks. */
function mixed(chance: Chance): Round {
  const directories = ["p/", "q/", "p/r/", "q/s/"];
  const round = new Round(chance, [...directories, ...below(directories, numbered("f", 4))]);
  const files = below(directories, numbered("f", 6));
  const call = (mount: number): Request[] => {
    const kind = chance.pick([
      ...RENAMES,
      "rename",
      "link",
      "unlink",
      "unlink",
      "create",
      "create",
      "utimens",
      "chmod",
      "rmdir",
      "rmdir",
    ] as const);
    return round.callAndLook(
      mount,
      kind,
      chance.pick(["utimens", "chmod", "rmdir"].includes(kind) ? directories : files),
      chance.pick(files),
    );
  };
  return round.onEachMount(chance.pick([2, RANKS]), (mount) => times(6, () => call(mount)).flat());
}

/** The calls of `rm -rf` on one tree, from each mount. */
function removers(chance: Chance): Round {
  const directories = numbered("d", 8, "/");
  const files = numbered("f", 3);
  const round = new Round(chance, [...directories, ...below(directories, files)]);
  const remove = (mount: number, directory: string): Request[] => [
    round.call(mount, "list", directory),
    ...below([directory], files).map((file) => round.call(mount, "unlink", file)),
    round.call(mount, "rmdir", directory),
  ];
  // A remover that starts at another directory locks the root while the others lock a subdirectory, and the reverse.
  const orderOf = (shift: number): string[] => [...directories.slice(shift), ...directories.slice(0, shift)];
  return round.onEachMount(chance.pick([1, 1, RANKS]), (mount) => [
    round.call(mount, "list", ""),
    ...orderOf(chance.below(2)).flatMap((each) => remove(mount, each)),
  ]);
}

/** Workers claim the same jobs in the same order, by renaming them to the same target. */
function claims(chance: Chance): Round {
  const jobs = numbered("job", 12);
  const round = new Round(chance, ["in/", "out/", ...below(["in/"], jobs)]);
  const kind = chance.pick(["rename", "rename", "rename", "noreplace"] as const);
  return round.onEachMount(chance.pick([1, 2, RANKS]), (mount) => jobs.map((job) => round.call(mount, kind, `in/${job}`, `out/${job}`)));
}

/** Workers move directories through a queue, so each renames directories that another mount has moved. No process has those open. */
function movers(chance: Chance): Round {
  const jobs = numbered("job", 6);
  const round = new Round(chance, ["in/", "out/", "done/", ...jobs.map((job) => `in/${job}/`)]);
  const move = (mount: number, from: string, to: string): Request[] => jobs.map((job) => round.call(mount, "rename", from + job, to + job));
  return round.onEachMount(chance.pick([1, 1, RANKS]), (mount) => [...move(mount, "in/", "out/"), ...move(mount, "out/", "done/")]);
}

/** One mount keeps a directory locked by setting its attributes, while the others create and remove names that it has cached. */
function touchers(chance: Chance): Round {
  const names = below(["d/"], numbered("n", 40));
  const round = new Round(chance, ["d/", "d/old0", "d/old1"], names);
  const toucher = chance.below(MOUNTS);
  const touch = chance.pick(["utimens", "chmod"] as const);
  const changes = (mount: number, turn: number): Request[] => {
    const change = (kind: Kind, path: string) => [round.call(mount, kind, path), round.call(toucher, "stat", path)];
    const created = [1, 2].map((from) => change(chance.pick(CREATES), names.at(-2 * from + turn)));
    return [...created[0], ...change("unlink", `d/old${turn}`), ...created[1]];
  };
  return round.onEachMount(1, (mount) =>
    mount === toucher ? times(25, () => round.call(mount, touch, "d")) : changes(mount, (mount + MOUNTS - toucher - 1) % MOUNTS),
  );
}

/** Mounts remove directories, remove files and replace files in one directory. With the trash, each also changes the trash's directories. */
function deleters(chance: Chance): Round {
  const [directories, files, replaced] = [numbered("d", 5, "/"), numbered("f", 5), numbered("g", 5)];
  const round = new Round(chance, [...directories, ...files, ...replaced]);
  const jobs = [
    (mount: number) => directories.flatMap((path) => round.callAndLook(mount, "rmdir", path)),
    (mount: number) => files.flatMap((path) => round.callAndLook(mount, "unlink", path)),
    (mount: number) => replaced.slice(1).flatMap((path) => round.callAndLook(mount, "rename", path, replaced[0])),
  ];
  const count = chance.pick([2, 2, 2, 3, 6, RANKS * MOUNTS]);
  return round.onEachMount(Math.max(2, Math.ceil(count / MOUNTS)), (mount, process) =>
    process < count ? jobs[(process + Math.floor(process / MOUNTS)) % MOUNTS](mount) : [],
  );
}

/** Each rank creates a step's directory, writes a shard there and renames it. Nobody else uses a rank's names. */
function checkpoints(chance: Chance): Round {
  const round = new Round(chance, ["run/"]);
  const save = (mount: number, rank: number, step: string): Request[] => [
    round.call(mount, "mkdir", step),
    round.call(mount, "create", `${step}/${rank}.tmp`),
    round.call(mount, "rename", `${step}/${rank}.tmp`, `${step}/${rank}.pt`),
  ];
  return round.onEachMount(RANKS, (mount, rank) => numbered("run/step", 2).flatMap((step) => save(mount, rank, step)));
}

/** Ranks write outputs of their own into a new directory, and keep looking for a file that one of them creates there. */
function outputs(chance: Chance): Round {
  const round = new Round(chance, ["run/"]);
  const author = chance.below(RANKS * MOUNTS);
  return round.onEachMount(RANKS, (mount, rank) => [
    round.call(mount, rank === author ? "create" : "stat", "run/config"),
    ...numbered(`run/${rank}-`, 3).flatMap((path) => [round.call(mount, "create", path), round.call(mount, "stat", "run/config")]),
  ]);
}

/** Half of the ranks list a directory in many calls, while the others replace its files by renames, and add and remove further names. */
function listers(chance: Chance): Round {
  const names = numbered("f", 24);
  const [files, sources] = [below(["d/"], names), below(["new/"], names)];
  const round = new Round(chance, ["d/", "new/", ...files, ...sources]);
  // A mount fetches pages of 1,024 entries, and the kernel asks it for about a hundred at a time.
  round.lasting = { directory: "d", names, fillers: chance.pick([300, 1_100, 2_100]) };
  const list = (mount: number): Request => ({ ...round.call(mount, "list", "d"), bufferBytes: chance.pick([1_024, 4_096, 32_768]) });
  const change = (mount: number, own: string): Request[] =>
    chance.pick([
      () => [round.call(mount, "rename", chance.pick(sources), chance.pick(files))],
      () => [round.call(mount, "excl", own), round.call(mount, "rename", own, chance.pick(files))],
      () => [round.call(mount, "exchange", chance.pick(files), chance.pick(files))],
      () => [round.call(mount, "excl", own), round.call(mount, "unlink", own)],
    ])();
  return round.onEachMount(RANKS, (mount, rank) =>
    rank < (RANKS * MOUNTS) / 2 ? times(2, () => list(mount)) : times(4, () => change(mount, `d/${rank}.tmp`)).flat(),
  );
}

export const PROFILES = { uniform, mixed, removers, claims, movers, touchers, deleters, checkpoints, outputs, listers };
export type Profile = keyof typeof PROFILES;
export const ALL_PROFILES = Object.keys(PROFILES) as Profile[];
