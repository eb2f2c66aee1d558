/** LOCAL-1, LOCAL-3, CRASH-1: one application changes files that no other mount changes. They must match a model, whatever happens short of a power loss. */
import { OpenFlag } from "#client/fs/posix/vfs.ts";
import { type Application, brief, CallError, type File } from "../application.ts";
import { attempt, Write } from "../checks.ts";
import { lengths, type Setting, type Workload } from "./workload.ts";

const NAMES = ["a", "b", "c", "d"];
const OPEN_MAX = 3;
/** Each failed change doubles the contents that a file may have. */
const CANDIDATES_MAX = 64;

interface Inode {
  candidates: string[];
}

export function privateFiles({ world, directory, random }: Setting): Workload {
  const lengthOf = lengths(random);
  const names = new Map<string, Inode>();
  const open: { readonly file: File; readonly inode: Inode }[] = [];
  let lastText = "x";
  /** A change of names failed with an unknown outcome, or the node lost power. */
  let isUnknown = false;
  const isModelled = (): boolean => !isUnknown && world.powerLostMs === 0;
  const pathOf = (app: Application): string => `${directory}/${app.random.pick(NAMES)}`;

  /** A call that fails has its whole effect or none. */
  async function change(inode: Inode, call: Promise<void>, effect: (text: string) => string): Promise<void> {
    const before = inode.candidates;
    inode.candidates = [...new Set([...before, ...before.map(effect)])];
    isUnknown ||= inode.candidates.length > CANDIDATES_MAX;
    await call;
    inode.candidates = [...new Set(before.map(effect))];
  }

  async function changeNames<T>(call: Promise<T>): Promise<T> {
    return await call.catch((error: unknown) => {
      isUnknown ||= !(error instanceof CallError && error.code === "ENOSPC");
      throw error;
    });
  }

  function compare(app: Application, path: string, { candidates }: Inode, text: string): void {
    if (!isModelled() || candidates.includes(text)) return;
    const [expected] = candidates;
    let at = 0;
    while (at < text.length && text[at] === expected[at]) at++;
    const detail = `${app} read ${brief(text.slice(at))} from byte ${at} of ${path}, expected ${brief(expected.slice(at))}`;
    world.history.find("a private file has the wrong content", detail);
    isUnknown = true;
  }

  async function compareNames(app: Application): Promise<void> {
    const found = (await app.list(directory)).map(({ name }) => `${directory}/${name}`).join();
    const expected = [...names.keys()].sort().join();
    if (found === expected || !isModelled()) return;
    world.history.find("a private directory has the wrong names", `${app} listed [${found}], expected [${expected}]`);
    isUnknown = true;
  }

  async function openFile(app: Application): Promise<void> {
    const path = pathOf(app);
    const flags = OpenFlag.O_RDWR | OpenFlag.O_CREAT | app.random.pick([0, 0, OpenFlag.O_APPEND, OpenFlag.O_TRUNC]);
    const known = names.get(path);
    const inode = known ?? { candidates: [""] };
    const call = app.open(path, flags).then((file) => void open.push({ file, inode }));
    if (known === undefined) await changeNames(call);
    else await change(inode, call, (text) => ((flags & OpenFlag.O_TRUNC) === 0 ? text : ""));
    names.set(path, inode);
  }

  async function onNames(app: Application): Promise<void> {
    const [from, to] = [pathOf(app), pathOf(app)];
    const inode = names.get(from);
    const kind = app.random.pick(["rename", "link", "unlink"]);
    if (inode === undefined || inode === names.get(to) || (kind === "link" && names.has(to))) return await compareNames(app);
    await changeNames(kind === "unlink" ? app.remove(kind, from) : kind === "link" ? app.link(from, to) : app.rename(from, to));
    if (kind !== "link") names.delete(from);
    if (kind !== "unlink") names.set(to, inode);
  }

  async function onFile(app: Application, index: number): Promise<void> {
    const { file, inode } = open[index];
    const at = app.random.pick([0, inode.candidates[0].length, app.random.integer(0, inode.candidates[0].length + 100)]);
    const cut = (text: string): string => text.slice(0, at).padEnd(at, "\0");
    switch (app.random.pick(["write", "write", "write", "truncate", "read", "fsync", "close"])) {
      case "write": {
        // Identical bytes produce the same chunk.
        const data = app.random.chance(0.25) ? lastText : new Write(app, lengthOf(app)).text;
        lastText = data;
        const isAppend = (file.flags & OpenFlag.O_APPEND) !== 0;
        return await change(inode, app.write(file, data, at), (text) =>
          isAppend ? text + data : cut(text) + data + text.slice(at + data.length),
        );
      }
      case "truncate":
        return await change(inode, app.truncate(file, at), cut);
      case "read":
        return compare(app, file.path, inode, await app.read(file));
      case "fsync":
        return await app.fsync(file);
      default:
        open.splice(index, 1);
        return await app.close(file);
    }
  }

  async function work(app: Application): Promise<void> {
    if (!isModelled()) return;
    if (app.random.chance(0.2)) return await onNames(app);
    const index = app.random.integer(0, OPEN_MAX - 1);
    await (index < open.length ? onFile(app, index) : openFile(app));
  }

  let owner: Application | null = null;
  const working = async (app: Application): Promise<void> => {
    owner = app;
    for (let i = 0; i < 3; i++) await attempt(app, () => work(app));
  };
  /** Takes the owner's leases away without changing anything. */
  const watching = (app: Application) => attempt(app, () => app.readFile(pathOf(app)), { expected: ["ENOENT"], mayLoseOpenFile: true });
  return {
    steps: random.chance(0.4) ? [working, watching] : [working],
    finish: async (app) => {
      for (const { file, inode } of app === owner ? open.splice(0) : []) {
        await attempt(app, async () => compare(app, file.path, inode, await app.read(file)));
        await attempt(app, () => app.close(file));
      }
    },
    verify: async (app) => {
      await compareNames(app);
      for (const [path, inode] of names) if (isModelled()) compare(app, path, inode, await app.readFile(path));
    },
  };
}
