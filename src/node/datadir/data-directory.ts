/**
 * The node's data directory:
 *
 *     DIR/node.db                                sessions and wrapped keys (node-database.ts); its lock excludes other processes
 *     DIR/pki/                                   see common/pki/cluster.ts
 *     DIR/audit.log  audit.log.1 ...             see access/audit-log.ts
 *     DIR/listen                                 address of the running node, for scripts
 *     DIR/last-start.json                        where the node last served; see last-start.ts
 *     DIR/policy.json  policy.json.lock          cache policy, written by kiseki policy; see tenant/policy/policy-document.ts
 *     DIR/limits.json                            tenant quotas, written by kiseki tenant limit; see space/limits.ts
 *     DIR/quota-scopes.json                      which quotas leave snapshots out; see space/quota-scopes.ts
 *     DIR/chunks.json                            the chunks' object store, if any; see chunks/place-file.ts
 *     DIR/chunk-names.db                         deletions that this store may still execute; see chunks/fence/own-ledger.ts
 *     DIR/chunk-disks/<tenant>                   the tenant's chunks have a disk of their own; see chunks/local/chunk-disk.ts
 *     DIR/stores.json                            access to the stores of placed tenants; see chunks/placement/
 *     DIR/*.json.sum                             checksums of the settings above; see common/config/checked-file.ts
 *     DIR/verify-work/                           a cluster's metadata, while kiseki serve --verify reads it
 *     DIR/chunk-cache/<tenant>/                  cached chunks of the object store; may be deleted while the node is stopped
 *     DIR/chunk-cache-dirs.json                  the cache's directories on other disks; see chunks/disk-cache/cache-directories.ts
 *     DIR/history.json  DIR/etcd-seen.json       the metadata's position, for a single node and a cluster; see datadir/timeline.ts
 *     DIR/catalog.json                           facts from etcd that a recovery needs; see cluster/witness/catalog.ts
 *     DIR/shared-files.json                      the settings as etcd last had them; see cluster/replication/shared-files.ts
 *     DIR/proven-time.json                       a time that has certainly passed; see access/proven-time.ts
 *     DIR/metadata-copy                          a namespace's database, while it is backed up to the chunk store
 *     DIR/scrub.json                             scrubbing progress; see maintenance/scrubber.ts
 *     DIR/control.sock                           the socket for local commands; see maintenance/control-socket.ts
 *     DIR/snapshot/                              the snapshot of a running backup; see backup/
 *     DIR/backup-work/                           a copy of that snapshot, during a backup to an object store
 *     DIR/last-backup                            when the last good full backup began; see recovery/backup/last-backup.ts
 *     DIR/member                                 marks a cluster node, and has its id; see cluster/membership/member-file.ts
 *     DIR/probe                                  synced by a cluster node to test its disk; see cluster/fitness/disk-checks.ts
 *     DIR/importing                              becomes `member` when kiseki cluster import finishes
 *     DIR/restoring  DIR/restored                a restore is unfinished; it finished, and the node has not started since
 *     DIR/reserve-0 ... reserve-4                allocated space for a full disk; see disk/disk-reserve.ts
 *     DIR/tmp/<tenant>/                          partly written chunks; on another disk they are in chunks/tmp/
 *     DIR/tenants/<tenant>/namespaces/<name>/    one shard each
 *     DIR/tenants/<tenant>/chunks/<2 hex>/       encrypted chunks
 */
import { chmodSync, existsSync, mkdirSync, readdirSync, rmSync, statSync } from "node:fs";
import { join } from "node:path";
import { orFallback } from "#common/discard.ts";
import { replaceFileSync } from "#common/process/replace-file.ts";
import { TENANT_NAME_PATTERN } from "#common/protocol/limits.ts";
import { formatOfFile } from "./stored-format.ts";

/** A base class, because its constructor runs before the fields of DataDirectory are initialized. */
class Directory {
  readonly path: string;

  constructor(path: string) {
    this.path = path;
  }
}

export class DataDirectory extends Directory {
  readonly database = join(this.path, "node.db");
  readonly pki = join(this.path, "pki");
  readonly audit = join(this.path, "audit.log");
  readonly listen = join(this.path, "listen");
  readonly lastStart = join(this.path, "last-start.json");
  readonly policy = join(this.path, "policy.json");
  readonly limits = join(this.path, "limits.json");
  readonly quotaScopes = join(this.path, "quota-scopes.json");
  readonly chunksPlace = join(this.path, "chunks.json");
  readonly chunkNames = join(this.path, "chunk-names.db");
  readonly chunkDisks = join(this.path, "chunk-disks");
  readonly stores = join(this.path, "stores.json");
  readonly chunkCache = join(this.path, "chunk-cache");
  readonly chunkCacheDirs = join(this.path, "chunk-cache-dirs.json");
  readonly timeline = join(this.path, "history.json");
  readonly etcdSeen = join(this.path, "etcd-seen.json");
  readonly catalog = join(this.path, "catalog.json");
  readonly sharedFiles = join(this.path, "shared-files.json");
  readonly provenTime = join(this.path, "proven-time.json");
  readonly metadataCopy = join(this.path, "metadata-copy");
  readonly scrub = join(this.path, "scrub.json");
  readonly control = join(this.path, "control.sock");
  readonly snapshot = join(this.path, "snapshot");
  readonly backupWork = join(this.path, "backup-work");
  readonly lastBackup = join(this.path, "last-backup");
  readonly verifyWork = join(this.path, "verify-work");
  readonly member = join(this.path, "member");
  readonly probe = join(this.path, "probe");
  readonly importing = join(this.path, "importing");
  readonly restoring = join(this.path, "restoring");
  readonly restored = join(this.path, "restored");
  readonly tenants = join(this.path, "tenants");
  /** The chunk directory that a cluster's nodes share, if any. */
  readonly sharedChunks: string | null;
  /** This node's name in the shared chunk directory. */
  readonly #node: string;

  constructor(path: string, sharedChunks: string | null = null, node = "") {
    super(path);
    this.sharedChunks = sharedChunks;
    this.#node = node;
  }

  chunks(tenant: string): string {
    return this.sharedChunks === null ? join(this.tenants, tenant, "chunks") : join(this.sharedChunks, tenant);
  }
  aside(tenant: string): string {
    return join(this.sharedChunks ?? this.path, "tmp", this.#node, tenant);
  }

  /**
   * Creates the directory with mode 0700, or gives an empty one that mode.
   * @throws Error if it has foreign content, or other users can access it
   */
  prepare(): void {
    if (existsSync(this.path)) {
      if (!statSync(this.path).isDirectory()) throw new Error(`${this.path}: not a directory`);
      if (existsSync(this.restoring))
        throw new Error(`${this.path}: a restore into this directory has not finished; run kiseki restore again`);
      if (existsSync(this.importing))
        throw new Error(`${this.path}: its import into a cluster has not finished; run kiseki cluster import again`);
      if (!existsSync(this.database) && readdirSync(this.path).some((name) => name !== "lost+found" && name !== "pki")) {
        throw new Error(`${this.path}: holds files that are not kiseki's; give an empty or a new directory`);
      }
    }
    if (existsSync(this.path)) {
      if (!existsSync(this.database)) chmodSync(this.path, 0o700);
      else if ((statSync(this.path).mode & 0o077) !== 0) {
        if (!this.#hasFormat1())
          throw new Error(
            `${this.path}: group or others may use this directory, which has the cluster's keys; run: chmod 700 ${this.path}`,
          );
        // The release with data format 1 left an existing directory's mode as it was.
        chmodSync(this.path, 0o700);
      }
    }
    mkdirSync(this.tenants, { recursive: true, mode: 0o700 });
  }

  #hasFormat1(): boolean {
    // If the database is locked or unreadable, the mode is reported first.
    return orFallback(false, () => formatOfFile(this.database) === 1);
  }

  /**
   * A cluster node's data may be stale and incomplete. Treating it as complete would delete chunks that only other nodes know of.
   * @throws Error for a cluster node's directory, with the remedy `instead`
   */
  requireAlone(instead = "serve, verify and back it up with --cluster FILE"): void {
    if (!existsSync(this.member)) return;
    throw new Error(`${this.path}: a node of a cluster has this directory, so it holds only part of the data; ${instead}`);
  }

  /** Tenants that have data here, sorted by name. */
  tenantNames(): string[] {
    return readdirSync(this.tenants)
      .filter((name) => TENANT_NAME_PATTERN.test(name))
      .sort();
  }

  /** Writes the listening address to DIR/listen. null removes the file. */
  announce(address: string | null): void {
    if (address === null) rmSync(this.listen, { force: true });
    else replaceFileSync(this.listen, `${address}\n`, { mode: 0o666, isTransient: true });
  }
}
