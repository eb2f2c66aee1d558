import { afterAll, beforeAll, expect, test } from "bun:test";
import { caller, ROOT, TestFilesystem } from "#client/assembly/testing/filesystem.ts";
import { TestNode } from "#node/testing/node.ts";
import { FsError } from "../posix/errno.ts";
import { OpenFlag, RenameFlag } from "../posix/vfs.ts";
import { FileType } from "../records/inode-record.ts";
import { diffTrees, type PathChange } from "./diff-trees.ts";

const TIME = { sec: 1_000, nsec: 0 };
let node: TestNode;
let mount: TestFilesystem;
/** Reads for the comparisons, so that its requests can be counted. */
let reader: TestFilesystem;
let snapshots = 0;

beforeAll(async () => {
  node = await TestNode.start();
  [mount, reader] = await TestFilesystem.pair(node, { trash_days: "1" });
});
afterAll(async () => {
  await Promise.all([mount.end(), reader.end()]);
  await node.stop();
});

async function inoOf(path: string, filesystem = mount): Promise<number> {
  let ino = ROOT;
  for (const name of path.split("/").filter(Boolean)) {
    const found = await filesystem.fs.lookup(ino, name);
    if (found === null) throw new FsError("ENOENT");
    ino = found.ino;
  }
  return ino;
}

const split = (path: string): [string, string] => [path.replace(/\/?[^/]*$/, ""), path.replace(/.*\//s, "")];
const at = async (path: string): Promise<[number, string]> => [await inoOf(split(path)[0]), split(path)[1]];
const mkdir = async (path: string) => await mount.fs.mkdir(caller(), ...(await at(path)), 0o755);
const rm = async (path: string) => await mount.fs.unlink(caller(), ...(await at(path)));
const rmdir = async (path: string) => await mount.fs.rmdir(caller(), ...(await at(path)));
const ln = async (from: string, to: string) => await mount.fs.link(caller(), await inoOf(from), ...(await at(to)));
const mv = async (from: string, to: string, flags = 0) => await mount.fs.rename(caller(), ...(await at(from)), ...(await at(to)), flags);
const chmod = async (path: string, mode: number) => await mount.fs.setattr(caller(), await inoOf(path), { mode });

/** Creates or overwrites a file. All files get the same time. */
async function put(path: string, text: string): Promise<void> {
  const { attr, opened } = await mount.fs.create(caller(), ...(await at(path)), 0o644, OpenFlag.O_RDWR);
  await mount.fs.write(caller(), attr.ino, opened.handle, 0, Buffer.from(text), false);
  await mount.fs.flush(caller(), attr.ino, opened.handle, "");
  mount.fs.release(attr.ino, opened.handle);
  await mount.fs.setattr(caller(), attr.ino, { mtime: TIME });
}

/** Takes a snapshot. The result compares a path in it with the live tree. */
async function snapshot(): Promise<(path: string) => Promise<PathChange[] | null>> {
  const name = `v${++snapshots}`;
  await (await node.client(mount.tenant)).call("snapshotCreate", { ns: "default", name, token: 0 });
  const [before, after] = [await inoOf(`.kiseki/snapshots/${name}`, reader), ROOT].map(
    (ino) => reader.fs.locate(ino).volume.namespace.shard,
  );
  return (path) => diffTrees(before, after, path.split("/").filter(Boolean));
}

function lines(changes: PathChange[] | null): string[] | undefined {
  return changes?.map(({ change, from, path, fields }) => [change, from ?? [], path, fields].flat().join(" "));
}

test("[SNAP-9] lists each kind of change once, and fetches no chunk", async () => {
  for (const path of ["t", "t/dir", "t/dir/sub", "t/old", "t/copied"]) await mkdir(path);
  for (const path of ["dir/a", "dir/sub/b", "old/c", "copied/d", "same", "inline", "file", "\xff\n"]) await put(`t/${path}`, "text");
  for (const path of ["large", "rewritten"]) await put(`t/${path}`, "a".repeat(100_000));
  const diff = await snapshot();
  expect(await diff("")).toEqual([]);

  await mv("t/dir", "t/moved");
  await chmod("t/moved/sub/b", 0o600);
  for (const path of ["t/old/c", "t/copied/d", "t/file"]) await rm(path);
  for (const path of ["t/old", "t/copied"]) await rmdir(path);
  for (const path of ["t/copied", "t/file"]) await mkdir(path);
  await put("t/copied/d", "text");
  await put("t/inline", "TEXT");
  await put("t/large", `${"a".repeat(99_999)}b`);
  await put("t/rewritten", "a".repeat(100_000));
  await ln("t/same", "t/link");
  await mv("t/\xff\n", "t/file/\xfe");
  await mount.fs.setxattr(caller(), await inoOf("t"), "user.a", Uint8Array.of(1), 0);
  reader.requests.length = 0;
  const expected = [
    "changed  xattrs",
    "deleted file",
    "added file",
    "renamed \xff\n file/\xfe",
    "changed inline content",
    "changed large content",
    "added link",
    "renamed dir moved",
    "changed moved/sub/b mode",
    "deleted old",
    "deleted old/c",
  ];
  expect(lines(await diff("t"))).toEqual(expected);
  expect(await diff("")).toHaveLength(expected.length);
  expect(["inode", "list", "lookup", "range"]).toEqual(expect.arrayContaining([...new Set(reader.requests)]));
  expect(lines(await diff("t/large"))).toEqual(["changed  content"]);
  expect(lines(await diff("t/old"))).toEqual(["deleted ", "deleted c"]);
  expect(await diff("t/same/none")).toBeNull();
});

test("[SNAP-9] a directory that has become its former child's child is two renames", async () => {
  for (const path of ["u", "u/a", "u/a/b"]) await mkdir(path);
  for (const path of ["u/a/f", "u/a/b/g"]) await put(path, "text");
  const diff = await snapshot();
  await mv("u/a/b", "u/b");
  await mv("u/a", "u/b/a");
  expect(lines(await diff("u"))).toEqual(["renamed a/b b", "renamed a b/a"]);
});

test("[SNAP-9] compares a directory of several pages", async () => {
  const { ino } = await mkdir("wide");
  for (let i = 0; i < 1_200; i++) await mount.fs.symlink(caller(), ino, `${i}`, "target");
  const diff = await snapshot();
  await rm("wide/7");
  await mv("wide/8", "wide/x");
  expect(lines(await diff("wide"))).toEqual(["deleted 7", "renamed 8 x"]);
});

/** Each path below a directory, with its mode and content. */
async function contentsOf(ino: number, prefix = "", found = new Map<string, string>()): Promise<Map<string, string>> {
  for (const name of NAMES) {
    const attr = await mount.fs.lookup(ino, name);
    if (attr === null) continue;
    found.set(prefix + name, `${attr.mode}`);
    if ((attr.mode & FileType.MASK) === FileType.DIRECTORY) {
      await contentsOf(attr.ino, `${prefix}${name}/`, found);
      continue;
    }
    const { handle } = await mount.fs.open(caller(), attr.ino, OpenFlag.O_RDONLY);
    found.set(prefix + name, `${attr.mode} ${await mount.read(attr.ino, handle)}`);
    mount.fs.release(attr.ino, handle);
  }
  return found;
}

const NAMES = ["a", "b", "c"];
const pick = <T>(items: readonly T[]): T => items[Math.floor(Math.random() * items.length)];

test("[SNAP-9] after random changes, the list accounts for every entry of both trees", async () => {
  const { ino: top } = await mkdir("r");
  for (const path of ["r/a", "r/b"]) await mkdir(path);
  for (let round = 0; round < 25; round++) {
    const [before, diff] = [await contentsOf(await inoOf("r/a")), await snapshot()];
    for (let step = 0; step < 12; step++) {
      // r/b lies outside the compared tree.
      const paths = [...(await contentsOf(top)).keys()];
      const fresh = (): string => `r/${pick(paths)}/${pick(NAMES)}`;
      const old = (): string => `r/${pick(paths.filter((path) => path.includes("/"))) ?? "c"}`;
      const change = pick([
        () => mkdir(fresh()),
        () => mkdir(fresh()),
        () => put(fresh(), pick(NAMES)),
        () => mv(old(), fresh()),
        () => mv(old(), fresh()),
        () => mv(old(), old(), RenameFlag.EXCHANGE),
        () => ln(old(), fresh()),
        () => rm(old()).catch((error) => (error instanceof FsError ? rmdir(old()) : Promise.reject(error))),
        () => chmod(old(), pick([0o700, 0o755])),
      ]);
      await change().catch((error) => expect(error).toBeInstanceOf(FsError));
    }
    const [after, changes] = [await contentsOf(await inoOf("r/a")), (await diff("r/a")) ?? []];
    const accounted = changes.filter(({ change }) => change === "deleted").map(({ path }) => path);
    const origins = new Map([["", ""]]);
    for (const [path, content] of after) {
      const listed = changes.find((one) => one.path === path && one.change !== "deleted");
      if (listed?.change === "added") continue;
      const origin = listed?.from ?? `${origins.get(split(path)[0])}/${split(path)[1]}`.replace(/^\//, "");
      origins.set(path, origin);
      accounted.push(origin);
      expect(before.get(origin) !== content, path).toBe((listed?.fields.length ?? 0) > 0);
    }
    expect(accounted.sort()).toEqual([...before.keys()].sort());
  }
});
