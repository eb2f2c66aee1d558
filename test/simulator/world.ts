/** The parts of one run, and the record of its faults by which the checks tell an excused result from a finding. */
import type { Credentials } from "#client/crypto/credentials.ts";
import { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import type { TlsIdentity } from "#common/transport/transport.ts";
import { VERSION } from "#common/version.ts";
import { History } from "./history.ts";
import type { Mount } from "./mount.ts";
import { Network } from "./network.ts";
import { stream } from "./runtime/random.ts";
import { SimProcess, scheduler } from "./runtime/scheduler.ts";
import type { Site } from "./site.ts";
import { Wiretap } from "./wiretap.ts";

export const EVERY_MOUNT = null;
/** Garbage waits for the next metadata backup, which must come before the checks for leaks give up. */
export const BACKUPS = { metadataBackupIntervalMs: 60_000 };
export const OPERATOR_HOST = "operator";
/** A disturbance shorter than this ends no lease of 5 s: the last heartbeat is at most 1.7 s old, and reconnecting takes up to 2 s. */
const HARMLESS_MS = 1_000;
/** Disturbances this close together count as one, because the mount may not have reconnected between them. */
export const RECONNECT_MS = 8_000;
/** After a disturbance, a mount has this long to reconnect and send its batches. */
const RECOVERY_MS = 30_000;
const OPERATOR_TIMEOUT_MS = 5_000;
/** No mount loses a range by these, however long they last. */
const KEEPING_RANGES = new Set(["node-kill", "node-restart", "node-freeze", "drain", "gc", "key-rotation"]);

interface Disturbance {
  readonly mount: Mount | null;
  readonly fromMs: number;
  toMs: number;
  readonly isSevere: boolean;
}

/** The time during which a read, a snapshot or staging has taken its view. */
export interface Period {
  readonly fromMs: number;
  readonly toMs: number;
  /** The mounts whose closed files the view must have (SHARE-1, SNAP-1). */
  readonly reachable: ReadonlySet<Mount>;
}

export interface Snapshot {
  readonly ns: string;
  readonly name: string;
  readonly period: Period;
}

interface CommandOptions {
  /** By default the tenant's own certificate. */
  readonly tls?: TlsIdentity;
  readonly host?: string;
  readonly timeoutMs?: number;
  /** Of an earlier command. */
  readonly sessionId?: Uint8Array;
  /** One of `chunkPorts`, instead of a session at the owner. */
  readonly chunkPort?: string | undefined;
}

export class World {
  readonly site: Site;
  readonly directory: string;
  readonly history: History;
  readonly wiretap = new Wiretap();
  readonly network = new Network((host) => this.wiretap.tap(host));
  readonly kek = crypto.getRandomValues(new Uint8Array(32));
  readonly mounts: Mount[] = [];
  addresses: readonly string[] = [];
  /** HOST:PORT of every listener for chunk-only connections. */
  readonly chunkPorts: string[] = [];
  /** Those in which any workload may run. */
  readonly commonNamespaces = stream("namespaces").pick([["default"], ["default", "second"]]);
  /** With the namespaces that a workload has to itself. */
  readonly namespaces = [...this.commonNamespaces];
  /** Created, and not being deleted. */
  snapshots: readonly Snapshot[] = [];
  /** When each Write began, by its id. */
  readonly writtenMs = new Map<string, number>();
  /** There are no faults, and applications work without a pause. */
  readonly isContended = stream("contention").chance(0.04);
  /** When the node last lost power; 0: never. */
  powerLostMs = 0;
  wasDiskFull = false;
  /** The names of the faults that have begun. */
  readonly faultNames = new Set<string>();
  hasTightQuota = false;
  /** Failed calls that only a conflict explains, which their mount must then have logged. */
  readonly conflictReports: { readonly mount: Mount; readonly text: string }[] = [];
  /** Mounts on which a call has failed with EIO. */
  readonly mountsWithErrors = new Set<Mount>();
  /** Applications finish their current step. */
  isEnding = false;
  /** The applications have finished, and every mount is flushed. */
  isOver = false;
  /** Called when an application's call begins or returns. */
  readonly onCall = new Set<(mount: Mount, call: string) => void>();
  /** Resolves at the next stir(). */
  stirred = Promise.withResolvers<void>();
  readonly #disturbances: Disturbance[] = [];

  constructor(site: Site, directory: string) {
    this.site = site;
    this.directory = directory;
    this.history = new History(directory);
  }

  /** Begins a burst of work. Between bursts applications slow down, so that an outage of hours costs little. */
  stir(): void {
    this.stirred.resolve();
    this.stirred = Promise.withResolvers();
  }

  /** Records that the mount may be out of touch with the node during `fault`. `isSevere`: it counts however short it is. */
  async disturb(mount: Mount | null, fault: () => Promise<void>, isSevere = false): Promise<void> {
    const disturbance = { mount, fromMs: scheduler.nowMs, toMs: Number.POSITIVE_INFINITY, isSevere };
    this.#disturbances.push(disturbance);
    await fault();
    disturbance.toMs = scheduler.nowMs;
  }

  get isDisturbed(): boolean {
    return this.#disturbances.some(({ toMs }) => toMs > scheduler.nowMs);
  }

  /** The longest time for which the mount, or any mount, was out of touch, among the disturbances that had an effect since `sinceMs`. */
  outageMs(mount: Mount | null, sinceMs = 0): number {
    let longest = 0;
    let [fromMs, toMs] = [0, Number.NEGATIVE_INFINITY];
    for (const each of this.#disturbances) {
      if (mount !== EVERY_MOUNT && each.mount !== EVERY_MOUNT && each.mount !== mount) continue;
      if (each.fromMs > toMs + RECONNECT_MS) fromMs = each.fromMs;
      toMs = Math.max(toMs, Math.min(each.toMs, scheduler.nowMs));
      if (toMs + RECOVERY_MS >= sinceMs) longest = Math.max(longest, toMs - fromMs, each.isSevere ? HARMLESS_MS : 0);
    }
    return longest;
  }

  /** Whether the leases of the mount, or of any mount, may have been expired at some time since `sinceMs`. */
  wasCutOff(mount: Mount | null, sinceMs = 0): boolean {
    return this.outageMs(mount, sinceMs) >= HARMLESS_MS;
  }

  /** SHARE-10: whether other mounts may have continued without its buffered writes. */
  mayHaveLostRanges(mount: Mount, sinceMs = 0): boolean {
    return !this.faultNames.isSubsetOf(KEEPING_RANGES) && this.wasCutOff(mount, sinceMs);
  }

  /** The period that ends now. After a power loss, any closed file may be lost. */
  periodSince(fromMs: number): Period {
    const reachable = this.mounts.filter((mount) => this.powerLostMs === 0 && !this.wasCutOff(mount, fromMs));
    return { fromMs, toMs: scheduler.nowMs, reachable: new Set(reachable) };
  }

  /** The tenant's own. The client overwrites the KEK. */
  credentials(): Credentials {
    const { cluster, tenant, identity } = this.site;
    return { cluster, tenant, ...identity, kek: new Uint8Array(this.kek) };
  }

  /** Runs a command such as `kiseki gc` in a process of its own. @throws TransportError, NodeError */
  async asOperator<T>(command: (client: NodeClient) => Promise<T>, options: CommandOptions = {}): Promise<T> {
    const process = new SimProcess(options.host ?? OPERATOR_HOST);
    const { ca, cert, key } = options.tls ?? this.site.identity;
    try {
      return await process.run(async () => {
        const client = new NodeClient({
          addrs: options.chunkPort === undefined ? this.addresses : [options.chunkPort],
          tls: { ca, cert, key },
          sessionId: options.sessionId ?? crypto.getRandomValues(new Uint8Array(16)),
          role: options.chunkPort === undefined ? "meta" : "chunks",
          clientVersion: VERSION,
          requestTimeoutMs: OPERATOR_TIMEOUT_MS,
          connectTimeoutMs: options.timeoutMs ?? OPERATOR_TIMEOUT_MS,
        });
        await client.connect();
        return await command(client).finally(() => client.close());
      });
    } finally {
      process.kill();
    }
  }

  /** A fault can cut a command off before its goodbye. The node then keeps the chunks that its session might commit, for a day (SPACE-2). */
  async endOperatorSessions(): Promise<void> {
    for (const sessionId of this.wiretap.sessionsOf(OPERATOR_HOST)) await this.asOperator(async () => undefined, { sessionId });
  }
}
