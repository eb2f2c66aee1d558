/** The load that one session has caused in this run of the node, in total and for each namespace. */
import { ITEMIZED_NAMESPACES_MAX } from "#common/protocol/messages/clients.ts";
import { Load, type Payer } from "#common/transport/rpc-server/load.ts";
import type { NamespaceQueue } from "#common/transport/rpc-server/namespace-queues.ts";

/** Charges the session's part of one namespace, and with it the session and the namespace. */
class Part implements Payer {
  readonly load = new Load();
  readonly queue: NamespaceQueue;
  readonly #total: Load;

  constructor(total: Load, queue: NamespaceQueue) {
    this.#total = total;
    this.queue = queue;
  }

  /** The queue counts its own time, because some of that has no payer. */
  addTime(ms: number): void {
    this.load.addTime(ms);
    this.#total.addTime(ms);
  }

  addTraffic(requests: number, receivedBytes: number, sentBytes: number): void {
    this.load.addTraffic(requests, receivedBytes, sentBytes);
    this.#total.addTraffic(requests, receivedBytes, sentBytes);
    this.queue.load.addTraffic(requests, receivedBytes, sentBytes);
  }
}

export class SessionLoad {
  readonly total = new Load();
  /** performance.now() when the session last read or changed anything. */
  activeAtMs = performance.now();
  /** The session's load by the namespace's original name, the least recently used first. */
  readonly #parts = new Map<string, Part>();
  #last: Part | null = null;

  get parts(): [ns: string, load: Load][] {
    return [...this.#parts].map(([ns, { load }]) => [ns, load]);
  }

  payerFor(queue: NamespaceQueue): Payer {
    if (this.#last?.queue === queue) return this.#last;
    const { namespace } = queue;
    if (namespace === null) return this.total;
    const known = this.#parts.get(namespace);
    this.#last = known?.queue === queue ? known : new Part(this.total, queue);
    this.#parts.delete(namespace);
    this.#parts.set(namespace, this.#last);
    if (this.#parts.size > ITEMIZED_NAMESPACES_MAX) this.#parts.delete(this.#parts.keys().next().value ?? "");
    return this.#last;
  }

  /** Adds the traffic of a chunk server. A chunk names no namespace, so it counts for the one that the session has used last. */
  addCarried(requests: number, receivedBytes: number, sentBytes: number): void {
    (this.#last ?? this.total).addTraffic(requests, receivedBytes, sentBytes);
    if (receivedBytes + sentBytes > 0) this.activeAtMs = performance.now();
  }
}
