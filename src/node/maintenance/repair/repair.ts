/**
 * `kiseki serve --repair`: checks each database of a stopped node, says what is lost, and accepts the rest.
 *
 * A single flipped bit is corrected in place. For any other fault, a new database is built from the readable rows, and replaces the old one.
 */
import { closeSync, existsSync, fstatSync, openSync, statSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import { messageOf } from "#common/message-of.ts";
import { GRANTS_DATABASE, GrantRecords } from "#common/pki/grant-records.ts";
import { keepingOwner } from "#common/process/hand-over.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { databaseFailure, diskRemedyOf } from "#common/sqlite/database-failure.ts";
import { describeBadPages } from "#common/sqlite/database-files.ts";
import { LEDGER_REMEDY } from "#node/chunks/fence/own-ledger.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { forgetSumsAfterRollback } from "#node/datadir/earlier-release.ts";
import { NodeDatabase } from "#node/datadir/node-database.ts";
import { overwriteFile } from "#node/datadir/overwrite-file.ts";
import { DiskReserve } from "#node/disk/disk-reserve.ts";
import { markUnfinished } from "#node/metadata/checkpoint/wal.ts";
import { retiredShard, shardFiles } from "#node/metadata/sqlite/engine.ts";
import { ShardLock } from "#node/metadata/sqlite/shard-lock.ts";
import { foldWal } from "./fold-wal.ts";
import { rebuildGrants } from "./grants-rebuild.ts";
import { Losses, Unrepairable } from "./losses.ts";
import { rebuildNodeDatabase } from "./node-rebuild.ts";
import { PageFile } from "./page-file.ts";
import { replaceDatabase, settleReplacement } from "./replacement.ts";
import { checkRows } from "./shard-check.ts";
import { pendingDeltas } from "./shard-numbers.ts";
import { rebuildShard } from "./shard-rebuild.ts";

export interface RepairReport {
  databases: number;
  repaired: number;
  /** Databases that are usable, but have lost something or may have. */
  withLosses: number;
  /** Databases that stay as they were, and corrupt. */
  failed: number;
}

/** How one kind of database is checked and rebuilt. */
interface Kind {
  readonly hasKeys?: boolean;
  /** The database is created as an empty file, which a crash can leave behind. */
  readonly mayBeEmpty?: boolean;
  /** The remedy if the database cannot be repaired. */
  readonly remedy: string;
  /** A line that follows any losses. */
  readonly afterLosses?: string;
  /** Checks a database with sound pages and structure. Returns null if it must be rebuilt all the same. */
  readonly check?: (file: PageFile) => Losses | null;
  /** @throws Unrepairable */
  readonly rebuild: (file: PageFile, isSound: boolean, successor: string) => Losses;
}

const NODE_REMEDY = "restore the node from a backup, which has the keys";
const MEMBER_REMEDY = "start the node with an empty data directory if another replica is intact, or else restore a backup";
const MEMBER_WARNING =
  "warning: the cluster cannot tell this copy from an intact one; if another replica is intact, delete this file's directory before you start the node";

class Repair {
  readonly report: RepairReport = { databases: 0, repaired: 0, withLosses: 0, failed: 0 };
  readonly #directory: DataDirectory;
  readonly #isMember: boolean;
  readonly #say: (line: string) => void;

  constructor(directory: DataDirectory, say: (line: string) => void) {
    this.#directory = directory;
    this.#isMember = existsSync(directory.member);
    this.#say = say;
  }

  /** Reports a failure instead of throwing it, so that the other databases are repaired. */
  async #repair(path: string, kind: Kind, prepare?: () => void): Promise<void> {
    const say = (line: string): void => this.#say(`${path}: ${line}`);
    this.report.databases++;
    try {
      settleReplacement(path, kind.hasKeys === true);
      foldWal(path);
      prepare?.();
      const lines = (await this.#checkOrRebuild(path, kind, say)).lines;
      for (const line of lines) say(line);
      if (lines.length === 0) return;
      this.report.withLosses++;
      if (kind.afterLosses !== undefined) say(kind.afterLosses);
    } catch (error) {
      this.report.failed++;
      say(`not repaired: ${messageOf(error)}; ${error instanceof Unrepairable ? kind.remedy : (diskRemedyOf(error) ?? kind.remedy)}`);
    }
  }

  async #checkOrRebuild(path: string, kind: Kind, say: (line: string) => void): Promise<Losses> {
    using file = new PageFile(path);
    if (kind.mayBeEmpty === true && file.pages === 0 && file.bad.size === 0) return new Losses();
    if (file.bad.size > 0) say(describeBadPages([...file.bad]));
    const isCorrected = file.correctFlippedBit();
    if (isCorrected) say("repaired: one flipped bit was corrected");
    const isSound = file.hasSoundStructure();
    const found = isSound && file.bad.size === 0 ? (kind.check ?? (() => new Losses()))(file) : null;
    if (found !== null) {
      if (isCorrected) this.report.repaired++;
      return found;
    }
    if (file.bad.size === 0) say(isSound ? "its rows contradict each other" : "its structure is corrupt");
    new DiskReserve(this.#directory.path).releaseFor(statSync(path).size);
    const losses = await replaceDatabase(path, kind.hasKeys === true, (successor) => kind.rebuild(file, isSound, successor));
    this.report.repaired++;
    say(losses.lines.length === 0 ? "repaired: nothing is lost" : "repaired, with these losses:");
    return losses;
  }

  /** @throws Error if a node is running in the directory */
  async repairNodeDatabase(): Promise<void> {
    const directory = this.#directory;
    const path = directory.database;
    using held = new DisposableStack();
    // SQLite's own lock needs a database that opens.
    held.adopt(lockOut(path), (lock) => lock.release());
    const old = held.adopt(openSync(path, "r"), closeSync);
    const kind: Kind = {
      hasKeys: true,
      remedy: this.#isMember ? MEMBER_REMEDY : NODE_REMEDY,
      rebuild: (file, isSound, successor) => rebuildNodeDatabase(file, directory, isSound, successor),
    };
    await this.#repair(path, kind, () => {
      using file = new PageFile(path);
      file.query((db) => forgetSumsAfterRollback(db, directory.path));
    });
    // A later shred could not reach the keys in the replaced file.
    if (fstatSync(old).nlink === 0) overwriteFile(`/proc/self/fd/${old}`);
  }

  async repairShard(path: string, database: NodeDatabase): Promise<void> {
    const [namespace, tenant] = [basename(dirname(path)), basename(dirname(dirname(dirname(path))))];
    await this.#repair(path, {
      remedy: this.#isMember ? MEMBER_REMEDY : "restore the namespace from a backup, or delete it permanently",
      afterLosses: this.#isMember ? MEMBER_WARNING : `start the node, and run kiseki fsck --repair on ${tenant}/${namespace}`,
      check: (file) => {
        const losses = file.query(checkRows);
        const onLoss = losses === null ? undefined : (line: string): void => void losses.notes.push(line);
        return this.#isMember || file.query((db) => pendingDeltas(db, path, onLoss)) !== null ? losses : null;
      },
      rebuild: (file, isSound, successor) => {
        const losses = rebuildShard(file, isSound, this.#isMember, successor);
        markUnfinished(path);
        // Mounts that have used the namespace then revalidate their caches, as after a power failure.
        if (losses.lines.length > 0) database.recordRecovered(tenant, retiredShard(namespace)?.namespace ?? namespace, 0);
        return losses;
      },
    });
  }

  async repairGrants(): Promise<void> {
    const path = join(this.#directory.pki, GRANTS_DATABASE);
    if (!existsSync(path)) return;
    const kind: Kind = {
      mayBeEmpty: true,
      remedy: "delete the file and its journal, and run kiseki tenant revoke --all for each tenant",
      rebuild: (file, isSound, successor) => {
        if (existsSync(`${path}-journal`)) throw new Unrepairable("a transaction cannot be rolled back");
        return rebuildGrants(file, isSound, this.#isMember, successor);
      },
    };
    await this.#repair(path, kind, () => {
      // Opening it rolls an interrupted transaction back, and notices the changes of an earlier release.
      using records = new GrantRecords(this.#directory.pki);
      if (statSync(path).size > 0) records.findCorruption();
    });
  }

  /** A lost mark would let a late deletion destroy a chunk, and only the object store can tell the marks. */
  async repairLedger(): Promise<void> {
    if (!existsSync(this.#directory.chunkNames)) return;
    await this.#repair(this.#directory.chunkNames, {
      mayBeEmpty: true,
      remedy: LEDGER_REMEDY,
      rebuild: () => {
        throw new Unrepairable("it can only be rebuilt from the object store");
      },
    });
  }
}

function lockOut(path: string): ShardLock {
  try {
    return new ShardLock(path);
  } catch (error) {
    if (error instanceof NodeError) throw new Error(`${path}: in use by another kiseki serve; stop the node first`, { cause: error });
    throw databaseFailure(path, error, NODE_REMEDY);
  }
}

/** Rebuilds the node.db of a cluster's member, which then fetches the keys that it lacks. Returns false if that fails. */
export async function healNodeDatabase(directory: DataDirectory, say: (line: string) => void): Promise<boolean> {
  const repair = new Repair(directory, say);
  await repair.repairNodeDatabase();
  return repair.report.failed === 0;
}

/**
 * Calls `say` with a few lines for each database that is not intact.
 * @throws Error if this is not a data directory, or a node is running in it
 */
export async function repairDataDirectory(dataDir: string, say: (line: string) => void): Promise<RepairReport> {
  const directory = new DataDirectory(dataDir);
  if (!existsSync(directory.database)) throw new Error(`${dataDir}: not a storage node's data directory`);
  using _owner = keepingOwner(directory.path);
  const repair = new Repair(directory, say);
  await repair.repairNodeDatabase();
  if (repair.report.failed > 0) return repair.report;
  using database = new NodeDatabase(directory.database);
  for (const path of shardFiles(directory)) await repair.repairShard(path, database);
  await repair.repairGrants();
  await repair.repairLedger();
  return repair.report;
}
