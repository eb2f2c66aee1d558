/**
 * A cluster's side of a move. The switch takes effect with one transaction in etcd, after which only the new cluster file admits a node.
 * No single disk has a stopped cluster's metadata, so the switch checks the references of the last run before it. Newer chunks are covered
 * because the whole store is copied.
 */

import { existsSync, lchownSync, mkdirSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { readCluster } from "#common/pki/cluster.ts";
import { type Owner, otherOwnerOf } from "#common/process/hand-over.ts";
import { replaceFileSync } from "#common/process/replace-file.ts";
import { readPlace } from "#node/chunks/place-file.ts";
import { StoreClaim } from "#node/chunks/store-claim.ts";
import { type ClusterFile, etcdOf, prefixOf } from "#node/cluster/cluster-file.ts";
import type { EtcdClient } from "#node/cluster/etcd/client.ts";
import type { Compare } from "#node/cluster/etcd/messages.ts";
import { requireKnownFormat } from "#node/cluster/layout/cluster-format.ts";
import { Key } from "#node/cluster/layout/key-layout.ts";
import { requireClusterCa } from "#node/cluster/membership/cluster-ca.ts";
import { readTexts } from "#node/cluster/state/read-keys.ts";
import { EtcdTimeline, readSeen } from "#node/cluster/witness/etcd-timeline.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { type ReferencePage, scanDirectory } from "#node/maintenance/reference-scan.ts";
import { TenantChunkIds } from "#node/metadata/tables/chunk-id-set.ts";
import { holdCluster } from "../backup/cluster-snapshot.ts";
import { handOverShared } from "../cluster-store.ts";
import { requireStopped } from "../rebuild-etcd.ts";
import { StoreElection } from "../store-election.ts";
import { type CopyJournal, moveDirectory } from "./copy-journal.ts";
import type { RawStore, StoreAddress } from "./raw-store.ts";
import type { References, Site } from "./site.ts";
import { reservationOf } from "./target-store.ts";

/** No node's name begins with an underscore. */
const WRITER = "_move";

export interface MovedCluster {
  readonly file: ClusterFile;
  /** The new cluster file; null unless this run is the switch. */
  readonly out: { readonly path: string; readonly owner: Owner | null } | null;
}

interface ClusterMove extends MovedCluster {
  readonly directory: DataDirectory;
  readonly to: StoreAddress;
  readonly stop: AbortSignal;
}

/** Calls throw Error, in one line, and GrpcError. */
export class ClusterSite implements Site {
  readonly cluster: string;
  readonly source: StoreAddress;
  readonly timeline: EtcdTimeline;
  readonly isAhead = false;
  readonly remedy = "use the cluster file that kiseki move-chunks wrote, and no options of the old store";
  committed: string | null = null;
  readonly #move: ClusterMove;
  readonly #etcd: EtcdClient;
  readonly #prefix: string;
  /** The number of moves, including this one. */
  readonly #moves: number;
  /** Conditions that hold while no node has run, and no other switch was committed. */
  readonly #unchanged: Compare[] = [];
  /** The owners keep the scanned chunks until this run ends, because the switch will require their copies. */
  readonly #holds = new AsyncDisposableStack();

  private constructor(move: ClusterMove) {
    const { file, directory } = move;
    this.#move = move;
    this.cluster = file.cluster;
    this.#etcd = etcdOf(file);
    this.#prefix = prefixOf(file);
    this.#moves = (file.moves ?? 0) + 1;
    this.timeline = new EtcdTimeline(this.#etcd, file, WRITER, readSeen(directory));
    const stored = readPlace(directory.chunksPlace);
    this.source = { chunks: file.chunks, access: (stored?.chunks === file.chunks.replace(/\/$/, "") ? stored : file.access) ?? {} };
  }

  static async open(move: ClusterMove): Promise<ClusterSite> {
    const { directory, file } = move;
    if (!existsSync(directory.member) || readCluster(directory.pki).cluster !== file.cluster)
      throw new Error(`${directory.path}: not a node of this cluster; give the data directory of one`);
    const site = new ClusterSite(move);
    await site.#begin().catch(async (error: unknown) => {
      await site[Symbol.asyncDispose]();
      throw error;
    });
    return site;
  }

  async #begin(): Promise<void> {
    const { file, out } = this.#move;
    await requireKnownFormat(this.#etcd, this.#prefix);
    await this.timeline.verify();
    await requireClusterCa(this.#etcd, file);
    if (((await this.timeline.recoveredInstance()) ?? file.instance) !== file.instance)
      throw new Error("--cluster: the cluster was recovered; use the file that kiseki cluster recover wrote");
    if (out === null) return await this.timeline.requireLatestMove();
    if (existsSync(out.path) && readFileSync(out.path, "utf8") !== this.#newFile)
      throw new Error(`${out.path}: already exists, and a cluster file is never overwritten; give another --out`);
    await requireStopped(file, this.#etcd);
    for (const key of [this.#prefix + Key.latest(), this.#prefix + Key.moves()])
      this.#unchanged.push({ key, modRevision: (await this.#etcd.get(key))?.modRevision ?? 0 });
    const last = await this.timeline.lastMove();
    if (last.moves === this.#moves) this.committed = last.reservation;
    else await this.timeline.requireLatestMove();
  }

  get #newFile(): string {
    return `${JSON.stringify({ ...this.#move.file, ...this.#move.to, moves: this.#moves }, null, 2)}\n`;
  }

  #below(start: string): Promise<Map<string, string>> {
    return readTexts(this.#etcd, this.#prefix + start);
  }

  async tenants(): Promise<string[]> {
    const shredded = await this.#below(Key.shredded.below());
    return [...(await this.#below(Key.tenant.below())).keys()].filter((tenant) => !shredded.has(tenant));
  }

  async nameNumbers(tenant: string): Promise<Map<string, number>> {
    return new Map([...(await this.#below(Key.renamed.below(tenant)))].map(([id, number]) => [id, Number(number)]));
  }

  async references(journal: CopyJournal): Promise<References> {
    if (this.#move.out === null) return { isExact: false, pages: this.#scanOwners(journal) };
    if (journal.hasReferences) return { isExact: false, pages: journal.references() };
    throw new Error("no copy to this store has finished on this node; start the cluster, and run the command without --switch first");
  }

  /** Yields the references in the owners' metadata, and saves them for the switch. */
  async *#scanOwners(journal: CopyJournal): AsyncGenerator<ReferencePage> {
    const { file, directory, stop } = this.#move;
    const work = new DataDirectory(join(moveDirectory(directory.path), "metadata"));
    using cleanup = { [Symbol.dispose]: () => rmSync(work.path, { recursive: true, force: true }) };
    // A killed run's leftovers.
    cleanup[Symbol.dispose]();
    mkdirSync(work.path, { mode: 0o700 });
    this.#holds.use(await holdCluster(file, work.path, stop, "check"));
    using all = new TenantChunkIds();
    for await (const page of scanDirectory(work, work.tenantNames())) {
      for (const id of page.ids) all.of(page.tenant).add(id);
      yield page;
    }
    journal.saveReferences(all);
  }

  async commit(target: RawStore, reservation: string): Promise<void> {
    const { file, out, directory } = this.#move;
    if (out === null || target.records === null) throw new Error("a cluster's switch needs a new cluster file and a shared store");
    if (this.committed === null) await this.#record(reservation);
    const claim = new StoreClaim(target.records, this.timeline);
    if ((await reservationOf(target)) === reservation) await claim.establish();
    // The rest of an interrupted switch must name the same store.
    if ((await claim.standing()).kind !== "holder") await this.timeline.requireLatestMove();
    // Without a mark, the first node could choose the old store, whose claim stays open if that store is full or read-only.
    const moved = new EtcdTimeline(this.#etcd, { ...file, moves: this.#moves }, WRITER, null);
    await new StoreElection(moved, { records: target.records, namesCluster: true }, "kiseki move-chunks").settle();
    if (target.place === null) handOverShared(target.name, await this.tenants(), otherOwnerOf(directory.path), "metadata");
    replaceFileSync(out.path, this.#newFile, { temporary: `${out.path}.${reservation}` });
    if (out.owner !== null) lchownSync(out.path, out.owner.uid, out.owner.gid);
  }

  async #record(reservation: string): Promise<void> {
    const change = { put: this.#prefix + Key.moves(), value: `${this.#moves} ${reservation}` };
    if ((await this.#below(Key.node.below())).size === 0) await this.#etcd.txn(this.#unchanged, [change]);
    // The record is read back, because the transaction's result may be that of a retry.
    if ((await this.timeline.lastMove()).reservation !== reservation)
      throw new Error("a node has run during the switch, so the old store stays in use; stop all nodes, and run the command again");
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#holds.disposeAsync();
    this.#etcd.close();
  }
}
