/** Pings the node to renew the session's leases, and closes the link when the node is silent. */
import type { NodeLink } from "./node-link.ts";

/** The node counts as dead after this many lease periods without progress on requests in flight, whatever TCP reports. */
const SILENCE_LEASES = 3;
/** The tolerated silence is shorter in a cluster, where a failover may already have happened. */
const SILENCE_LEASES_IN_CLUSTER = 1;
/** The tolerated silence is shorter still if `isAlive` can tell a busy node from a dead one. */
const SILENCE_LEASES_CHECKED = 0.4;
/** At least this many heartbeats fit in a lease period, and in the silence. */
const BEATS = 3;

export interface HeartbeatOptions {
  readonly link: NodeLink;
  /** Pings also while no request is in flight. */
  readonly whenIdle: boolean;
  /** See NodeClientOptions. */
  readonly isAlive: (() => Promise<boolean>) | undefined;
  readonly inFlight: () => number;
  /** Sends a ping without waiting for its response. */
  readonly ping: (timeoutMs: number) => void;
}

export class Heartbeat {
  readonly #options: HeartbeatOptions;
  readonly #timer: ReturnType<typeof setInterval>;
  readonly #silenceMs: number;
  #progressBytes = 0;
  #progressAtMs = performance.now();
  #backlog = false;
  /** Silence is tolerated until then, because `isAlive` is running or has said yes. */
  #excusedUntilMs = 0;

  constructor(options: HeartbeatOptions) {
    this.#options = options;
    const { leaseMs, members } = options.link.hello;
    const ofNode = members.length > 1 ? SILENCE_LEASES_IN_CLUSTER : SILENCE_LEASES;
    this.#silenceMs = (options.isAlive === undefined ? ofNode : SILENCE_LEASES_CHECKED) * leaseMs;
    this.#timer = setInterval(this.#beat, Math.max(1, Math.min(leaseMs, this.#silenceMs) / BEATS));
  }

  stop(): void {
    clearInterval(this.#timer);
  }

  readonly #beat = (): void => {
    const { link, whenIdle, inFlight, ping } = this.#options;
    const nowMs = performance.now();
    const { acceptedBytes, writtenBytes } = link.connection;
    // A progressing upload shows that the node is alive. A ping accepted by the local kernel does not.
    if (inFlight() === 0 || (this.#backlog && writtenBytes !== this.#progressBytes)) this.#progressAtMs = nowMs;
    this.#progressBytes = writtenBytes;
    this.#backlog = acceptedBytes > writtenBytes;
    if (nowMs - Math.max(this.#progressAtMs, link.receivedAtMs) > this.#silenceMs && nowMs >= this.#excusedUntilMs) {
      void this.#closeIfDead(nowMs);
    } else if (whenIdle || inFlight() > 0) {
      ping(SILENCE_LEASES * 2 * link.hello.leaseMs);
    }
  };

  async #closeIfDead(nowMs: number): Promise<void> {
    const { link, isAlive } = this.#options;
    if (isAlive !== undefined) {
      this.#excusedUntilMs = nowMs + SILENCE_LEASES * link.hello.leaseMs;
      if (await isAlive()) return;
      if (link.receivedAtMs > nowMs) {
        this.#excusedUntilMs = 0;
        return;
      }
    }
    link.connection.destroy("the node is silent");
  }
}
