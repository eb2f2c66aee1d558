/** Counts a chunk server's requests, for the node's metrics and for kiseki clients. */
import { OperationTimes } from "#common/metrics/operation-times.ts";
import type { ClientOpName } from "#common/transport/rpc-server/frame-server.ts";

/** A client's requests and their content, since the last report. */
export interface Traffic {
  readonly tenant: string;
  /** As the client has claimed it. null in a cluster, where another node may have the session. */
  readonly session: { readonly id: Uint8Array; readonly grantSerial: string | null } | null;
  requests: number;
  receivedBytes: number;
  sentBytes: number;
}

export type TrafficSource = Pick<Traffic, "tenant" | "session">;

export class ServerTraffic {
  readonly times = new OperationTimes<ClientOpName>();
  /** By the source, or by its tenant if it has no session. */
  readonly #recent = new Map<TrafficSource | string, Traffic>();

  count(source: TrafficSource, receivedBytes: number, sentBytes: number): void {
    const key = source.session === null ? source.tenant : source;
    let traffic = this.#recent.get(key);
    if (traffic === undefined) {
      traffic = { ...source, requests: 0, receivedBytes: 0, sentBytes: 0 };
      this.#recent.set(key, traffic);
    }
    traffic.requests++;
    traffic.receivedBytes += receivedBytes;
    traffic.sentBytes += sentBytes;
  }

  take(): Traffic[] {
    const recent = [...this.#recent.values()];
    this.#recent.clear();
    return recent;
  }
}
