/**
 * This node's part in a cluster. docs/operate/CLUSTER.md describes the behaviour.
 *
 *   etcd/          the etcd client; layout/ has the keys, their format and etcd's quota
 *   state/         a watched copy of etcd (cluster-state.ts), and what follows from it: replicas, releases and the format
 *   membership/    this node's lease (node-lease.ts), and failover (ownership.ts)
 *   replication/   the owner's writes to etcd (tenant-log.ts), which replicas read (log-reader.ts) and apply (shard-logs.ts)
 *   grants/        revocations and the records of grants, which every node has
 *   chunks/        fenced deletions, and the receipts for uploads through other nodes
 *   witness/       detects a lost or restored etcd, which ../recovery/ rebuilds
 *
 * Each client request passes through response(). A node that does not own the tenant redirects it. The owner handles it locally, and holds
 * the response until etcd's quorum has every change that it could reveal.
 */

import type { Logger } from "../../log.ts";
import type { MaybePromise } from "../../maybe-promise.ts";
import type { GrantRecords } from "../../pki/grant-records.ts";
import type { RevokedList } from "../../pki/revoked.ts";
import { NodeError } from "../../protocol/errors.ts";
import type { Member } from "../../protocol/messages.ts";
import type { Connection, TlsIdentity } from "../../transport/transport.ts";
import type { FenceLedger } from "../chunks/fence/deletion-fence.ts";
import type { NodeDatabase } from "../datadir/node-database.ts";
import { Findings } from "../health/findings.ts";
import type { SharedLogs } from "../metadata/sqlite/engine.ts";
import type { SessionStore } from "../tenant/sessions.ts";
import { etcdLedger } from "./chunks/etcd-ledger.ts";
import { type ClusterFile, etcdOf, prefixOf } from "./cluster-file.ts";
import type { EtcdClient } from "./etcd/client.ts";
import { GrpcError, isAccessDenied, isOutOfSpace } from "./etcd/grpc.ts";
import { type Change, type Compare, endOfPrefix, type KeyEvent } from "./etcd/messages.ts";
import { waitForEtcd } from "./etcd/wait-for-etcd.ts";
import { MIRROR_PREFIX } from "./grants/file-mirror.ts";
import { SharedGrants } from "./grants/shared-grants.ts";
import { readClusterFormat, requireEtcdFormat } from "./layout/cluster-format.ts";
import { EtcdCompactor } from "./layout/etcd-compactor.ts";
import { EtcdQuota } from "./layout/etcd-quota.ts";
import { below, Key, parseKept } from "./layout/key-layout.ts";
import { ClusterSessions } from "./membership/cluster-sessions.ts";
import { NodeId, NodeIdTaken } from "./membership/node-id.ts";
import { NodeLease } from "./membership/node-lease.ts";
import { Ownership, type TenantHost } from "./membership/ownership.ts";
import type { KeepingParts } from "./namespaces/kept-namespaces.ts";
import { ClusterKeys } from "./replication/cluster-keys.ts";
import { Copies, type CopiesHost } from "./replication/copies.ts";
import { CorruptCopies } from "./replication/corrupt-copies.ts";
import { LogReader } from "./replication/log-reader.ts";
import { type ChunkPeerServices, PeerConnection } from "./replication/peer-connection.ts";
import { PeerLinks } from "./replication/peer-links.ts";
import { fetchKeys } from "./replication/peers.ts";
import { ShardLogs } from "./replication/shard-logs.ts";
import { SharedFiles } from "./replication/shared-files.ts";
import { ClusterState } from "./state/cluster-state.ts";
import { raiseForSnapshots, type SnapshotFeature } from "./state/format-upgrade.ts";
import { OWN_RELEASE } from "./state/node-release.ts";
import { ranked } from "./state/placement.ts";
import { chunkServerAddresses, type PublishedServer } from "./state/published-servers.ts";
import { ClusterMonitor } from "./status/monitor.ts";
import type { EtcdWitness } from "./witness/etcd-witness.ts";

/** Interval for reporting this node's progress and for truncating the log. */
const HOUSEKEEPING_MS = 2_000;
/** Membership changes within this time are announced to clients together. */
const ANNOUNCE_DELAY_MS = 200;
/** Retry delay for getting a new lease. */
const REJOIN_MS = 200;

/** The kinds of keys whose changes chunk servers must learn of. */
const TENANT_FACT_KINDS: ReadonlySet<string | undefined> = new Set([Key.ns, Key.kept, Key.renamed, Key.shredded].map(({ kind }) => kind));

export interface ClusterHost extends TenantHost, CopiesHost {
  follow(tenant: string, namespace: string): Promise<void>;
  /** Forgets the applied delta ids of a session that has ended. */
  forgetSession(tenant: string, namespace: string, session: Uint8Array): Promise<void>;
  /** Copies the namespace's database into a new file. @returns the sequence number of its last delta */
  copy(tenant: string, namespace: string, path: string): Promise<number>;
  /** The cluster's nodes or their roles have changed. */
  announceMembers(): void;
  /** Suspends chunk deletion until the result is called: see GarbageCollector.hold. */
  hold(onBroken: () => void): () => void;
  /** Destroys the tenant's keys on this node. */
  shred(tenant: string): void;
}

/** The part of the node that its chunk servers consult. */
interface ChunkHost extends ChunkPeerServices {
  /** The tenant's namespaces or chunk names have changed, it was shredded, or this node has lost its lease. */
  changed(tenant: string): void;
}

/** The addresses of the other live nodes that have a tenant's metadata. */
interface TenantRoute {
  /** null: it has none, or this node is the owner. */
  readonly owner: string | null;
  /** Without the owner. */
  readonly replicas: readonly string[];
  /** Changes with each failover. */
  readonly epoch: number;
}

export interface ClusterMemberOptions {
  readonly file: ClusterFile;
  readonly node: string;
  /** Holds database copies in transit. It must be on the data directory's filesystem. */
  readonly directory: string;
  readonly revoked: RevokedList;
  readonly records: GrantRecords;
  /** Detects a rollback of etcd. */
  readonly witness?: EtcdWitness | null;
  readonly logger: Logger;
}

export class ClusterMember {
  readonly file: ClusterFile;
  readonly node: string;
  readonly keeping: KeepingParts;
  readonly monitor: ClusterMonitor;
  readonly findings: Findings;
  readonly grants: SharedGrants;
  readonly peers = new PeerLinks(() => this.#identity());
  readonly #options: ClusterMemberOptions;
  readonly #etcd: EtcdClient;
  readonly #prefix: string;
  readonly #state: ClusterState;
  readonly #id: NodeId;
  readonly #displaced = new AbortController();
  readonly #lease: NodeLease;
  readonly #reader: LogReader;
  readonly #logs: ShardLogs;
  readonly #etcdQuota: EtcdQuota;
  readonly #copies: Copies;
  readonly #corrupt: CorruptCopies;
  readonly #ownership: Ownership;
  readonly #sessions: ClusterSessions;
  readonly #keys: ClusterKeys;
  readonly #compactor: EtcdCompactor;
  #timer: ReturnType<typeof setInterval> | undefined;
  readonly #files: SharedFiles;
  readonly #directoryId: Uint8Array;
  readonly #host: ClusterHost;
  #tls: TlsIdentity | null = null;
  #address = "";
  #fabrics: () => readonly string[] = () => [];
  /** The value for servers/<node>. */
  #servers = "[]";
  /** null until a client asks. */
  #chunkServers: string[] | null = null;
  #announceTimer: ReturnType<typeof setTimeout> | null = null;
  #keepingHouse = false;
  /** The last housekeeping has failed. */
  #isHousekeepingFailing = false;
  #isRejoining = false;
  #started = false;
  #stopped = false;
  #chunkHost: ChunkHost | null = null;
  /** The results of #replicasOf, which passes over all keys of the cluster. */
  readonly #replicas = new Map<string, readonly string[]>();

  constructor(options: ClusterMemberOptions, database: NodeDatabase, host: ClusterHost) {
    const { file, node, logger } = options;
    this.file = file;
    this.node = node;
    this.#options = options;
    this.#host = host;
    this.#directoryId = database.instance;
    this.#prefix = prefixOf(file);
    this.#etcd = etcdOf(file);
    this.#state = new ClusterState(this.#etcd, this.#prefix, (event, before) => this.#changed(event, before));
    options.witness?.attach(this.#etcd, this.#state);
    this.#id = new NodeId({
      ...options,
      etcd: this.#etcd,
      prefix: this.#prefix,
      directoryId: database.instance,
      leaseSeconds: file.leaseSeconds,
    });
    this.#lease = new NodeLease(this.#etcd, file.leaseSeconds, this.#prefix + Key.format(), () => void this.#rejoin());
    this.#etcdQuota = new EtcdQuota({
      etcd: this.#etcd,
      probeKey: this.#prefix + Key.room(node),
      isMaker: () => this.#isFirst,
      logger,
    });
    this.#compactor = new EtcdCompactor(this.#etcd, logger);
    this.#reader = new LogReader(this.#etcd, this.#prefix, (entry) => this.#logs.received(entry));
    this.#logs = new ShardLogs({
      node,
      state: this.#state,
      reader: this.#reader,
      replicasOf: (tenant) => this.#replicasOf(tenant),
      follow: (tenant, namespace) => host.follow(tenant, namespace),
      forgetSession: (tenant, namespace, session) => host.forgetSession(tenant, namespace, session),
      forget: (tenant, namespace) => host.forget(tenant, namespace),
      logger,
    });
    this.findings = new Findings(logger, (tenant) => this.#ownership.yieldIfCorrupt(tenant));
    const copies = { node, state: this.#state, logs: this.#logs, findings: this.findings };
    this.#corrupt = new CorruptCopies({ ...copies, replicasOf: (tenant) => this.#replicasOf(tenant) });
    this.#copies = new Copies({
      ...copies,
      corrupt: this.#corrupt,
      host,
      directory: options.directory,
      identity: () => this.#identity(),
      write: (changes) => this.#write(changes),
      logger,
    });
    this.#keys = new ClusterKeys({
      database,
      instance: Uint8Array.fromHex(file.instance),
      node,
      state: this.#state,
      replicasOf: (tenant) => this.#replicasOf(tenant),
      write: (changes) => this.#write(changes),
      writeMark: async (tenant, changes) => {
        const known = { key: this.#prefix + Key.keymark(tenant), modRevision: this.#state.modRevision(Key.keymark(tenant)) };
        const all = changes.map((change) => below(this.#prefix, change));
        await this.#etcd.txn([known], all).catch((error: unknown) => this.#failed(error));
      },
      fetch: (address, tenant) => fetchKeys(address, this.#identity(), tenant),
      shredHere: (tenant) => host.shred(tenant),
      logger,
    });
    const parts = {
      etcd: this.#etcd,
      prefix: this.#prefix,
      node,
      state: this.#state,
      lease: this.#lease,
      logs: this.#logs,
      etcdQuota: this.#etcdQuota,
    };
    this.#ownership = new Ownership({
      ...parts,
      host,
      isReady: (tenant) => this.#started && this.#logs.isComplete(tenant) && this.#keys.isComplete(tenant),
      shouldYield: (tenant) => this.#corrupt.shouldYield(tenant),
      replicasOf: (tenant) => this.#replicasOf(tenant),
      logger,
    });
    this.keeping = { ...parts, ownership: this.#ownership };
    this.monitor = new ClusterMonitor({ ...parts, file, ownership: this.#ownership, replicasOf: (tenant) => this.#replicasOf(tenant) });
    const etcd: Pick<EtcdClient, "get" | "list" | "txn" | "watch"> = {
      get: (key) => this.#etcd.get(key),
      list: (...request) => this.#etcd.list(...request),
      watch: (...request) => this.#etcd.watch(...request),
      txn: (...request) => this.#etcd.txn(...request).catch((error: unknown) => this.#failed(error)),
    };
    const sharing = { etcd, prefix: this.#prefix, state: this.#state, logger };
    this.#files = new SharedFiles({ ...sharing, directory: options.directory });
    this.grants = new SharedGrants({ ...sharing, files: this.#files, revoked: options.revoked, records: options.records });
    this.#sessions = new ClusterSessions(this.#state, (tenant) => this.#ownership.logOf(tenant));
  }

  get logs(): SharedLogs {
    return this.#logs;
  }
  get files(): SharedFiles {
    return this.#files;
  }
  get keys(): ClusterKeys {
    return this.#keys;
  }
  get sessions(): SessionStore {
    return this.#sessions;
  }

  /** Local changes that have not reached the other nodes. */
  get problems(): string[] {
    return [...this.grants.problems, this.#files.problem].filter((problem) => problem !== null);
  }

  /** Aborts with NodeIdTaken when another process has taken this node's id while it had no lease. The node must stop. */
  get displaced(): AbortSignal {
    return this.#displaced.signal;
  }

  /** Call it before anything that is shared changes under this node's id, and before the node listens. @throws NodeIdTaken, GrpcError */
  async requireFreeId(tls: TlsIdentity): Promise<void> {
    await this.#id.untilFree(tls);
  }

  /** Addresses of all live nodes, this one first. */
  get addresses(): string[] {
    return [...new Set([this.#address, ...[...this.#state.below(Key.node.below())].map(([, address]) => address)])];
  }

  /** Addresses of the chunk servers of all live nodes. */
  get chunkServers(): readonly string[] {
    this.#chunkServers ??= chunkServerAddresses(this.#state);
    return this.#chunkServers;
  }

  /** Publishes the servers in this node's child processes, now or when it joins. */
  setServers(servers: readonly PublishedServer[]): void {
    this.#servers = JSON.stringify(servers);
    this.#publishServers();
  }

  #publishServers(): void {
    const key = Key.servers(this.node);
    if (!this.#started || this.#isRejoining || !this.#lease.isValid || this.#state.text(key) === this.#servers) return;
    // After a failure the key still differs, and the next housekeeping tries again.
    this.#write([{ put: key, value: this.#servers, lease: this.#lease.id }]).catch(() => undefined);
  }

  /** All live nodes, with their roles for the tenant. */
  members(tenant: string): Member[] {
    const owner = this.#state.text(Key.owner(tenant));
    const replicas = this.#replicasOf(tenant);
    return [...this.#state.below(Key.node.below())].map(([node, address]) => ({
      address,
      role: node === owner ? "owner" : replicas.includes(node) ? "replica" : "other",
      fabrics: (this.#state.text(Key.fabrics(node)) ?? "").split(" ").filter((name) => name !== ""),
    }));
  }

  /** The newest etcd revision that this node has seen. */
  get revision(): number {
    return this.#state.revision;
  }

  /** How long this node's lease is certain to last; 0 or less: it is cut off from etcd. */
  get leaseMs(): number {
    return this.#lease.remainingMs;
  }

  get leaseId(): bigint {
    return this.#lease.id;
  }

  /** The name numbers of the tenant's renamed chunks, by hexadecimal id. */
  renamedChunks(tenant: string): Map<string, number> {
    return new Map([...this.#state.below(Key.renamed.below(tenant))].map(([id, number]) => [id, Number(number)]));
  }

  ledgerOf(tenant: string): FenceLedger {
    return etcdLedger({ etcd: this.#etcd, prefix: this.#prefix, state: this.#state, tenant, log: this.#ownership.logOf(tenant) });
  }

  /** Call before `start`. */
  serveChunks(host: ChunkHost): void {
    this.#chunkHost = host;
  }

  /** The advertised HOST:PORT. */
  get address(): string {
    return this.#address;
  }

  routeOf(tenant: string): TenantRoute {
    const owner = this.#state.text(Key.owner(tenant));
    const addressOf = (node: string | null): string | null =>
      node === null || node === this.#options.node ? null : this.#state.text(Key.node(node));
    const replicas = this.#replicasOf(tenant).flatMap((node) => (node === owner ? [] : (addressOf(node) ?? [])));
    return { owner: addressOf(owner), replicas, epoch: this.#state.modRevision(Key.owner(tenant)) };
  }

  /** Whether the namespace with this id (hexadecimal) exists, and is not deleted. */
  isLive(tenant: string, namespace: string, id: string): boolean {
    const of = `${tenant}/${namespace}`;
    return this.#state.text(Key.ns.below() + of) === id && parseKept(this.#state.text(Key.kept.below() + of), id) === null;
  }

  /** Whether this node is a replica with an intact copy of the namespace, which is not deleted. */
  follows(tenant: string, namespace: string): boolean {
    const of = `${tenant}/${namespace}`;
    const isLive = parseKept(this.#state.text(Key.kept.below() + of), this.#state.text(Key.ns.below() + of) ?? "") === null;
    return this.#started && !this.#stopped && isLive && this.#logs.follows(tenant, namespace) && !this.findings.hasShard(tenant, namespace);
  }

  /** Raises the cluster format. @throws NodeError */
  async enableSnapshots(feature: SnapshotFeature): Promise<void> {
    this.#etcdQuota.require();
    await raiseForSnapshots(this.#etcd, this.#prefix, feature).catch((error: unknown) => {
      // The client repeats a request that fails with this code.
      throw error instanceof GrpcError ? new NodeError("shutting_down", `etcd is unavailable: ${error.message}`) : error;
    });
  }

  /** Whether some node has served the tenant. */
  knows(tenant: string): boolean {
    return this.#state.text(Key.tenant(tenant)) !== null;
  }

  #replicasOf(tenant: string): string[] {
    let replicas = this.#replicas.get(tenant);
    if (replicas === undefined) {
      const members = [...this.#state.below(Key.member.below())].map(([node]) => node);
      replicas = ranked(tenant, members).slice(0, this.file.replicas);
      this.#replicas.set(tenant, replicas);
    }
    return [...replicas];
  }

  #living(nodes: readonly string[]): string[] {
    return nodes.filter((node) => this.#state.text(Key.node(node)) !== null);
  }

  /** The first live node does the cluster-wide work. While none is live, every starting node does. */
  get #isFirst(): boolean {
    const [first = this.#options.node] = [...this.#state.below(Key.node.below())].map(([node]) => node).sort();
    return first === this.#options.node;
  }

  #identity(): TlsIdentity {
    if (this.#tls === null) throw new Error("the node has not started");
    return this.#tls;
  }

  /** Returns a handler if the connection is from another node; otherwise null. */
  peer(connection: Connection, version: string): PeerConnection | null {
    const { cluster } = this.file;
    if (!connection.peer.sanUris.some((uri) => uri.startsWith(`spiffe://${cluster}/node/`))) return null;
    return new PeerConnection({
      cluster,
      version,
      instance: this.#keys.instance,
      directory: this.#options.directory,
      chunks: () => (this.#stopped ? null : this.#chunkHost),
      keys: (tenant) => this.#keys.keysHere(tenant),
      copy: async (tenant, namespace, path) => {
        // The owner would create it by opening it.
        if (!this.#logs.namespaces(tenant).includes(namespace)) throw new NodeError("not_found", `no namespace ${namespace}`);
        return await this.#host.copy(tenant, namespace, path);
      },
      hold: (onBroken) => this.#host.hold(onBroken),
    });
  }

  /**
   * Loads the cluster's state and joins. `address` is the advertised HOST:PORT, and `fabrics` returns the providers that it offers now.
   * It waits for etcd until `stop` aborts.
   * @throws GrpcError; Error if etcd holds the format of another kiseki version
   */
  async start(tls: TlsIdentity, address: string, fabrics: () => readonly string[], stop?: AbortSignal): Promise<void> {
    this.#fabrics = fabrics;
    this.#tls = tls;
    this.#address = address;
    const step = (work: () => Promise<void>): Promise<void> => waitForEtcd(work, this.#options.logger, stop);
    await step(() => requireEtcdFormat(this.#etcd, this.#prefix).catch((error: unknown) => this.#failed(error)));
    await step(() => this.#ownDirectory());
    // Before the state, without which this node serves no client.
    await step(() => this.grants.load());
    await step(() => this.#state.start());
    await this.#files.start();
    // The lease of a failed attempt may expire, which must not start a second loop of joins.
    this.#isRejoining = true;
    do {
      await step(() => this.grants.loadNewRevocations().then(() => this.#join()));
    } while (!this.#lease.isValid && !this.#stopped);
    this.#isRejoining = false;
    void this.#etcd.findLeader().catch(() => undefined);
    this.#started = true;
    this.grants.start();
    this.#timer = setInterval(() => void this.#keepHouse(), HOUSEKEEPING_MS);
    this.#timer.unref();
    this.#considerAll();
  }

  /** @throws Error if the directory's data is not the cluster's, which would recreate its tenants empty; GrpcError */
  async requireOwnDirectory(): Promise<void> {
    const { node, directory } = this.#options;
    const known = await this.#etcd.get(this.#prefix + Key.folder(node));
    if (Buffer.from(known?.value ?? []).toString() === this.#directoryId.toHex()) return;
    throw new Error(`${directory}: holds a standalone node's data; import it first: kiseki cluster import`);
  }

  /** Registers the data directory. A different one than before clears the node's recorded progress. */
  async #ownDirectory(): Promise<void> {
    const { node } = this.#options;
    const directory = this.#directoryId.toHex();
    const before = await this.#etcd.get(this.#prefix + Key.folder(node));
    const has = Key.has.below(node);
    const forgotten = Buffer.from(before?.value ?? []).toString() === directory ? [] : [{ remove: has, end: endOfPrefix(has) }];
    const changes = [{ remove: Key.drain(node) }, { put: Key.folder(node), value: directory }, ...forgotten];
    while (!(await this.#writeIf([await this.#id.require()], changes)));
  }

  #considerAll(): void {
    for (const [tenant] of this.#state.below(Key.tenant.below())) this.#consider(tenant);
  }

  #consider(tenant: string): void {
    this.#keys.changed(tenant);
    this.#logs.consider(tenant);
    this.#ownership.consider(tenant);
    this.#ownership.yieldIfCorrupt(tenant);
  }

  /** @throws Error, one line, when the cluster format is beyond this release; NodeIdTaken, GrpcError */
  async #join(): Promise<void> {
    const { node } = this.#options;
    const address = this.#address;
    // Also on a rejoin: a node that was cut off may have been removed, and the format raised without it.
    let { modRevision } = await readClusterFormat(this.#etcd, this.#prefix);
    await this.#lease.begin().catch((error: unknown) => this.#failed(error));
    const changes = [
      this.#fabricsKey,
      { put: Key.servers(node), value: this.#servers, lease: this.#lease.id },
      { put: Key.node(node), value: address, lease: this.#lease.id },
      this.#id.key(this.#lease.id),
      { put: Key.release(node), value: JSON.stringify(OWN_RELEASE) },
      { put: Key.member(node), value: address },
    ];
    for (;;) {
      const sameFormat = { key: this.#prefix + Key.format(), modRevision };
      if (await this.#writeIf([sameFormat, await this.#id.require()], changes)) return;
      ({ modRevision } = await readClusterFormat(this.#etcd, this.#prefix));
    }
  }

  get #fabricsKey(): { put: string; value: string; lease: bigint } {
    return { put: Key.fabrics(this.#options.node), value: [...new Set(this.#fabrics())].join(" "), lease: this.#lease.id };
  }

  /** A fabric may open after the node has joined, or fail. */
  #fabricReports(): Change[] {
    const key = this.#fabricsKey;
    return (this.#state.text(key.put) ?? "") === key.value ? [] : [key];
  }

  /** Changes that need no owner. @throws GrpcError */
  async #write(changes: readonly Change[]): Promise<void> {
    await this.#writeIf([], changes);
  }

  /** @returns whether the conditions held @throws GrpcError */
  async #writeIf(conditions: readonly Compare[], changes: readonly Change[]): Promise<boolean> {
    const all = changes.map((change) => below(this.#prefix, change));
    return (await this.#etcd.txn(conditions, all).catch((error: unknown) => this.#failed(error))).succeeded;
  }

  /** @throws the error */
  #failed(error: unknown): never {
    if (isOutOfSpace(error)) this.#etcdQuota.refused();
    throw error;
  }

  /** The lease has expired, so other nodes may own this node's tenants. */
  async #rejoin(): Promise<void> {
    for (const tenant of this.#ownership.tenants) this.#ownership.lose(tenant);
    for (const [tenant] of this.#state.below(Key.tenant.below())) this.#chunkHost?.changed(tenant);
    this.#options.logger.warn({}, "the etcd lease was not renewed in time: this node stops serving until etcd is reachable");
    // A lease that is granted during a rejoin can end, too. Two loops would keep revoking each other's lease.
    if (this.#isRejoining) return;
    this.#isRejoining = true;
    let isRefusalLogged = false;
    while (!this.#stopped) {
      try {
        await this.grants.catchUpRevocations();
        await this.#join();
        if (!this.#lease.isValid) continue;
        this.#isRejoining = false;
        this.#considerAll();
        return;
      } catch (error) {
        if (error instanceof NodeIdTaken) {
          clearInterval(this.#timer);
          await this.#lease.stop();
          this.#displaced.abort(error);
          return;
        }
        if ((!(error instanceof GrpcError) || isAccessDenied(error)) && !isRefusalLogged) {
          isRefusalLogged = true;
          this.#options.logger.error({ err: error }, "this node cannot rejoin the cluster");
        }
        await Bun.sleep(REJOIN_MS);
      }
    }
  }

  #changed(event: KeyEvent, before: string | null): void {
    if (event.key.startsWith(Key.member.below())) this.#replicas.clear();
    this.#logs.changed(event, before);
    const [kind, name = ""] = event.key.split("/");
    if (event.key.startsWith(MIRROR_PREFIX)) this.grants.changed(event.key);
    if (kind === Key.file.kind) this.#files.changed(event.key.slice(Key.file.below().length));
    if (TENANT_FACT_KINDS.has(kind)) this.#chunkHost?.changed(name);
    if (kind === Key.corrupt.kind) this.#corrupt.changed(event);
    if (kind === Key.owner.kind) this.#ownership.changed(name);
    if (kind === Key.owner.kind || kind === Key.node.kind) this.#announceToClients();
    if (kind === Key.node.kind || kind === Key.servers.kind) this.#serversChanged();
    if (kind === Key.drain.kind && name === this.#options.node && !event.deleted && this.#started) void this.#ownership.handOverAll();
    if (this.#started && kind === Key.tenant.kind && !event.deleted) this.#consider(name);
    if (this.#started && (kind === Key.keys.kind || kind === Key.keymark.kind || kind === Key.shredded.kind)) this.#keys.changed(name);
  }

  /** A server that only restarts is no news. */
  #serversChanged(): void {
    const before = this.#chunkServers;
    this.#chunkServers = null;
    if (before !== null && !Bun.deepEquals(before, this.chunkServers)) this.#announceToClients();
  }

  #announceToClients(): void {
    if (!this.#started || this.#stopped) return;
    this.#announceTimer ??= setTimeout(() => {
      this.#announceTimer = null;
      if (!this.#stopped) this.#host.announceMembers();
    }, ANNOUNCE_DELAY_MS);
  }

  async #keepHouse(): Promise<void> {
    if (this.#keepingHouse) return;
    this.#keepingHouse = true;
    try {
      this.#considerAll();
      this.#publishServers();
      // Not awaited: a copy can take minutes, and the log must be truncated meanwhile.
      void this.#copies.fetch();
      // Without a lease, the id may be another process's.
      const reports =
        this.#lease.isValid && !this.#isRejoining ? [...this.#logs.reports(), ...this.#corrupt.reports(), ...this.#fabricReports()] : [];
      for (let i = 0; i < reports.length; i += 100) await this.#write(reports.slice(i, i + 100));
      for (const tenant of this.#ownership.tenants) {
        const replicas = this.#replicasOf(tenant);
        this.#logs.cut(tenant, replicas, this.#living(replicas));
      }
      await this.#copies.drop();
      await this.#etcd.findLeader();
      await this.#compactor.tick(this.#state.revision, this.#isFirst);
      this.#isHousekeepingFailing = false;
    } catch (error) {
      // Logged once for each outage.
      if (!this.#isHousekeepingFailing) this.#options.logger.warn({ err: error }, "cluster housekeeping failed; retrying");
      this.#isHousekeepingFailing = true;
    } finally {
      this.#keepingHouse = false;
    }
  }

  /** True while this node is certain to be the tenant's owner. */
  serves(tenant: string): boolean {
    return this.#ownership.serving(tenant) !== null;
  }

  /** Resolves when etcd has all of the tenant's local changes, or ownership is lost; null if there is nothing to wait for. */
  settled(tenant: string): Promise<void> | null {
    return this.#ownership.serving(tenant)?.barrier() ?? null;
  }

  #moved(tenant: string): NodeError {
    const owner = this.#state.text(Key.owner(tenant));
    const isOther = owner !== null && owner !== this.#options.node;
    return new NodeError("moved", (isOther ? this.#state.text(Key.node(owner)) : null) ?? "");
  }

  /** For a tenant without an owner: claims it if this node is a replica, or else announces it to its replicas. @throws GrpcError */
  async #findOwner(tenant: string): Promise<void> {
    const key = Key.tenant(tenant);
    if (this.#replicasOf(tenant).includes(this.#options.node)) await this.#ownership.claim(tenant);
    else if (this.#state.text(key) === null) await this.#write([{ put: key, value: "" }]);
  }

  /**
   * Runs a client's request if this node owns the tenant. The result, even an error, is released only after etcd has every change that it
   * could reveal, and only while ownership is still certain. @throws NodeError "moved"
   */
  response<T>(tenant: string, work: () => MaybePromise<T>): MaybePromise<T> {
    const log = this.#ownership.serving(tenant);
    if (log === null) {
      if (this.#state.text(Key.owner(tenant)) === null) this.#findOwner(tenant).catch(() => undefined);
      throw this.#moved(tenant);
    }
    let result: MaybePromise<T>;
    try {
      result = work();
    } catch (error) {
      result = Promise.reject(error);
    }
    if (!(result instanceof Promise) && log.barrier() === null && this.#ownership.serving(tenant) === log) return result;
    const confirm = async (): Promise<void> => {
      await log.barrier();
      if (this.#ownership.serving(tenant) !== log) throw this.#moved(tenant);
    };
    return Promise.resolve(result).then(
      async (value) => {
        await confirm();
        return value;
      },
      async (error: unknown) => {
        await confirm();
        throw error;
      },
    );
  }

  async stop(): Promise<void> {
    this.#stopped = true;
    clearInterval(this.#timer);
    this.peers.close();
    this.#keys.stop();
    this.#files.stop();
    const grantsStopped = this.grants.stop();
    this.#copies.stop();
    await this.#ownership.stop();
    this.#reader.stop();
    this.#etcdQuota.stop();
    await this.#lease.stop();
    await this.#state.stop();
    this.#etcd.close();
    await grantsStopped;
  }
}
