/**
 * Finds the pages of each table and index in a corrupt database.
 *
 * The pointers of a bad page are not followed, because they may lead to pages that have been freed or reused since. Pages that no tree
 * reaches, and that are not free, are assigned by the types of their columns instead.
 */
import { PAGE_BYTES } from "#ffi/sqlite/page-hooks.ts";
import { type BtreePage, type Cell, readBtreePage, type Value } from "./btree-page.ts";
import type { PageFile } from "./page-file.ts";
import { hasPointerMap, isMapped } from "./pointer-map.ts";

/** The look of a tree's rows. */
export interface Shape {
  readonly hasRowids: boolean;
  /** It matches a letter for each column: n for null, i for an integer, t for text and b for a blob. */
  readonly columns: RegExp;
  /** It tells trees with the same columns apart, by the first of them. */
  readonly fitsFirst?: (value: Uint8Array) => boolean;
}

export interface Row extends Cell {
  readonly page: number;
  /** The row may be outdated, deleted or changed. */
  readonly isSuspect: boolean;
}

/** An offset in the file's header (sqlite.org/fileformat.html, 1.3). */
const FREELIST_AT = 32;

function letterOf(value: Value): string {
  if (typeof value === "number") return Number.isSafeInteger(value) ? "i" : "?";
  return value === null ? "n" : typeof value === "string" ? "t" : "b";
}

function fits({ columns, fitsFirst }: Shape, cell: Cell | null): cell is Cell {
  return cell !== null && columns.test(cell.values.map(letterOf).join("")) && fitsFirst?.(cell.values[0] as Uint8Array) !== false;
}

function hasRowOf(shape: Shape, page: BtreePage): boolean {
  return page.hasRowids === shape.hasRowids && page.cells().some((cell) => fits(shape, cell));
}

export class Tree {
  /** No row can be missing or suspect. It is final once all rows were read. */
  isWhole = true;
  readonly #file: PageFile;
  readonly #shape: Shape;
  readonly #trusted: number[] = [];
  readonly #suspect: number[] = [];

  constructor(file: PageFile, shape: Shape) {
    this.#file = file;
    this.#shape = shape;
  }

  /** Adds the page if it has rows of this tree's shape. */
  adopt(page: number, content: BtreePage, isSuspect: boolean): boolean {
    if (!hasRowOf(this.#shape, content)) return false;
    (isSuspect ? this.#suspect : this.#trusted).push(page);
    return true;
  }

  /** Adds the pages below `root`, and marks them in `claimed`. With `isSound`, even the pointers of bad pages are right. */
  walk(root: number, claimed: Uint8Array, isSound: boolean): void {
    const pending = [root];
    for (let page = pending.pop(); page !== undefined; page = pending.pop()) {
      const content = claimed[page] === 0 ? readBtreePage(this.#file, page) : null;
      const isOwn = content?.hasRowids === this.#shape.hasRowids && (content.cells().next().done || hasRowOf(this.#shape, content));
      const isBad = this.#file.bad.has(page);
      if (isBad || !isOwn) this.isWhole = false;
      if (isBad || isOwn) claimed[page] = 1;
      if (!isOwn) continue;
      (isBad ? this.#suspect : this.#trusted).push(page);
      if (isSound || !isBad) for (const child of content.children.toReversed()) pending.push(child);
    }
  }

  /** Yields the suspect rows last. With `only`, it reads just those pages. @throws system errors */
  *rows(only?: ReadonlySet<number>): Generator<Row> {
    for (const pages of [this.#trusted, this.#suspect]) {
      for (const page of pages) {
        if (only?.has(page) === false) continue;
        for (const cell of readBtreePage(this.#file, page)?.cells() ?? []) {
          if (fits(this.#shape, cell)) yield { rowid: cell.rowid, values: cell.values, page, isSuspect: pages === this.#suspect };
          else this.isWhole = false;
        }
      }
    }
  }
}

/** Marks the free pages in `claimed`, which still have deleted rows. Returns whether it has found all. */
function claimFreelist(file: PageFile, claimed: Uint8Array): boolean {
  if (file.bad.has(1)) return false;
  for (let trunk = file.read(1).readUInt32BE(FREELIST_AT); trunk !== 0;) {
    if (claimed[trunk] !== 0 || file.bad.has(trunk)) return false;
    claimed[trunk] = 1;
    const content = file.read(trunk);
    const end = 8 + 4 * content.readUInt32BE(4);
    if (end > PAGE_BYTES) return false;
    for (let at = 8; at < end; at += 4) claimed[content.readUInt32BE(at)] = 1;
    trunk = content.readUInt32BE(0);
  }
  return true;
}

/** Gives each page that is neither claimed nor free to the first tree that it fits. `seeking` are the trees that may lack pages. */
function adoptOrphans(file: PageFile, claimed: Uint8Array, trees: readonly Tree[], seeking: ReadonlySet<Tree>): void {
  const knowsFreePages = claimFreelist(file, claimed);
  const hasMap = hasPointerMap(file);
  // A fault that is older than the sums may have cut pages off any tree.
  const candidates = file.bad.size === 0 ? trees : [...seeking];
  for (let page = 2; page <= file.pages; page++) {
    const content = claimed[page] === 0 ? readBtreePage(file, page) : null;
    if (content === null) continue;
    const isUsed = (hasMap ? isMapped(file, page) : null) ?? (knowsFreePages ? true : null);
    if (isUsed !== false) candidates.some((tree) => tree.adopt(page, content, isUsed === null || file.bad.has(page) || !seeking.has(tree)));
  }
}

export interface FoundTrees<Name extends string> {
  readonly trees: Record<Name, Tree>;
  /** The tables and indexes that the schema still names. */
  readonly named: ReadonlySet<string>;
  /** Only the schema is corrupt, and the pointer maps list the pages of all trees. */
  readonly needsNoSchema: boolean;
}

/** `shapes` should have every tree of the database. A page that fits several goes to the first. @throws system errors */
export function findTrees<Name extends string>(file: PageFile, shapes: Record<Name, Shape>, isSound: boolean): FoundTrees<Name> {
  const claimed = new Uint8Array(file.pages + 1);
  const schema = new Tree(file, { hasRowids: true, columns: /^ttti[tn]$/ });
  const trees = new Map(Object.entries<Shape>(shapes).map(([name, shape]) => [name, new Tree(file, shape)]));
  // The schema's pages are never freed, so even an outdated pointer to one is right.
  schema.walk(1, claimed, true);
  const needsNoSchema = file.bad.size > 0 && file.bad.values().every((page) => claimed[page] === 1) && hasPointerMap(file);
  const roots = new Map(schema.rows().map(({ values }) => [values[1] as string, values[3] as number]));
  const seeking = new Set<Tree>();
  for (const [name, tree] of trees) {
    const root = roots.get(name);
    if (root !== undefined) tree.walk(root, claimed, isSound);
    else tree.isWhole = schema.isWhole || isSound || needsNoSchema;
    if (!tree.isWhole || (root === undefined && !schema.isWhole)) seeking.add(tree);
  }
  if (!isSound) adoptOrphans(file, claimed, [...trees.values()], seeking);
  return { trees: Object.fromEntries(trees) as Record<Name, Tree>, named: new Set(roots.keys()), needsNoSchema };
}
