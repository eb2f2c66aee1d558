/** One state of a directory tree. It never changes, so the search for an order can share it. */
import { namesOf } from "./history.ts";

/** An inode is known by its first mode, which is negated for a file. */
export type Inode = number;
const ROOT: Inode = 0;
export const inodeOf = (mode: number, isDirectory: boolean): Inode => (isDirectory ? mode : -mode);
export const isDirectory = (inode: Inode): boolean => inode >= 0;

/** `remover` is the mount that has last removed a name of the inode. */
type Field = "mode" | "mtime" | "links" | "parent" | "remover";
/** New values of entries and fields. An entry without a value is removed. */
export type Writes = ReadonlyMap<string, number | undefined>;

export class Tree {
  readonly #items: ReadonlyMap<string, number>;
  /** Equal for equal states. */
  readonly key: bigint;
  #shape: string | undefined;

  private constructor(items: ReadonlyMap<string, number>, key: bigint) {
    this.#items = items;
    this.key = key;
  }

  /** `paths` is the tree of a History. */
  static of(paths: readonly string[]): Tree {
    let tree = new Tree(new Map([[`${ROOT} links`, 2]]), 0n);
    for (const [index, path] of paths.entries()) {
      const names = namesOf(path);
      const parent = tree.resolve(names.slice(0, -1));
      tree = tree.with(new Edit(tree).create(parent, names.at(-1), inodeOf(index + 1, path.endsWith("/"))).writes);
    }
    return tree;
  }

  /** All that a call can learn only from several items of one state: the parents of directories, and which entries share an inode. */
  get shape(): string {
    if (this.#shape === undefined) {
      const items = [...this.#items];
      const byInode = Map.groupBy(
        items.filter(([item]) => item.includes("/")),
        ([, inode]) => inode,
      );
      const shared = [...byInode.values()].filter((entries) => entries.length > 1).flat();
      this.#shape = [...items.filter(([item]) => item.endsWith(" parent")), ...shared].sort().join();
    }
    return this.#shape;
  }

  /** The values that `writes` would replace, as text. */
  replacedBy(writes: Writes): string {
    return Array.from(writes.keys(), (item) => `${item}=${this.#items.get(item)}`).join();
  }

  with(writes: Writes): Tree {
    const items = new Map(this.#items);
    let { key } = this;
    for (const [item, value] of writes) {
      key ^= Bun.hash.wyhash(`${item}=${items.get(item)}`) ^ Bun.hash.wyhash(`${item}=${value}`);
      if (value === undefined) items.delete(item);
      else items.set(item, value);
    }
    return new Tree(items, key);
  }

  entry(directory: Inode, name: string): Inode | undefined {
    return this.#items.get(`${directory}/${name}`);
  }

  field(inode: Inode, field: Field): number {
    return this.#items.get(`${inode} ${field}`) ?? 0;
  }

  resolve(names: readonly string[]): Inode {
    return names.reduce((directory, name) => this.entry(directory, name), ROOT);
  }

  names(directory: Inode): string[] {
    const prefix = `${directory}/`;
    return [...this.#items.keys()].filter((item) => item.startsWith(prefix)).map((item) => item.slice(prefix.length));
  }

  isRemoved(inode: Inode): boolean {
    return this.field(inode, "links") === 0;
  }

  /** Whether `directory` is `ancestor`, or lies below it. */
  isWithin(directory: Inode, ancestor: Inode): boolean {
    // A view that mixes two states can have a cycle.
    const passed = new Set<Inode>();
    for (let at = directory; !passed.has(at); at = this.field(at, "parent")) passed.add(at);
    return passed.has(ancestor);
  }

  /** The directories out of which other mounts have moved this one. */
  formerParents(directory: Inode, mount: number): Inode[] {
    const moves = [...this.#items.keys()].filter((item) => item.startsWith(`${directory} left `)).map((item) => item.split(" "));
    return moves.filter(([, , , mover]) => Number(mover) !== mount).map(([, , parent]) => Number(parent));
  }

  /** See Edit.noteUnseenMove. */
  wasMovedUnseen(directory: Inode, mount: number): boolean {
    return this.#items.has(`${directory} unseen ${mount} parent`);
  }

  /** Like isWithin, for a mount whose kernel can have missed any move of another mount. */
  wasWithin(directory: Inode, ancestor: Inode, mount: number): boolean {
    return this.#everAbove(directory, mount).has(ancestor);
  }

  /** Whether another mount has moved the directory, or one above it, to another parent. */
  wasMoved(directory: Inode, mount: number): boolean {
    return [...this.#everAbove(directory, mount)].some((at) => this.formerParents(at, mount).length > 0);
  }

  #everAbove(directory: Inode, mount: number): Set<Inode> {
    const above = new Set([directory]);
    for (const at of above) for (const parent of [this.field(at, "parent"), ...this.formerParents(at, mount)]) above.add(parent);
    return above;
  }
}

/** Collects the writes of one change. */
export class Edit {
  readonly writes = new Map<string, number | undefined>();
  readonly #tree: Tree;

  constructor(tree: Tree) {
    this.#tree = tree;
  }

  set(inode: Inode, field: Field, value: number): this {
    this.writes.set(`${inode} ${field}`, value);
    return this;
  }

  create(directory: Inode, name: string, inode: Inode): this {
    return this.set(inode, "mode", Math.abs(inode)).attach(directory, name, inode);
  }

  attach(directory: Inode, name: string, inode: Inode): this {
    if (isDirectory(inode)) this.set(inode, "parent", directory);
    return this.#put(directory, name, inode).#count(directory, inode, 1);
  }

  detach(directory: Inode, name: string): this {
    return this.#put(directory, name, undefined).#count(directory, this.#tree.entry(directory, name), -1);
  }

  /** Records that a mount moves a directory to another parent. */
  noteMove(inode: Inode, from: Inode, to: Inode, mount: number): this {
    if (isDirectory(inode) && from !== to) this.writes.set(`${inode} left ${from} ${mount} parent`, 1);
    return this;
  }

  /** Records that the mount's own kernel may have missed such a move. */
  noteUnseenMove(inode: Inode, mount: number): void {
    if (isDirectory(inode)) this.writes.set(`${inode} unseen ${mount} parent`, 1);
  }

  #put(directory: Inode, name: string, inode: Inode | undefined): this {
    this.writes.set(`${directory}/${name}`, inode);
    return this.set(directory, "mtime", 0);
  }

  /** A directory also has the link ".", and gives its parent the link "..". */
  #count(directory: Inode, inode: Inode, by: number): this {
    for (const linked of isDirectory(inode) ? [inode, inode, directory] : [inode])
      this.set(linked, "links", (this.writes.get(`${linked} links`) ?? this.#tree.field(linked, "links")) + by);
    return this;
  }
}
