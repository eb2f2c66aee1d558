/** Passes the events of a mount's session to the ranges of its namespaces. */

import { Ticker } from "#common/async/ticker.ts";
import { withTimeout } from "#common/async/timeout.ts";
import type { RequestOf, ResponseOf } from "#common/protocol/messages.ts";
import { WHOLE_FILE } from "#common/protocol/model/byte-ranges.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { CLOSE_TO_OPEN, type WriteOrder } from "../inodes/write-order.ts";
import { NamespaceRanges } from "./namespace-ranges.ts";
import { type Flusher, RangeSession } from "./range-session.ts";

/** How often unused ranges are looked for. */
const CHECK_MS = 1_000;
/** A flush can take any time. Its recall gets an interim response this soon, well before the node would cut the mount off. */
const INTERIM_RESPONSE_MS = 3_000;

export class MountRanges {
  readonly #session: RangeSession;
  readonly #writer: Flusher;
  readonly #allowsMappings: boolean;
  readonly #namespaces = new Map<string, NamespaceRanges>();
  /** Recalls without a final response, by id. */
  #recalls = new Map<number, Promise<ResponseOf<"rangeRecall">>>();
  readonly #ticker: Ticker;

  /** `allowsMappings`: a descriptor with O_RDWR can be mapped shared. */
  constructor(node: NodeClient, writer: Flusher, allowsMappings: boolean) {
    this.#allowsMappings = allowsMappings;
    this.#session = new RangeSession(node, writer, () => [...this.#namespaces.values()].flatMap((ranges) => ranges.pageClaims()));
    this.#writer = writer;
    this.#ticker = new Ticker(CHECK_MS, () => {
      this.#session.settle();
      for (const ranges of this.#namespaces.values()) ranges.releaseUnused();
    });
  }

  /** The result gives the order that the mount and the node which was connected last both have. */
  open(namespace: NamespaceCache): () => WriteOrder {
    const ranges = new NamespaceRanges(namespace, this.#session, this.#writer, this.#allowsMappings);
    this.#namespaces.set(namespace.shard.name, ranges);
    return () => (this.#session.isOn ? ranges : CLOSE_TO_OPEN);
  }

  /** See RangeSession. */
  start(): void {
    this.#session.start();
  }

  connected(): void {
    this.#session.connected();
    for (const ranges of this.#namespaces.values()) ranges.connected();
  }

  disconnected(): void {
    this.#recalls = new Map();
    this.#session.disconnected();
    for (const ranges of this.#namespaces.values()) ranges.disconnected();
  }

  /** Takes the node's word on whether any other mount uses this one's namespaces. */
  noteAlone(isAlone: boolean): void {
    this.#session.isAlone = isAlone;
  }

  async recall(recall: RequestOf<"rangeRecall">): Promise<ResponseOf<"rangeRecall">> {
    const recalls = this.#recalls;
    const yielding = recalls.getOrInsertComputed(recall.id, async () => {
      await this.#session.declared();
      return (await this.#namespaces.get(recall.ns)?.recall(recall)) ?? { yielded: WHOLE_FILE };
    });
    const response = await withTimeout(yielding, INTERIM_RESPONSE_MS, () => ({ yielded: null }));
    if (response.yielded !== null) recalls.delete(recall.id);
    return response;
  }

  close(): void {
    this.#session.isClosed = true;
    this.#ticker.stop();
  }
}
