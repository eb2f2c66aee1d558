/** The keys by which other nodes know this one: its data directory, its release, and under its lease its address, fabrics and servers. */

import { discard } from "#common/discard.ts";
import type { Logger } from "#common/log.ts";
import type { TlsIdentity } from "#common/transport/transport.ts";
import type { ClusterFile } from "../cluster-file.ts";
import type { EtcdClient } from "../etcd/client.ts";
import { GrpcError, isAccessDenied } from "../etcd/grpc.ts";
import { type Change, endOfPrefix } from "../etcd/messages.ts";
import { readClusterFormat } from "../layout/cluster-format.ts";
import type { EtcdQuota } from "../layout/etcd-quota.ts";
import type { EtcdWriter } from "../layout/etcd-writer.ts";
import { Key } from "../layout/key-layout.ts";
import type { ClusterState } from "../state/cluster-state.ts";
import { OWN_RELEASE } from "../state/node-release.ts";
import type { PublishedServer } from "../state/published-servers.ts";
import { OtherCa, requireClusterCa } from "./cluster-ca.ts";
import { NodeId, type NodeIdOptions, NodeIdTaken } from "./node-id.ts";
import type { NodeLease } from "./node-lease.ts";

/** Retry delay for getting a new lease. */
const REJOIN_MS = 200;

export interface PresenceOptions extends NodeIdOptions {
  readonly etcd: EtcdClient;
  readonly file: ClusterFile;
  readonly etcdQuota: EtcdQuota;
  readonly writer: EtcdWriter;
  readonly state: ClusterState;
  readonly lease: NodeLease;
  /** The node must honour every revocation before it serves again. */
  readonly beforeRejoin: () => Promise<void>;
  readonly onRejoined: () => void;
  /** Called before the lease is revoked and `displaced` aborts. */
  readonly onDisplaced: () => void;
  readonly logger: Logger;
}

export class Presence {
  readonly #options: PresenceOptions;
  readonly #id: NodeId;
  readonly #displaced = new AbortController();
  #address = "";
  #fabrics: () => readonly string[] = () => [];
  /** The value for servers/<node>. */
  #servers = "[]";
  /**
   * Whether a join is running. It is also true until the first join has ended: the lease of a failed attempt may expire, which must not
   * start a second loop of joins.
   */
  #isJoining = true;
  #stopped = false;

  constructor(options: PresenceOptions) {
    this.#options = options;
    this.#id = new NodeId(options);
  }

  /** The advertised HOST:PORT. */
  get address(): string {
    return this.#address;
  }

  /** Aborts with NodeIdTaken when another process has taken this node's id while it had no lease, or with OtherCa. */
  get displaced(): AbortSignal {
    return this.#displaced.signal;
  }

  /**
   * Whether the node has joined and its lease is valid. Otherwise the id may be another process's, and this node must write no key under
   * it.
   */
  get isJoined(): boolean {
    return !this.#isJoining && this.#options.lease.isValid;
  }

  /** @throws NodeIdTaken, GrpcError */
  requireFreeId(tls: TlsIdentity): Promise<void> {
    return this.#id.untilFree(tls);
  }

  /** Whether etcd names this data directory as the node's. @throws GrpcError */
  async isDirectoryRegistered(): Promise<boolean> {
    const { etcd, prefix, node, directoryId } = this.#options;
    const known = await etcd.get(prefix + Key.folder(node));
    return Buffer.from(known?.value ?? []).toString() === directoryId.toHex();
  }

  /** A different directory than before clears the node's recorded progress. @throws NodeIdTaken, GrpcError */
  async registerDirectory(): Promise<void> {
    const { writer, node, directoryId } = this.#options;
    const has = Key.has.below(node);
    const forgotten = (await this.isDirectoryRegistered()) ? [] : [{ remove: has, end: endOfPrefix(has) }];
    const changes = [{ remove: Key.drain(node) }, { put: Key.folder(node), value: directoryId.toHex() }, ...forgotten];
    while (!(await writer.writeIf([await this.#id.require()], changes)));
  }

  /** Call before `join`. `fabrics` returns the providers that the node offers now. */
  advertise(address: string, fabrics: () => readonly string[]): void {
    this.#address = address;
    this.#fabrics = fabrics;
  }

  /** The first join. `retry` repeats an attempt while etcd is unavailable. @throws as #attempt */
  async join(retry: (attempt: () => Promise<void>) => Promise<void>): Promise<void> {
    do {
      await retry(() => this.#attempt());
    } while (!this.#options.lease.isValid && !this.#stopped);
    this.#isJoining = false;
  }

  /** Call when the lease has expired. It tries until the node has a new one, stops, or is displaced. */
  async rejoin(): Promise<void> {
    const { lease, beforeRejoin, onRejoined, onDisplaced, logger } = this.#options;
    // A lease that is granted during a rejoin can end, too. Two loops would keep revoking each other's lease.
    if (this.#isJoining) return;
    this.#isJoining = true;
    let isRefusalLogged = false;
    while (!this.#stopped) {
      try {
        await beforeRejoin();
        await this.#attempt();
        if (!lease.isValid) continue;
        this.#isJoining = false;
        onRejoined();
        return;
      } catch (error) {
        if (error instanceof NodeIdTaken || error instanceof OtherCa) {
          onDisplaced();
          await lease.stop();
          this.#displaced.abort(error);
          return;
        }
        if ((!(error instanceof GrpcError) || isAccessDenied(error)) && !isRefusalLogged) {
          isRefusalLogged = true;
          logger.error({ err: error }, "this node cannot rejoin the cluster");
        }
        await Bun.sleep(REJOIN_MS);
      }
    }
  }

  /** @throws Error, one line, when the cluster format is beyond this release; NodeIdTaken, OtherCa, GrpcError */
  async #attempt(): Promise<void> {
    const { etcd, etcdQuota, writer, prefix, node, lease, file } = this.#options;
    // The format is read also on a rejoin: a node that was cut off may have been removed, and the format raised without it.
    let { modRevision } = await readClusterFormat(etcd, prefix);
    await etcdQuota.observe(lease.begin());
    const changes = [
      this.#fabricsKey,
      this.#serversKey,
      { put: Key.node(node), value: this.#address, lease: lease.id },
      this.#id.key(lease.id),
      { put: Key.release(node), value: JSON.stringify(OWN_RELEASE) },
      { put: Key.member(node), value: this.#address },
    ];
    for (;;) {
      const sameFormat = { key: prefix + Key.format(), modRevision };
      const sameCa = { key: prefix + Key.ca(), modRevision: await requireClusterCa(etcd, file) };
      const firstCa = sameCa.modRevision === 0 ? [{ put: Key.ca(), value: file.ca.cert }] : [];
      if (await writer.writeIf([sameFormat, sameCa, await this.#id.require()], [...firstCa, ...changes])) return;
      ({ modRevision } = await readClusterFormat(etcd, prefix));
    }
  }

  get #fabricsKey(): { put: string; value: string; lease: bigint } {
    const { node, lease } = this.#options;
    return { put: Key.fabrics(node), value: [...new Set(this.#fabrics())].join(" "), lease: lease.id };
  }

  get #serversKey(): { put: string; value: string; lease: bigint } {
    const { node, lease } = this.#options;
    return { put: Key.servers(node), value: this.#servers, lease: lease.id };
  }

  /** A fabric may open after the node has joined, or fail. */
  fabricReports(): Change[] {
    const key = this.#fabricsKey;
    return (this.#options.state.text(key.put) ?? "") === key.value ? [] : [key];
  }

  /** Publishes the chunk servers now, or when the node joins. */
  setServers(servers: readonly PublishedServer[]): void {
    this.#servers = JSON.stringify(servers);
    this.publishServers();
  }

  publishServers(): void {
    const { state, writer } = this.#options;
    const key = this.#serversKey;
    if (!this.isJoined || state.text(key.put) === key.value) return;
    // After a failure the key still differs, and the next housekeeping tries again.
    writer.write([key]).catch(discard);
  }

  /** Ends the attempts to join. The lease stays until the node has handed its tenants over. */
  stop(): void {
    this.#stopped = true;
  }
}
