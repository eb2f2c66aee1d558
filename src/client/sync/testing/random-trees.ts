/** For tests: small random trees, in a local directory or a namespace. They have so few names that any two collide in many ways. */
import { FileType } from "#client/fs/records/inode-record.ts";
import { type Directory, typeOf } from "../tree.ts";

export const NAMES = ["a", "b", "c", "A"];
const DEPTH_MAX = 2;
/** Each has its own size, so that equal times hide no difference. The last one needs a chunk. */
const CONTENTS = ["", "1", "22", "333", "x".repeat(40_000)];

interface Described {
  readonly isDirectory: boolean;
  readonly isLink: boolean;
  readonly content: string;
  readonly attributes: string;
  readonly id: string;
}
/** A tree's entries by path, in sorted order. The root's is empty, and all others start with a slash. */
export type Description = Record<string, Described>;

export function pick<T>(choices: readonly T[]): T {
  return choices[Math.floor(Math.random() * choices.length)] as T;
}

export async function fillRandomly(root: Directory): Promise<void> {
  using opened = new DisposableStack();
  const files: [Directory, string][] = [];
  const fill = async (directory: Directory, depth: number): Promise<void> => {
    for (const name of NAMES) {
      const kind = pick(["none", "file", "file", "hard link", "symbolic link", "directory", "directory"]);
      if (kind === "symbolic link") await directory.symlink(name, pick([...NAMES, "."]));
      else if (kind === "hard link" && files.length > 0) await directory.link(name, ...pick(files));
      else if (kind === "directory") {
        await directory.mkdir(name);
        if (depth < DEPTH_MAX) await fill(opened.use(await directory.openDirectory(name)), depth + 1);
      } else if (kind === "file") {
        using file = await directory.createFile(name);
        await file.write(0, Buffer.from(pick(CONTENTS)));
        await file.setAttributes({ mode: pick([0o644, 0o600]), mtime: { sec: pick([1, 1, 2]), nsec: 0 } });
        await file.close();
        files.push([directory, name]);
      }
    }
  };
  await fill(root, 0);
}

export async function describeTree(root: Directory): Promise<Description> {
  const description: Description = {};
  const visit = async (parent: Directory | null, name: string, path: string): Promise<void> => {
    using node = (await parent?.open(name)) ?? null;
    const { id, mode, mtime, size } = await (node ?? root).stat();
    const [isDirectory, isLink] = [typeOf({ mode }) === FileType.DIRECTORY, typeOf({ mode }) === FileType.SYMLINK];
    using file = isDirectory || isLink ? undefined : await parent?.openFile(name);
    const bytes = Buffer.alloc(file === undefined ? 0 : size);
    await file?.read(0, bytes);
    const content = isLink ? `-> ${await node?.readlink()}` : Bun.hash(bytes).toString();
    description[path] = { isDirectory, isLink, content, attributes: `${mode.toString(8)} ${mtime.sec}.${mtime.nsec}`, id };
    if (!isDirectory) return;
    using inner = await parent?.openDirectory(name);
    const directory = inner ?? root;
    const names = (await Array.fromAsync(directory.list())).flat().map((entry) => entry.name);
    for (const child of names.sort()) await visit(directory, child, `${path}/${child}`);
  };
  await visit(null, "", "");
  return description;
}

export function inodesOf(tree: Description): number {
  return new Set(Object.values(tree).map(({ id }) => id)).size;
}

/** The entries that `paths` has too. Each has the first name of its inode as its id, so that two trees can be compared. */
export function withLinkGroups(tree: Description, paths: Description = tree): Description {
  const entries = Object.entries(tree).filter(([path]) => path in paths);
  return Object.fromEntries(
    entries.map(([path, entry]) => [path, { ...entry, id: entries.find(([, { id }]) => id === entry.id)?.[0] ?? "" }]),
  );
}
