/**
 * Syncs random trees in every direction, with random options and kills, and compares each result with that of rsync -aHAX. rsync and the
 * comparison see the namespaces through a mount, which stays up throughout.
 */
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { existsSync, mkdirSync } from "node:fs";
import { join } from "node:path";
import { Chance, howToRepeat, SEED } from "../random/settings.ts";
import { cleanEnvironment, cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";

const IS_LONG = process.env.KISEKI_TEST_LONG !== undefined;
const TREES = IS_LONG ? 12 : 1;
/** The first fills the destinations, and each further one changes the tree. */
const GENERATIONS = IS_LONG ? 4 : 2;
/** The node waits 5 s for the leases of a killed client. */
const KILLS_PER_TREE = IS_LONG ? 12 : 2;
const SCRIPT = join(import.meta.dir, "random_tree.py");
/** A directory that replaces a file is filled under a partial name too. */
const PARTIAL = /\/\.kiseki-sync\.[0-9a-f.]+(\/|$)/;
/** S_IFREG or S_IFDIR, in octal. */
const FILE_OR_DIRECTORY = /^(100000|40000) /;
/** Filesystems round extents differently. Any hole of the trees is larger. */
const ROUNDING_BYTES = 512 * 1024;

setDefaultTimeout(600_000);
afterAll(cleanUp);

let mount: TestMount;
let env: Record<string, string>;
beforeAll(async () => {
  const node = await TestNode.start();
  env = { KISEKI_DATA_ADDR: node.addr, KISEKI_CREDENTIALS: await node.credentials("t") };
  for (const name of ["a", "b"]) await runOk(KISEKI, ["namespace", "create", name], { env });
  mount = await TestMount.mount(node, { namespace: "all", args: ["-o", "acl"] });
});

interface Side {
  /** For kiseki sync. */
  readonly argument: string;
  /** For everything else. */
  readonly path: string;
}

interface Described {
  readonly content: string;
  readonly attributes: string;
  readonly xattrs: readonly string[];
  readonly inode: string;
  readonly allocatedBytes: number;
}
type Description = Record<string, Described>;

async function describe(path: string): Promise<Description> {
  return existsSync(path) ? JSON.parse(await runOk("python3", [SCRIPT, "describe", path])) : {};
}

/** Only the entries that were synced count with their attributes and links. */
function comparable(tree: Description, isSynced: (path: string) => boolean): Record<string, unknown> {
  const firstNames = new Map<string, string>();
  const entries = Object.entries(tree).map(([path, { content, attributes, xattrs, inode }]) => {
    if (!isSynced(path)) return [path, content];
    if (!firstNames.has(inode)) firstNames.set(inode, path);
    return [path, { content, attributes, xattrs, linkedTo: firstNames.get(inode) }];
  });
  return Object.fromEntries(entries);
}

interface Kill {
  /** The --bwlimit of the killed run. */
  readonly rate: string;
  readonly afterwards: () => Promise<unknown>;
}

/** Kills it at its first change. Returns whether it was still running. */
async function killedSync(args: readonly string[], rate: string): Promise<boolean> {
  const child = Bun.spawn([KISEKI, "sync", ...args, "--verbose", "--bwlimit", rate], { env: cleanEnvironment(env), stderr: "ignore" });
  let text = "";
  for await (const piece of child.stdout) {
    text += Buffer.from(piece).toString();
    if (/^copy .*[^/]$/m.test(text)) child.kill("SIGKILL");
  }
  await child.exited;
  return child.signalCode === "SIGKILL";
}

async function syncAndCompare(chance: Chance, source: Side, destination: Side, kill: Kill | null): Promise<boolean> {
  const deletes = kill !== null || chance.below(4) > 0;
  const excludes = kill === null && chance.below(4) === 0;
  const shared = [...(deletes ? ["--delete"] : []), ...(excludes ? ["--exclude", "*.skip"] : [])];
  const args = [source.argument + chance.pick(["", "/"]), destination.argument, "--force", ...shared];
  const shards = chance.pick([1, 1, 3]);
  const options = chance.pick([[], ["--checksum"], ["--verify"]]);
  const context = `${howToRepeat("sync-random")}: ${[...args, ...options].join(" ")}, ${shards} shards`;

  let isKilled = false;
  if (kill !== null) {
    const versions = [await describe(source.path), await describe(destination.path)];
    isKilled = await killedSync(args, kill.rate);
    for (const [path, { content }] of Object.entries(await describe(destination.path)))
      if (path !== "" && !PARTIAL.test(path))
        expect(
          versions.map((tree) => tree[path]?.content),
          `${context}: ${path}`,
        ).toContain(content);
    await kill.afterwards();
  }

  const expected = join(tempDirectory("expected-"), "tree");
  // With incremental recursion, rsync can wait for ever in a tree with hard links.
  const rsync = ["-aHAXS", "--no-inc-recursive", "--numeric-ids", "--modify-window=-1", "--ignore-times"];
  if (existsSync(destination.path) && (!deletes || excludes)) await runOk("rsync", [...rsync, `${destination.path}/`, expected]);
  const runReference = () => run("rsync", [...rsync, ...shared, `${source.path}/`, expected]);
  const first = await runReference();
  // rsync can ask for the default ACL of a directory that it has just replaced, and then exits with 23. Its next run completes the copy.
  const reference = first.stderr.includes("ACL_TYPE_DEFAULT): Permission denied") ? await runReference() : first;
  const results = await Promise.all(
    Array.from({ length: shards }, (_, i) => run(KISEKI, ["sync", ...args, ...options, "--shard", `${i + 1}/${shards}`], { env })),
  );
  const stderr = results.map((result) => result.stderr).join("");
  // Both refuse to replace a directory that is not empty, or that has excluded entries.
  expect(
    results.some(({ status }) => status !== 0),
    `${context}: ${stderr}${reference.stderr}`,
  ).toBe(reference.status !== 0);
  if (reference.status !== 0) {
    expect(stderr, context).toMatch(/a directory (that is not empty )?has this name/);
    return await syncAndCompare(chance, source, destination, null);
  }

  const [original, copy] = [await describe(source.path), await describe(destination.path)];
  const isSynced = (path: string): boolean => path in original && !(excludes && /\.skip(\/|$)/.test(path));
  // rsync keeps a hard link between two equal symbolic links or special files that the source has apart, so they share their attributes.
  // The source therefore decides on hard links, and on the attributes of those types.
  const byRsync = Object.entries(await describe(expected)).map(([path, entry]) => {
    const { attributes, xattrs } = isSynced(path) && !FILE_OR_DIRECTORY.test(entry.content) ? original[path] : entry;
    return [path, { ...entry, attributes, xattrs, inode: original[path]?.inode }];
  });
  expect(comparable(copy, isSynced), context).toEqual(comparable(Object.fromEntries(byRsync), isSynced));
  for (const path of Object.keys(copy).filter(isSynced))
    expect(copy[path].allocatedBytes, `${context}: ${path}`).toBeLessThanOrEqual(original[path].allocatedBytes + ROUNDING_BYTES);
  const again = JSON.parse(await runOk(KISEKI, ["sync", ...args, "--json"], { env }));
  expect(again, context).toMatchObject({ copied: 0, copiedBytes: 0, sharedBytes: 0, updated: 0, deleted: 0 });
  return isKilled;
}

test.each(Array.from({ length: TREES }, (_, i) => i))(
  "[SYNC-1, SYNC-2, SYNC-3] random tree %i equals rsync's copy in every direction",
  async (tree) => {
    const chance = new Chance(SEED + tree);
    const local = (): Side => {
      const path = join(tempDirectory("tree-"), "tree");
      return { argument: path, path };
    };
    const inside = (namespace: string, name: string): Side => ({
      argument: `kiseki://${namespace}/${tree}/${name}`,
      path: join(mount.path, namespace, String(tree), name),
    });
    const [origin, imported, cloned, other, exported, copied] = [
      local(),
      inside("a", "1"),
      inside("a", "2"),
      inside("b", "1"),
      local(),
      local(),
    ];
    const change = ({ path }: Side, count: number) =>
      runOk("python3", [SCRIPT, "change", path, String(chance.below(2 ** 31)), String(count)]);
    mkdirSync(origin.path);
    // A short run can end before its kill. The random choices must not depend on that, or a seed would not repeat them.
    let [attempts, kills] = [0, 0];
    for (let generation = 0; generation < GENERATIONS; generation++) {
      await change(origin, generation === 0 ? 150 : 50);
      const name = `${tree}-${generation}`;
      const snapshot = { argument: `kiseki://a@${name}/${tree}/1`, path: join(mount.path, "a/.kiseki/snapshots", name, `${tree}/1`) };
      const hops = [
        [origin, imported],
        [snapshot, cloned],
        [cloned, other],
        [other, exported],
        [exported, copied],
      ] as const;
      for (const [source, destination] of hops) {
        if (source === snapshot) await runOk(KISEKI, ["snapshot", "create", join(mount.path, "a"), name]);
        if (generation > 0 && chance.below(2) === 0) await change(destination, 15);
        const isFirst = generation === 0 && source === origin;
        const isKilled = isFirst || (attempts < KILLS_PER_TREE && chance.below(3) === 0);
        if (isKilled) attempts++;
        // The first run reports a link or an empty file at once, and its content takes long enough for any kill.
        const kill = { rate: isFirst ? "50K" : "2M", afterwards: async () => source !== snapshot && (await change(source, 10)) };
        if (await syncAndCompare(chance, source, destination, isKilled ? kill : null)) kills++;
      }
    }
    expect(kills).toBeGreaterThan(0);
  },
);
