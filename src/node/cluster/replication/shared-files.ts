/**
 * Synchronizes the operator's files between nodes: the cache policy, tenant limits, store access and tenant records. Commands change them in
 * one node's directory, running or not, and they reach the others through etcd (file/<path>). None of them contains a key.
 *
 * A node remembers the version of each file that it last shared with etcd, in DIR/shared-files.json. Changes on several nodes are merged
 * against it, field by field. Revocations and grants are not files in etcd: see ../grants/.
 *
 * Concurrent changes are merged, and of two changes to one value the later wins. Changes on a stopped node follow when it starts, unless
 * another node has changed the same value.
 */
import { existsSync, mkdirSync, readdirSync, readFileSync, statSync } from "node:fs";
import { dirname, join } from "node:path";
import { z } from "zod";
import { CorruptFileError, readChecked, replaceChecked } from "#common/config/checked-file.ts";
import { parseJson } from "#common/config/syntax/text-file.ts";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import { withCertificatesOf } from "#common/pki/cluster.ts";
import { decodeUtf16 } from "#common/process/byte-order-mark.ts";
import { replaceFileSync } from "#common/process/replace-file.ts";
import { withFileLock } from "#node/datadir/change-file.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { readStateFile } from "#node/datadir/state-file.ts";
import type { EtcdClient } from "../etcd/client.ts";
import { Key } from "../layout/key-layout.ts";
import type { ClusterState } from "../state/cluster-state.ts";
import { mergeJson } from "./merge-json.ts";
import { Publisher } from "./publisher.ts";

/** etcd takes requests of 1.5 MiB by default. */
const FILE_MAX_BYTES = 1024 * 1024;
const TENANTS = "pki/tenants";
const FILES: readonly string[] = ["policy.json", "quota-scopes.json", "limits.json", "stores.json"];

const basesSchema = z.record(z.string(), z.string());

export interface SharedFilesOptions {
  readonly directory: string;
  readonly etcd: Pick<EtcdClient, "get" | "list" | "txn">;
  readonly prefix: string;
  readonly state: ClusterState;
  readonly logger: Logger;
}

/** Whether a path relative to the directory is one of these files. A key in etcd could name any path. */
export function isShared(path: string): boolean {
  return FILES.includes(path) || /^pki\/tenants\/[a-z0-9._-]+\.json$/.test(path);
}

/** A file in etcd. `text` is null if there is none. */
interface Version {
  readonly text: string | null;
  readonly modRevision: number;
}

/** @throws if a version is not JSON */
function merge(path: string, base: string | undefined, winner: string, other: string): string {
  const [ofBase, ofWinner, ofOther] = [base ?? "{}", winner, other].map((text) => parseJson(Buffer.from(text), z.unknown()));
  const merged = mergeJson(ofBase, ofWinner, ofOther);
  return `${JSON.stringify(path.startsWith(TENANTS) ? withCertificatesOf(merged, [ofWinner, ofOther]) : merged, null, 2)}\n`;
}

export class SharedFiles {
  readonly #options: SharedFilesOptions;
  readonly #publisher: Publisher;
  readonly #basesPath: string;
  /** Each local file's last seen stamp and content. */
  readonly #seen = new Map<string, { stamp: string; text: string | null }>();
  /** The version of each file from which the local one derives. */
  readonly #bases = new Map<string, string>();
  #areBasesSaved = true;
  /** Versions that the watch may not have delivered yet. */
  readonly #newest = new Map<string, Version>();
  /** The files in etcd, and those among them that this node has not read since its start. */
  readonly #paths = new Set<string>();
  readonly #unread = new Set<string>();

  constructor(options: SharedFilesOptions) {
    this.#options = options;
    this.#basesPath = new DataDirectory(options.directory).sharedFiles;
    this.#publisher = new Publisher("changed settings", () => this.#synchronizeAll(), options.logger);
  }

  /** Updates the directory from etcd, and starts polling it for local changes. @throws Error, one line */
  async start(): Promise<void> {
    const saved = readStateFile(this.#basesPath, basesSchema);
    for (const [path] of this.#options.state.below(Key.file.below()))
      if (isShared(path)) for (const set of [this.#paths, this.#unread]) set.add(path);
    // Without a record of earlier versions, no local difference counts as a change.
    for (const path of saved === null ? this.#paths : []) this.#bases.set(path, this.#read(path) ?? "{}");
    for (const [path, text] of Object.entries(saved ?? {})) this.#bases.set(path, text);
    this.#areBasesSaved = saved !== null;
    this.#publisher.start();
    await this.#publisher.attempt();
  }

  stop(): void {
    this.#publisher.stop();
  }

  get problem(): string | null {
    return this.#publisher.problem;
  }

  /** Resolves when etcd has the changes of all local files. @throws NodeError "io" */
  flush(): Promise<void> {
    return this.#publisher.flush();
  }

  /** Resolves when the directory has the tenants' records that etcd had at the call. @throws GrpcError; Error, one line */
  async catchUp(): Promise<void> {
    const { etcd, prefix } = this.#options;
    const below = prefix + Key.file.below();
    for (const { key, modRevision } of (await etcd.list(below, { keysOnly: true })).values) {
      const path = key.slice(below.length);
      if (isShared(path) && modRevision > this.#versionOf(path).modRevision) await this.#fetch(path);
    }
    if ((await this.#publisher.attempt()) === null) return;
    // The failure of another file, or of sending one, must not hold up a revocation.
    for (const path of this.#paths)
      if (path.startsWith(TENANTS) && this.#versionOf(path).text !== this.#bases.get(path))
        throw new Error(`${path} cannot be stored; the node's log has the cause`);
  }

  /** file/<path> has changed in etcd. */
  changed(path: string): void {
    if (!isShared(path)) return;
    this.#paths.add(path);
    void this.#publisher.attempt();
  }

  /** The file's text, or null if it does not exist or is corrupt. */
  #read(path: string): string | null {
    const file = join(this.#options.directory, path);
    const stats = statSync(file, { throwIfNoEntry: false });
    if (stats === undefined) return null;
    const stamp = `${stats.ino} ${stats.size} ${stats.mtimeMs} ${stats.ctimeMs}`;
    const seen = this.#seen.get(path);
    if (seen?.stamp === stamp) return seen.text;
    let text: string | null = null;
    try {
      const bytes = FILES.includes(path) ? readChecked(file) : readFileSync(file);
      text = decodeUtf16(bytes) ?? bytes.toString();
    } catch (error) {
      if (!(error instanceof CorruptFileError)) throw error;
      this.#options.logger.warn({ path }, "a settings file is corrupt, so the cluster's version replaces it; check the disk");
      this.#unread.add(path);
    }
    this.#seen.set(path, { stamp, text });
    return text;
  }

  /** One file's failure does not hold up the others. */
  async #synchronizeAll(): Promise<void> {
    const tenants = join(this.#options.directory, TENANTS);
    const records = existsSync(tenants) ? readdirSync(tenants).map((name) => `${TENANTS}/${name}`) : [];
    const failures: string[] = [];
    for (const path of new Set([...FILES, ...records, ...this.#paths].filter(isShared)))
      await this.#synchronize(path).catch((error: unknown) => failures.push(`${path}: ${messageOf(error)}`));
    if (!this.#areBasesSaved) replaceFileSync(this.#basesPath, JSON.stringify(Object.fromEntries(this.#bases)), { mode: "owned" });
    this.#areBasesSaved = true;
    if (failures.length > 0) throw new Error(failures[0]);
  }

  #versionOf(path: string): Version {
    const { state } = this.#options;
    const watched = { text: state.text(Key.file(path)), modRevision: state.modRevision(Key.file(path)) };
    const newest = this.#newest.get(path);
    return newest !== undefined && newest.modRevision > watched.modRevision ? newest : watched;
  }

  #setBase(path: string, text: string): void {
    this.#areBasesSaved &&= this.#bases.get(path) === text;
    this.#bases.set(path, text);
  }

  async #synchronize(path: string): Promise<void> {
    const { etcd, prefix } = this.#options;
    const key = prefix + Key.file(path);
    for (;;) {
      const { text, modRevision } = this.#versionOf(path);
      // The read finds a corrupt file, which then counts as unread.
      this.#read(path);
      if (text !== null && (text !== this.#bases.get(path) || this.#unread.has(path))) await this.#receive(path, text);
      const own = this.#read(path);
      if (own === null || own === text) return;
      if (Buffer.byteLength(own) > FILE_MAX_BYTES) throw new Error(`larger than ${FILE_MAX_BYTES} bytes; remove unused settings`);
      const { succeeded, revision } = await etcd.txn([{ key, modRevision }], [{ put: key, value: own }]);
      if (succeeded) {
        this.#newest.set(path, { text: own, modRevision: revision });
        this.#setBase(path, own);
        return;
      }
      await this.#fetch(path);
    }
  }

  /** Reads a version ahead of the watch. */
  async #fetch(path: string): Promise<void> {
    const { etcd, prefix } = this.#options;
    const found = await etcd.get(prefix + Key.file(path));
    if (found === null) throw new Error("it was deleted in etcd meanwhile");
    this.#paths.add(path);
    if (found.modRevision > this.#versionOf(path).modRevision)
      this.#newest.set(path, { text: Buffer.from(found.value).toString(), modRevision: found.modRevision });
  }

  /** Brings etcd's version into the local file, under the lock that commands take. @throws Error, one line; the system's errors */
  async #receive(path: string, text: string): Promise<void> {
    const file = join(this.#options.directory, path);
    const update = (): void => {
      const own = this.#read(path);
      const next = own === null ? text : this.#merged(path, own, text);
      if (next === own) return;
      if (FILES.includes(path)) replaceChecked(file, next);
      else replaceFileSync(file, next, { mode: "owned" });
    };
    if (this.#read(path) !== text) {
      mkdirSync(dirname(file), { recursive: true, mode: 0o700 });
      if (FILES.includes(path)) await withFileLock(file, update);
      else update();
    }
    this.#setBase(path, text);
    this.#unread.delete(path);
  }

  #merged(path: string, own: string, shared: string): string {
    const base = this.#bases.get(path);
    if (own === base) return shared;
    if (shared === base) return own;
    try {
      // Of two changes to one value the later wins. A change that a starting node finds may be of any age.
      return this.#unread.has(path) ? merge(path, base, shared, own) : merge(path, base, own, shared);
    } catch (error) {
      this.#options.logger.warn({ path, err: error }, "the file was changed on two nodes and cannot be merged: the other version wins");
      return shared;
    }
  }
}
