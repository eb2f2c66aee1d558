/** SHARE-2, SHARE-4: applications build small trees, and several of them delete the same tree at once, as `rm -rf` does. */
import { type Application, CallError, READ_BYTES } from "../application.ts";
import { attempt } from "../checks.ts";
import type { Setting, Workload } from "./workload.ts";

const TREE_FILE_MAX_BYTES = 5 * READ_BYTES;

/** Deletes everything in a directory. Like `rm -f`, it ignores entries that are gone already. */
export async function empty(app: Application, directory: string): Promise<void> {
  const ignoreMissing = (error: unknown): [] => {
    if (error instanceof CallError && error.code === "ENOENT") return [];
    throw error;
  };
  for (const { name, isDirectory } of await app.list(directory).catch(ignoreMissing)) {
    const path = `${directory}/${name}`;
    if (isDirectory) await empty(app, path);
    await app.remove(isDirectory ? "rmdir" : "unlink", path).catch(ignoreMissing);
  }
}

/** The content of every file below a directory. Of a huge sparse file, only the start. */
export async function readTree(app: Application, directory: string): Promise<string[]> {
  const contents: string[] = [];
  for (const { name, isDirectory } of await app.list(directory)) {
    const path = `${directory}/${name}`;
    contents.push(...(isDirectory ? await readTree(app, path) : [await app.readFile(path, TREE_FILE_MAX_BYTES)]));
  }
  return contents;
}

export function trees({ world, directory, random }: Setting): Workload {
  /** Complete and durable, so nobody adds to a tree that is being deleted. */
  let current: string | null = null;
  const deleted = new Set<string>();
  let count = 0;

  async function build(app: Application): Promise<void> {
    const root = `${directory}/t${count++}`;
    for (const parent of [root, `${root}/sub`]) {
      await app.mkdir(parent);
      for (let i = app.random.integer(0, 3); i > 0; i--) await app.writeFile(`${parent}/f${i}`, parent);
    }
    await app.fsyncDirectory(root);
    current = root;
  }

  async function step(app: Application): Promise<void> {
    const root = current;
    if (root === null) return await build(app);
    await empty(app, root);
    if ((await attempt(app, () => app.remove("rmdir", root), { expected: ["ENOENT"] })) === null) deleted.add(root);
    if (current === root) current = null;
  }

  return {
    steps: Array(random.integer(2, world.mounts.length + 1)).fill((app: Application) =>
      attempt(app, () => step(app), { mayConflict: true }),
    ),
    verify: async (app) => {
      const left = (await app.list(directory)).find(({ name }) => deleted.has(`${directory}/${name}`));
      if (left !== undefined && world.powerLostMs === 0) world.history.find("a deleted directory is back", `${directory}/${left.name}`);
    },
  };
}
