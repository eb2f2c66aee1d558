/**
 * The steps by which a call can have reached its result. As in Linux, a call is not one step: it looks up each name of a path, and reads
 * each attribute and each name of a listing, at a moment of its own. Only the change itself is atomic, with all its conditions.
 * A rename that fails judges each of its names at a moment of its own (DIFF-12). Where several errors apply, POSIX allows any of them.
 */
import { type Call, type History, type Kind, namesOf, type Place, RENAMES } from "./history.ts";
import { Edit, type Inode, inodeOf, isDirectory, type Tree, type Writes } from "./tree.ts";

export interface Step {
  /** Equal for equal steps of one call. */
  readonly key: string;
  /** The steps that can follow if the call reads this state. */
  readonly look?: (view: Tree) => Step[];
  /** The step is of no further use once it has a successor. */
  readonly isReplaced?: boolean;
  /** The changes that the call can make to this state. */
  readonly change?: (tree: Tree) => Writes[];
  /** The steps after the change. */
  readonly afterChange?: Step[];
}

/** The result is explained. */
export const DONE: Step = { key: "done" };

/** No step explains any other error. */
export const KNOWN_ERRORS = ["ENOENT", "EEXIST", "ENOTDIR", "EISDIR", "ENOTEMPTY", "EINVAL", "EPERM", "ESTALE", "ELOOP"];

type Fact = (view: Tree) => boolean;
type Next<T extends unknown[]> = (...found: T) => Step[];
interface Entry {
  readonly directory: Inode;
  readonly name: string;
}

/** Each fact must hold at some moment, in any order. */
function facts(key: string, all: readonly Fact[], open = all.map((_, index) => index)): Step {
  if (open.length === 0) return DONE;
  const look = (view: Tree): Step[] => {
    const left = open.filter((index) => !all[index](view));
    return left.length < open.length ? [facts(key, all, left)] : [];
  };
  return { key: `${key} lacks ${open}`, look, isReplaced: true };
}

export class Steps {
  readonly #call: Call;
  readonly #initial: Tree;
  readonly #allNames: readonly string[];
  readonly #hasTrash: boolean;
  readonly #allowsOldPlaces: boolean;
  readonly #hasOtherMounts: boolean;
  readonly #isRestarted: boolean;
  /** TRASH-10: before this call has ended, one mount has linked a file while another removed a name. */
  readonly #followsLinkRace: boolean;
  /** DIFF-14: before this call has ended, a file has got a second link, and then its mount has removed a name. */
  readonly #followsOwnRemoval: boolean;
  /** DIFF-12: before this call has ended, its mount and another have renamed one name at the same time. */
  readonly #followsRenameRace: boolean;
  /** The other calls that run at some moment of this one. */
  readonly #beside: readonly Call[];

  /** `allNames` has each name that a directory can have in this history. */
  constructor(
    call: Call,
    initial: Tree,
    allNames: readonly string[],
    { calls, hasTrash = false, allowsOldPlaces = false, restarted }: History,
  ) {
    this.#call = call;
    this.#initial = initial;
    this.#allNames = allNames;
    this.#hasTrash = hasTrash;
    this.#allowsOldPlaces = allowsOldPlaces;
    this.#hasOtherMounts = calls.some(({ mount }) => mount !== call.mount);
    this.#isRestarted = restarted === call.mount;
    this.#beside = calls.filter((other) => other !== call && overlap(other, call));
    const earlier = calls.filter(({ beginMs, error }) => beginMs <= call.endMs && error === undefined);
    const removals = earlier.filter(({ kind }) => kind === "unlink" || kind === "rename");
    const links = earlier.filter(({ kind }) => kind === "link");
    this.#followsOwnRemoval = removals.some(({ mount, endMs }) => mount === call.mount && links.some(({ beginMs }) => beginMs <= endMs));
    this.#followsLinkRace = links.some((link) => removals.some((other) => other.mount !== link.mount && overlap(other, link)));
    const { own = [], others = [] } = Object.groupBy(
      earlier.filter(({ kind }) => RENAMES.includes(kind)),
      ({ mount }) => (mount === call.mount ? "own" : "others"),
    );
    this.#followsRenameRace = own.some((one) => others.some((other) => overlap(one, other) && shareSource(one, other)));
  }

  first(): Step[] {
    const { kind, at, to } = this.#call;
    const onInode = (next: Next<[Inode]>) => () => this.#inode("at", at, next);
    const onEntry = (next: Next<[Entry]>) => () => this.#entry("at", at, next);
    const withTarget = (source: string, next: Next<[Entry]>) => this.#entry(`${source} to`, to, next);
    const create = onEntry((entry) => this.#create(entry));
    const remove = onEntry((entry) => this.#remove(entry));
    const rename = onEntry((source) => withTarget(`${source.directory}`, (target) => this.#rename(source, target)));
    const stat = onInode((inode) => this.#stat(inode));
    const byKind: Record<Kind, () => Step[]> = {
      create,
      excl: create,
      mknod: create,
      mkdir: create,
      link: onInode((inode) => withTarget(`${inode}`, (target) => this.#link(inode, target))),
      unlink: remove,
      rmdir: remove,
      rename,
      noreplace: rename,
      exchange: rename,
      chmod: onInode((inode) => this.#set(inode, "mode")),
      utimens: onInode((inode) => this.#set(inode, "mtime")),
      stat,
      open: stat,
      list: onInode((inode) => this.#list(inode)),
    };
    return byKind[kind]();
  }

  #failsWith(error: string, applies = true): Step[] {
    return applies && this.#call.error === error ? [DONE] : [];
  }

  #failsIf(error: string, key: string, fact: Fact): Step[] {
    return this.#call.error === error ? [facts(key, [fact])] : [];
  }

  /** `edit` returns false if the state does not allow the change. */
  #changes(key: string, edit: (tree: Tree) => Edit | false, afterChange = [DONE]): Step[] {
    const change = (tree: Tree): Writes[] => [edit(tree)].filter((made) => made !== false).map((made) => made.writes);
    return this.#call.error === undefined ? [{ key: `change ${key}`, change, afterChange }] : [];
  }

  #lookUp(key: string, { directory, name }: Entry, next: Next<[Inode | undefined]>): Step[] {
    const look = (view: Tree): Step[] => {
      const found = view.entry(directory, name);
      return found !== undefined && this.#failsAtOldPlace(found, view) ? [DONE] : next(found);
    };
    return [{ key: `${key} ${directory}/${name}`, look }];
  }

  /** DIFF-12: the kernel cannot move a directory's dentry below itself, nor while a call holds a lock that the move needs. */
  #failsAtOldPlace(found: Inode, view: Tree): boolean {
    const { kind, mount, error } = this.#call;
    if (!this.#allowsOldPlaces || (error !== "ESTALE" && error !== "ELOOP")) return false;
    const mayBeLocked = RENAMES.includes(kind) || this.#beside.some((other) => other.mount === mount);
    return (error === "ELOOP" || mayBeLocked) && (view.formerParents(found, mount).length > 0 || view.wasMovedUnseen(found, mount));
  }

  /**
   * DIFF-12: a descriptor's ancestors are not looked up again, so the kernel judges by their old places. If this mount has renamed the old
   * name during the move, the kernel has carried the directory along to that rename's target.
   */
  #isWithin({ descriptor }: Place, directory: Inode, ancestor: Inode): Fact {
    const { mount } = this.#call;
    if (!this.#allowsOldPlaces || !descriptor) return (view) => view.isWithin(directory, ancestor);
    return (view) => view.wasWithin(directory, ancestor, mount) || (this.#followsRenameRace && view.wasMoved(directory, mount));
  }

  #walk(key: string, from: Inode, names: readonly string[], next: Next<[Inode]>): Step[] {
    if (names.length === 0) return next(from);
    if (!isDirectory(from)) return this.#failsWith("ENOTDIR");
    return this.#lookUp(`${key} ${names.length}`, { directory: from, name: names[0] }, (found) =>
      found === undefined ? this.#failsWith("ENOENT") : this.#walk(key, found, names.slice(1), next),
    );
  }

  #inode(key: string, { descriptor = "", path }: Place, next: Next<[Inode]>): Step[] {
    const from = this.#initial.resolve(namesOf(descriptor));
    // SHARE-17: the node keeps nothing of a removed directory, so a new process of the mount cannot find it.
    const isLost = this.#isRestarted ? this.#failsIf("ESTALE", `lost ${from}`, (view) => view.isRemoved(from)) : [];
    return [...isLost, ...this.#walk(key, from, namesOf(path), next)];
  }

  #entry(key: string, place: Place, next: Next<[Entry]>): Step[] {
    const names = namesOf(place.path);
    return this.#inode(key, { ...place, path: names.slice(0, -1).join("/") }, (directory) =>
      isDirectory(directory) ? next({ directory, name: names.at(-1) }) : this.#failsWith("ENOTDIR"),
    );
  }

  #stat(inode: Inode): Step[] {
    const seen = this.#call.attributes;
    if (seen?.isDirectory !== isDirectory(inode)) return [];
    // SPACE-7: the trash has a link to a deleted file, and gets one while a rename replaces a file's last name.
    const isInTrash: Fact = (view) =>
      this.#hasTrash &&
      !seen.isDirectory &&
      seen.links === view.field(inode, "links") + 1 &&
      (view.isRemoved(inode) || this.#followsLinkRace || (seen.links === 2 && this.#beside.some(({ kind }) => kind === "rename")));
    // SHARE-17: the node keeps nothing of a removed directory, so a mount shows the attributes that it saw last.
    const isRemovedDirectory = this.#hasOtherMounts && seen.isDirectory && seen.links === 0;
    const all = (isRemovedDirectory ? (["links"] as const) : (["mode", "mtime", "links"] as const)).map(
      (field): Fact =>
        (view) =>
          view.field(inode, field) === seen[field] || (field === "links" && isInTrash(view)),
    );
    return [facts(`stat ${inode}`, all)];
  }

  #list(directory: Inode): Step[] {
    const { names } = this.#call;
    if (!isDirectory(directory)) return this.#failsWith("ENOTDIR");
    const listed = new Map(names?.map((name) => [namesOf(name)[0], name.endsWith("/")]));
    if (listed.size !== names?.length) return [];
    const all = [...new Set([...this.#allNames, ...listed.keys()])].map(
      (name): Fact =>
        (view) => {
          const found = view.entry(directory, name);
          return listed.get(name) === (found === undefined ? undefined : isDirectory(found));
        },
    );
    return [facts(`list ${directory}`, all)];
  }

  #set(inode: Inode, field: "mode" | "mtime"): Step[] {
    // The call has no effect on an entry of the trash (TRASH-3), and a change of a removed inode recalls nothing from the mount that is
    // still removing it.
    const mayBeUnseen = this.#hasTrash || this.#hasOtherMounts;
    return [
      ...this.#changes(`${inode}`, (tree) => new Edit(tree).set(inode, field, this.#call.value)),
      ...(mayBeUnseen ? this.#changes(`removed ${inode}`, (tree) => tree.isRemoved(inode) && new Edit(tree)) : []),
    ];
  }

  #create(entry: Entry): Step[] {
    const { kind, value } = this.#call;
    const { directory, name } = entry;
    const inode = inodeOf(value, kind === "mkdir");
    const exists: Next<[Inode]> = (found) => {
      if (kind !== "create") return this.#failsWith("EEXIST");
      return isDirectory(found) ? this.#failsWith("EISDIR") : this.#stat(found);
    };
    const edit = (tree: Tree) => isFree(tree, entry) && new Edit(tree).create(directory, name, inode);
    return [
      ...this.#lookUp("exists", entry, (found) => (found === undefined ? [] : exists(found))),
      ...this.#failsIf("ENOENT", `removed ${directory}`, (view) => view.isRemoved(directory)),
      ...this.#changes(`${directory}`, edit, kind === "create" ? this.#stat(inode) : [DONE]),
    ];
  }

  #link(inode: Inode, target: Entry): Step[] {
    const { directory, name } = target;
    const key = `${inode} ${directory}`;
    // TRASH-10: a file that another mount deletes after this call has looked it up still has its link in the trash.
    const exists = (tree: Tree) => !tree.isRemoved(inode) || (this.#hasTrash && tree.field(inode, "remover") !== this.#call.mount);
    const canLink = (tree: Tree) => !isDirectory(inode) && exists(tree) && isFree(tree, target);
    return [
      ...this.#failsWith("EPERM", isDirectory(inode)),
      ...this.#failsWith("ENOENT", this.#followsOwnRemoval && this.#allowsOldPlaces && !isDirectory(inode)),
      ...this.#lookUp(`target ${key}`, target, (found) => this.#failsWith("EEXIST", found !== undefined)),
      ...this.#failsIf("ENOENT", key, (view) => view.isRemoved(directory) || view.isRemoved(inode)),
      ...this.#changes(key, (tree) => canLink(tree) && new Edit(tree).attach(directory, name, inode)),
    ];
  }

  /** The error for the removal of an inode, by a call that expects a directory or a file. */
  #refusesRemoval(found: Inode, expectsDirectory: boolean): Step[] {
    if (isDirectory(found) !== expectsDirectory) return this.#failsWith(expectsDirectory ? "ENOTDIR" : "EISDIR");
    // DIFF-13: another mount has moved the directory away, after the kernel has used its one retry.
    const mayHaveMoved = this.#beside.some(({ kind, mount, error }) => RENAMES.includes(kind) && mount !== this.#call.mount && !error);
    return [
      ...this.#failsWith("ESTALE", expectsDirectory && mayHaveMoved && this.#allowsOldPlaces),
      ...this.#failsIf("ENOTEMPTY", `filled ${found}`, (view) => view.names(found).length > 0),
    ];
  }

  #remove(entry: Entry): Step[] {
    const { directory, name } = entry;
    const expectsDirectory = this.#call.kind === "rmdir";
    const edit = (tree: Tree) => {
      const found = tree.entry(directory, name);
      return isRemovable(tree, found, expectsDirectory) && new Edit(tree).detach(directory, name).set(found, "remover", this.#call.mount);
    };
    if (this.#call.error === undefined) return this.#changes(`${directory}`, edit);
    return this.#lookUp("remove", entry, (found) =>
      found === undefined ? this.#failsWith("ENOENT") : this.#refusesRemoval(found, expectsDirectory),
    );
  }

  #rename(source: Entry, target: Entry): Step[] {
    const { kind, error } = this.#call;
    const key = `${source.directory} ${target.directory}`;
    if (error !== undefined) {
      return this.#lookUp(`source ${key}`, source, (moved) =>
        moved === undefined ? this.#failsWith("ENOENT") : this.#refusesRename(moved, source, target),
      );
    }
    // Renaming a link onto another link of its inode does nothing. Both must exist in one state, or else two renames could win.
    const isSameInode: Fact = (view) => {
      const moved = view.entry(source.directory, source.name);
      return kind !== "noreplace" && moved !== undefined && moved === view.entry(target.directory, target.name);
    };
    return [facts(`same ${key}`, [isSameInode]), ...this.#changes(key, (tree) => this.#renamed(tree, source, target))];
  }

  /** DIFF-12: if another mount gives a directory one of this call's names meanwhile, the call moves it without its kernel knowing. */
  #renamed(tree: Tree, source: Entry, target: Entry): Edit | false {
    const { kind, mount } = this.#call;
    const edit = renamed(tree, this.#call, source, target);
    if (edit === false || source.directory === target.directory) return edit;
    const others = this.#beside.filter((other) => other.mount !== mount && RENAMES.includes(other.kind) && other.error === undefined);
    for (const { directory, name } of kind === "exchange" ? [source, target] : [source])
      if (others.flatMap(targetsOf).includes(name)) edit.noteUnseenMove(tree.entry(directory, name), mount);
    return edit;
  }

  #refusesRename(moved: Inode, source: Entry, target: Entry): Step[] {
    const { kind, at, to } = this.#call;
    const key = `${moved} ${source.directory} ${target.directory}`;
    const refusesTarget: Next<[Inode | undefined]> = (found) => {
      if (found === undefined) return this.#failsWith("ENOENT", kind === "exchange");
      if (kind === "noreplace") return this.#failsWith("EEXIST");
      const failsIfAncestor = (error: string) =>
        this.#failsIf(error, `ancestor ${found} ${key}`, this.#isWithin(at, source.directory, found));
      if (kind === "exchange") return failsIfAncestor("EINVAL");
      return [...failsIfAncestor("ENOTEMPTY"), ...(found === moved ? [] : this.#refusesRemoval(found, isDirectory(moved)))];
    };
    return [
      ...this.#failsIf("ENOENT", `removed ${key}`, (view) => view.isRemoved(target.directory)),
      ...this.#failsIf("EINVAL", `cycle ${key}`, this.#isWithin(to, target.directory, moved)),
      ...this.#lookUp(`target ${key}`, target, refusesTarget),
    ];
  }
}

function overlap(one: Call, other: Call): boolean {
  return one.beginMs <= other.endMs && one.endMs >= other.beginMs;
}

const lastNames = (places: readonly Place[]): string[] => places.map(({ path }) => namesOf(path).at(-1));
const sourcesOf = ({ kind, at, to }: Call): string[] => lastNames(kind === "exchange" ? [at, to] : [at]);
const targetsOf = ({ kind, at, to }: Call): string[] => lastNames(kind === "exchange" ? [at, to] : [to]);

/** Whether two renames can have moved the same entry. */
function shareSource(one: Call, other: Call): boolean {
  return sourcesOf(one).some((name) => sourcesOf(other).includes(name));
}

function isFree(tree: Tree, { directory, name }: Entry): boolean {
  return !tree.isRemoved(directory) && tree.entry(directory, name) === undefined;
}

function isRemovable(tree: Tree, inode: Inode | undefined, expectsDirectory: boolean): boolean {
  return inode !== undefined && isDirectory(inode) === expectsDirectory && tree.names(inode).length === 0;
}

function renamed(tree: Tree, { kind, mount }: Call, source: Entry, target: Entry): Edit | false {
  const [moved, replaced] = [source, target].map(({ directory, name }) => tree.entry(directory, name));
  if (moved === undefined || moved === replaced || tree.isWithin(target.directory, moved)) return false;
  const edit = new Edit(tree).detach(source.directory, source.name).noteMove(moved, source.directory, target.directory, mount);
  if (replaced === undefined) return kind !== "exchange" && isFree(tree, target) && edit.attach(target.directory, target.name, moved);
  edit.detach(target.directory, target.name).attach(target.directory, target.name, moved);
  if (kind !== "exchange")
    return kind === "rename" && isRemovable(tree, replaced, isDirectory(moved)) && edit.set(replaced, "remover", mount);
  edit.attach(source.directory, source.name, replaced).noteMove(replaced, target.directory, source.directory, mount);
  return !tree.isWithin(source.directory, replaced) && edit;
}
