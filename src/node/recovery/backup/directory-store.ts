/** A backup in a local or network-mounted directory. */

import { closeSync, existsSync, mkdirSync, openSync, readdirSync, rmSync, statSync } from "node:fs";
import { mkdir, open, readdir, readFile, rm, stat, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { pollUntil } from "#common/async/poll.ts";
import { codeOf } from "#common/code-of.ts";
import { discard } from "#common/discard.ts";
import { replaceFile, syncPath } from "#common/process/replace-file.ts";
import { tryLock } from "#ffi/libc/flock.ts";
import { readDirectory } from "#ffi/libc/read-directory.ts";
import { listFiles } from "#node/chunks/local/list-files.ts";
import { directoryPlace } from "#node/chunks/nesting/place.ts";
import { BACKUP_AREAS, badPlace, holdsBackups, requireFreeForBackup } from "#node/chunks/nesting/rules.ts";
import type { BackupStore, StoredFile } from "./store.ts";

/** Subdirectory for temporary files. The node also cleans up a directory of this name. */
const TEMPORARY_DIRECTORY = "tmp";
const LOCK = "lock";
/** A backup locks a held file only for an instant, to test it. */
const HOLD_WAIT = { everyMs: 20, timeoutMs: 10_000 };

export class DirectoryStore implements BackupStore {
  readonly #root: string;
  #temporaryCount = 0;
  #lock: number | null = null;

  /** Creates nothing before the first write. */
  constructor(root: string) {
    this.#root = root;
  }

  async requireOwnPlace(): Promise<void> {
    const place = directoryPlace(this.#root);
    await requireFreeForBackup(place);
    const used = BACKUP_AREAS.directory
      .map((name) => join(this.#root, name))
      .find((path) => existsSync(path) && readdirSync(path).length > 0);
    // A backup creates its lock before anything else. Without one, these are a user's files, or a tenant's chunks on a disk of their own.
    if (used !== undefined && !existsSync(join(this.#root, LOCK)) && !(await holdsBackups(place)))
      throw badPlace(place, `backups delete files in ${used}, which holds other data; give another directory`);
  }

  async *files(directory: string): AsyncGenerator<string> {
    const path = join(this.#root, directory);
    if (!existsSync(path)) return;
    for (const { name, type } of readDirectory(path))
      if (type === "unknown" ? (await stat(join(path, name))).isFile() : type === "file") yield name;
  }

  async *entries(directory: string): AsyncGenerator<StoredFile> {
    const path = join(this.#root, directory);
    for await (const names of existsSync(path) ? listFiles(path) : []) {
      for (const name of names) {
        const stats = statSync(join(path, name), { throwIfNoEntry: false });
        if (stats?.isFile()) yield { name, bytes: stats.size, modifiedMs: stats.mtimeMs };
      }
    }
  }

  async directories(directory: string): Promise<string[]> {
    const path = join(this.#root, directory);
    if (!existsSync(path)) return [];
    return (await readdir(path, { withFileTypes: true })).filter((entry) => entry.isDirectory()).map(({ name }) => name);
  }

  async put(path: string, content: Uint8Array): Promise<void> {
    await this.#write(path, (temporaryPath) => writeFile(temporaryPath, content));
  }

  async write(path: string, content: AsyncIterable<Uint8Array>): Promise<void> {
    await this.#write(path, (temporaryPath) => writeFile(temporaryPath, content));
  }

  async #write(path: string, write: (temporaryPath: string) => Promise<void>): Promise<void> {
    const target = join(this.#root, path);
    const temporaryPath = join(this.#root, TEMPORARY_DIRECTORY, `${process.pid}-${this.#temporaryCount++}`);
    await mkdir(dirname(temporaryPath), { recursive: true, mode: 0o700 });
    const made = await mkdir(dirname(target), { recursive: true, mode: 0o700 });
    await replaceFile(target, write, temporaryPath);
    // Sync the parent of each new directory.
    for (let directory = dirname(target); made !== undefined && directory.length >= made.length; directory = dirname(directory))
      syncPath(dirname(directory));
  }

  async get(path: string): Promise<Uint8Array | null> {
    return await readFile(join(this.#root, path)).catch((error: unknown) => {
      if (codeOf(error) === "ENOENT") return null;
      throw error;
    });
  }

  read(path: string): AsyncIterable<Uint8Array> {
    return Bun.file(join(this.#root, path)).stream();
  }

  async remove(path: string): Promise<void> {
    await rm(join(this.#root, path), { force: true, recursive: true });
  }

  async lock(user = "backup or restore"): Promise<void> {
    mkdirSync(this.#root, { recursive: true, mode: 0o700 });
    this.#lock = openSync(join(this.#root, LOCK), "a", 0o600);
    if (!tryLock(this.#lock)) {
      this.close();
      throw new Error(`${this.#root}: another ${user} is using this directory`);
    }
    // Leftovers of a killed run.
    rmSync(join(this.#root, TEMPORARY_DIRECTORY), { recursive: true, force: true });
  }

  /** A shared lock needs no write access, so it also works on a read-only mount. */
  async hold(path: string): Promise<AsyncDisposable> {
    await using opened = new AsyncDisposableStack();
    const { fd } = opened.use(await open(join(this.#root, path), "r"));
    if (!(await pollUntil(() => tryLock(fd, "shared"), HOLD_WAIT))) throw new Error(`${path} is locked`);
    return opened.move();
  }

  async isHeld(path: string): Promise<boolean> {
    const name = join(this.#root, path);
    if (!existsSync(name)) return false;
    // NFS grants an exclusive lock only to a writer. Elsewhere, a file that was made read-only can be locked too.
    await using file = await open(name, "r+").catch((error: unknown) => discard(error) ?? open(name, "r"));
    return !tryLock(file.fd);
  }

  close(): void {
    if (this.#lock !== null) closeSync(this.#lock);
    this.#lock = null;
  }
}
