/**
 * Keeps two processes from serving under one node id. A live node/<node> key is another process's, unless process/<node> names the data
 * directory that this process has locked: its writer has then ended. A copy of the directory has another inode or another boot of a kernel.
 */
import { createHash } from "node:crypto";
import { readFileSync, statSync } from "node:fs";
import { discard } from "#common/discard.ts";
import type { TlsIdentity } from "#common/transport/transport.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import type { EtcdClient } from "../etcd/client.ts";
import type { Change, Compare, KeyValue } from "../etcd/messages.ts";
import { Key } from "../layout/key-layout.ts";
import { openPeer } from "../replication/peers.ts";

const POLL_MS = 100;
/** A dead process's lease lasts this many lease periods at most: a new leader of etcd restarts its time. */
const LEASE_PERIODS = 2;
/** The margin for the election of etcd's leader, and for etcd's check of expired leases. */
const EXPIRY_MARGIN_MS = 3_000;

/** How to wait for the end of a dead process's lease. */
export function deadLeasePolling(leaseSeconds: number): { everyMs: number; timeoutMs: number } {
  return { everyMs: POLL_MS, timeoutMs: LEASE_PERIODS * leaseSeconds * 1_000 + EXPIRY_MARGIN_MS };
}

export class NodeIdTaken extends Error {
  override readonly name = "NodeIdTaken";

  constructor(node: string, address: string) {
    super(
      `node ${node} is already running at ${address}; give this node another --node-id and an empty data directory, or stop that one first`,
    );
  }
}

export interface NodeIdOptions {
  readonly etcd: Pick<EtcdClient, "get" | "list">;
  readonly prefix: string;
  readonly node: string;
  /** The data directory, which this process has locked. */
  readonly directory: string;
  readonly directoryId: Uint8Array;
  readonly leaseSeconds: number;
}

const textOf = ({ value }: KeyValue): string => Buffer.from(value).toString();

function bootId(): string {
  try {
    return readFileSync("/proc/sys/kernel/random/boot_id", "utf8");
  } catch (error) {
    // Nothing then proves that an earlier process has ended, so a restart waits for its lease.
    discard(error);
    return crypto.randomUUID();
  }
}

export class NodeId {
  readonly #options: NodeIdOptions;
  /** Equal only for processes that exclude each other through the lock on node.db. */
  readonly #token: string;

  constructor(options: NodeIdOptions) {
    this.#options = options;
    const { dev, ino } = statSync(new DataDirectory(options.directory).database, { bigint: true });
    this.#token = createHash("sha256").update(`${bootId()} ${dev} ${ino} ${options.directoryId.toHex()}`).digest("hex");
  }

  /** This process's key, which must be written together with node/<node>. */
  key(lease: bigint): Change {
    return { put: Key.process(this.#options.node), value: this.#token, lease };
  }

  /** @returns the condition under which the id is still free or this node's @throws NodeIdTaken, GrpcError */
  async require(): Promise<Compare> {
    const { live, isOther } = await this.#read();
    if (live !== null && isOther) throw new NodeIdTaken(this.#options.node, textOf(live));
    return { key: this.#options.prefix + Key.node(this.#options.node), modRevision: live?.modRevision ?? 0 };
  }

  /** Waits for the lease of a process that may be dead. Changes nothing. @throws NodeIdTaken, GrpcError */
  async untilFree(tls: TlsIdentity): Promise<void> {
    const { node, leaseSeconds } = this.#options;
    const deadlineMs = performance.now() + deadLeasePolling(leaseSeconds).timeoutMs;
    for (let isFirst = true; ; isFirst = false) {
      const { live, isOther } = await this.#read();
      if (live === null || !isOther) return;
      if (performance.now() > deadlineMs || (isFirst && (await this.#responds(textOf(live), tls))))
        throw new NodeIdTaken(node, textOf(live));
      await Bun.sleep(POLL_MS);
    }
  }

  async #read(): Promise<{ live: KeyValue | null; isOther: boolean }> {
    const { etcd, prefix, node } = this.#options;
    for (let live = await etcd.get(prefix + Key.node(node)); live !== null;) {
      const writer = await etcd.get(prefix + Key.process(node));
      if (writer?.lease === live.lease && textOf(writer) === this.#token) return { live, isOther: false };
      // The lease may have ended between the two reads.
      const again = await etcd.get(prefix + Key.node(node));
      if (again?.modRevision === live.modRevision) return { live, isOther: true };
      live = again;
    }
    return { live: null, isOther: false };
  }

  /** Whether the id's holder responds. False proves nothing. */
  async #responds(address: string, tls: TlsIdentity): Promise<boolean> {
    const { etcd, prefix } = this.#options;
    const peer = await openPeer(address, tls).catch((error: unknown) => discard(error) ?? null);
    if (peer === null) return false;
    peer.abandon();
    // Another node may have taken over a dead one's address.
    return (await etcd.list(prefix + Key.node.below())).values.filter((live) => textOf(live) === address).length === 1;
  }
}
